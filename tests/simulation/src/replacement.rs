//! Replacement of a version, replica by replica: the real decisions, with simulated replicas.

use std::collections::{BTreeMap, BTreeSet};

use dispatch::{RankPhase, ReplacementState, ReplacementStep};

use super::gateways::name;
use super::world::Simulation;

/// A replacement that is under way.
pub(super) struct SimulatedReplacement {
    old: u64,
    new: u64,
    /// Names of the replicas that load the new version.
    told: BTreeSet<String>,
}

// === impl Simulation ===

impl Simulation {
    /// Starts to replace the version that is served.
    pub(super) fn start_replacement(&mut self) {
        let old = self.promoted().unwrap_or(self.generation);
        self.promote(Some(old));
        self.replacement = Some(SimulatedReplacement { old, new: old + 1, told: BTreeSet::new() });
    }

    /// Makes the next step as soon as the replicas are ready for it.
    pub(super) fn continue_replacement(&mut self) {
        let Some(SimulatedReplacement { old, new, told }) = &self.replacement else { return };
        let mut replicas: BTreeMap<_, _> =
            (0..self.replicas.len()).map(|replica| (name(replica), ReplacementState::default())).collect();
        for record in self.records.values().filter(|record| record.state == RankPhase::Serving) {
            let generation = record.version.generation;
            let (has_old, has_new) = (generation == *old, generation == *new);
            replicas.insert(record.replica.clone(), ReplacementState { has_old, has_new, problem: None });
        }
        match ReplacementStep::next(told, &replicas) {
            ReplacementStep::Wait => {}
            ReplacementStep::Change(replica) => {
                let number = (0..self.replicas.len()).find(|number| name(*number) == replica).unwrap();
                self.replacement.iter_mut().for_each(|it| it.told.extend([replica.clone()]));
                self.drain(number);
            }
            ReplacementStep::Promote => {
                let (all, new) = (0..self.replicas.len(), *new);
                let others: Vec<usize> = all.filter(|replica| !told.contains(&name(*replica))).collect();
                self.replacement = None;
                self.promote(Some(new));
                others.into_iter().for_each(|replica| self.drain(replica));
            }
            ReplacementStep::GiveUp(why) => panic!("{why}"),
        }
    }

    /// Returns the generation that a replica loads when it starts.
    pub(super) fn generation_of(&self, replica: usize) -> u64 {
        let told = self.replacement.as_ref().filter(|it| it.told.contains(&name(replica)));
        told.map(|it| it.new).or(self.promoted()).unwrap_or(self.generation)
    }
}
