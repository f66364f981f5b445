//! Makes the steps of a replacement in the record of a model. [`ReplacementStep`] chooses them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dispatch::{ReplacementState, ReplacementStep};
use proto::shard::v1::{ModelChange, VersionReplacement};
use proto::v1::VersionAction;

use crate::change::{end_provisional_promotion, promote_replacement, remove_version, undo_replacement};
use crate::observed::{Observed, replacement_states};
use crate::record::ModelRecord;

/// The part of one gateway in replacements. It knows for how long nothing has changed.
#[derive(Debug, Default)]
pub struct ReplacementDriver {
    last_change: Option<LastChange>,
}

/// The last state of a replacement that a gateway has seen.
#[derive(Debug)]
struct LastChange {
    /// The revision of the record.
    revision: u64,
    states: BTreeMap<String, ReplacementState>,
    time: Duration,
}

// === impl ReplacementDriver ===

impl ReplacementDriver {
    /// Makes the next step in the record of this revision. Returns its entry for the history, without a time; None if
    /// there is no step to make now. `now` is the time since any fixed moment.
    pub fn advance(
        &mut self,
        revision: u64,
        record: &mut ModelRecord,
        observed: &Observed,
        now: Duration,
    ) -> Option<ModelChange> {
        let (generation, replaced) = changing_generations(record)?;
        let states = replacement_states(generation, replaced, observed);

        self.last_change.take_if(|last| last.revision != revision || last.states != states);
        let last_change = self.last_change.get_or_insert(LastChange { revision, states, time: now });
        advance(record, observed, now.saturating_sub(last_change.time))
    }
}

/// Returns true if a replacement has steps to make.
pub fn is_replacing(record: &ModelRecord) -> bool {
    changing_generations(record).is_some()
}

/// Returns the new and the old generation of a replacement that has steps to make.
fn changing_generations(record: &ModelRecord) -> Option<(u64, u64)> {
    match (&record.replacement, &record.fallback) {
        (Some(replacement), _) => Some((replacement.generation, replacement.replaced)),
        (None, Some(fallback)) if !record.asleep => Some((record.promoted?, fallback.generation)),
        _ => None,
    }
}

fn next_step(
    record: &ModelRecord,
    states: &BTreeMap<String, ReplacementState>,
    unchanged_for: Duration,
) -> ReplacementStep {
    let Some(VersionReplacement { generation, replicas, .. }) = &record.replacement else {
        return ReplacementStep::after_promotion(states, unchanged_for);
    };

    // replicas have checked the files of their settings when they started
    let has_source = record.source_of(*generation).is_some();
    if has_source
        && replicas.is_empty()
        && let Some(step) = ReplacementStep::while_checking(states, unchanged_for)
    {
        return step;
    }
    if record.asleep {
        return ReplacementStep::Promote;
    }
    ReplacementStep::next(&replicas.iter().cloned().collect::<BTreeSet<_>>(), states, unchanged_for)
}

/// Makes the next step in the record. Returns its entry for the history, without a time; None if replicas have to get
/// ready first.
fn advance(record: &mut ModelRecord, observed: &Observed, unchanged_for: Duration) -> Option<ModelChange> {
    let (generation, replaced) = changing_generations(record)?;
    let mut states = replacement_states(generation, replaced, observed);
    if record.replacement.is_none() {
        // after the promotion, a replica that has lost a rank counts as gone, like one that has lost all
        states.retain(|name, _| !observed.lacks_rank(name, generation));
    }

    let step = next_step(record, &states, unchanged_for);
    let is_failure = matches!(step, ReplacementStep::GiveUp(_)) && states.values().any(|state| state.problem.is_some());
    let (action, change) = match step {
        ReplacementStep::Wait => return None,
        ReplacementStep::Change(replica) => {
            record.replacement.as_mut()?.replicas.push(replica.clone());
            (VersionAction::Load, format!("load {generation} at {replica}"))
        }
        ReplacementStep::Skip(replica) => {
            record.replacement.as_mut()?.replicas.retain(|name| *name != replica);
            (VersionAction::Load, format!("load {generation} without {replica}, which is gone"))
        }
        ReplacementStep::Promote => {
            promote_replacement(record);
            // this replacement may have undone one that failed
            end_provisional_promotion(record);
            (VersionAction::Promote, format!("promote {generation}"))
        }
        ReplacementStep::Finish => {
            record.fallback = None;
            record.is_provisional = false;
            (VersionAction::Load, format!("all replicas have {generation}"))
        }
        ReplacementStep::GiveUp(reason) => {
            if record.replacement.is_some() {
                remove_version(record, generation);
                end_provisional_promotion(record);
            } else {
                let idle = states.iter().filter(|(_, state)| !state.has_new).map(|(name, _)| name.clone()).collect();
                undo_replacement(record, idle, states.values().any(|state| state.has_new));
            }
            (VersionAction::Unload, format!("unload {generation}, because it cannot be loaded: {reason}"))
        }
    };
    Some(ModelChange { action: action.into(), generation, change, is_failure, ..ModelChange::default() })
}

#[cfg(test)]
mod tests;
