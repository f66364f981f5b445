//! Replacement of a version, replica by replica: the real decisions, with simulated replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dispatch::{RankPhase, ReplacementState, ReplacementStep};

use super::Simulation;
use super::registry::replica_name;

/// A replacement that is under way.
pub(super) struct SimulatedReplacement {
    old_generation: u64,
    new_generation: u64,
    /// Names of the replicas that load the new version.
    changing: BTreeSet<String>,
}

// === impl Simulation ===

impl Simulation {
    /// Starts to replace the version that is served.
    pub(crate) fn start_replacement(&mut self) {
        let old_generation = self.promoted().unwrap_or(self.generation);
        self.promote(Some(old_generation));
        self.replacement = Some(SimulatedReplacement {
            old_generation,
            new_generation: old_generation + 1,
            changing: BTreeSet::new(),
        });
    }

    /// Makes the next step as soon as the replicas are ready for it.
    pub(crate) fn continue_replacement(&mut self) {
        let Some(SimulatedReplacement { old_generation, new_generation, changing }) = &self.replacement else { return };

        let mut replicas: BTreeMap<_, _> =
            (0..self.replicas.len()).map(|replica| (replica_name(replica), ReplacementState::default())).collect();
        for record in self.records.values().filter(|record| record.state == RankPhase::Serving) {
            let generation = record.version.generation;
            let state = ReplacementState {
                has_old: generation == *old_generation,
                has_new: generation == *new_generation,
                ..ReplacementState::default()
            };
            replicas.insert(record.replica.clone(), state);
        }

        // simulated replicas always come back, so no time limit applies
        match ReplacementStep::next(changing, &replicas, Duration::ZERO) {
            ReplacementStep::Wait => {}
            ReplacementStep::Change(name) => {
                let replica = (0..self.replicas.len()).find(|replica| replica_name(*replica) == name).unwrap();
                self.replacement.as_mut().unwrap().changing.insert(name);
                self.drain(replica);
            }
            ReplacementStep::Promote => {
                let replacement = self.replacement.take().unwrap();
                self.promote(Some(replacement.new_generation));

                for replica in 0..self.replicas.len() {
                    if !replacement.changing.contains(&replica_name(replica)) {
                        self.drain(replica);
                    }
                }
            }
            step => panic!("{step:?}"),
        }
    }

    /// Returns the generation that a replica loads when it starts.
    pub(super) fn generation_to_load(&self, replica: usize) -> u64 {
        if !self.held_generations.is_empty() {
            return self.held_generations[replica % self.held_generations.len()];
        }
        match &self.replacement {
            Some(replacement) if replacement.changing.contains(&replica_name(replica)) => replacement.new_generation,
            _ => self.promoted().unwrap_or(self.generation),
        }
    }
}
