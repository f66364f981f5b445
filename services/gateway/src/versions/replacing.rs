//! Carries out replacements of a version, replica by replica. The state is in the record of the model, so that any gateway
//! can make the next step, and the one that was asked may go away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use discovery::Event;
use dispatch::{ReplacementState, ReplacementStep};
use proto::Message as _;
use proto::shard::v1::{ModelChange, ModelRecord, VersionReplacement};
use proto::v1::VersionAction;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::observed::{Observed, replacement_states};
use super::{Versions, observe, record, record_key};
use crate::problem::Problem;
use crate::scoring::Model;
use crate::tenants::current_time;

/// The last state of a replacement that a gateway has seen.
struct LastChange {
    /// The revision of the record.
    revision: u64,
    states: BTreeMap<String, ReplacementState>,
    time: Instant,
}

/// Interval at which the replicas of a replacement are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

// === impl Versions ===

impl Versions {
    /// Follows the record of a model, and makes the steps of its replacements until the gateway ends.
    pub(crate) async fn run_replacements(self: Arc<Self>, model: Arc<Model>, stop: CancellationToken) {
        let Ok(key) = record_key(&model.base) else { return };
        let mut watch = self.registry.watch(&key.folder());
        let mut is_replacing = false;
        let mut last_change = None;

        let follow = async {
            loop {
                let member = tokio::select! {
                    event = watch.next() => match event {
                        Event::Reset(members) => members.into_iter().find(|member| member.key == key),
                        Event::Add(member) => Some(member).filter(|member| member.key == key),
                        Event::Remove(_) => None,
                    },
                    () = sleep(POLL_INTERVAL), if is_replacing => {
                        if let Err(problem) = self.advance(&model, &mut last_change).await {
                            // time without the registry says nothing about replicas
                            last_change = None;
                            tracing::warn!(model = model.base, %problem, "cannot continue the replacement");
                        }
                        continue;
                    }
                };
                let record = member.and_then(|member| ModelRecord::decode(&*member.value).ok());
                is_replacing = record.map_or(is_replacing, |record| changing_generations(&record).is_some());
            }
        };
        stop.run_until_cancelled(follow).await;
    }

    /// Makes the next step of a replacement, unless replicas have to get ready first or another gateway was faster.
    async fn advance(&self, model: &Model, last_change: &mut Option<LastChange>) -> Result<(), Problem> {
        let (revision, mut record) = self.read_record(model).await?;
        let Some((generation, replaced)) = changing_generations(&record) else { return Ok(()) };
        let observed = observe(model).await;

        let states = replacement_states(generation, replaced, &observed);
        last_change.take_if(|last| last.revision != revision || last.states != states);
        let last_change = last_change.get_or_insert_with(|| LastChange { revision, states, time: Instant::now() });
        let Some(entry) = advance(&mut record, &observed, last_change.time.elapsed()) else { return Ok(()) };

        let change = entry.change.clone();
        record::add_to_history(&mut record, ModelChange { time: current_time().seconds(), ..entry });
        if self.write_record(revision, &record).await? {
            tracing::info!(model = model.base, change, "the versions were changed");
        }
        Ok(())
    }
}

/// Returns the new and the old generation of a replacement that has steps to make.
fn changing_generations(record: &ModelRecord) -> Option<(u64, u64)> {
    match (&record.replacement, &record.fallback) {
        (Some(replacement), _) => Some((replacement.generation, replacement.replaced)),
        (None, Some(fallback)) if !record.asleep => Some((record.promoted, fallback.generation)),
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
    let has_source = record.versions.iter().any(|version| version.generation == *generation);
    let checking = ReplacementStep::while_checking(states, unchanged_for).filter(|_| replicas.is_empty() && has_source);
    match checking {
        Some(step) => step,
        None if record.asleep => ReplacementStep::Promote,
        None => ReplacementStep::next(&replicas.iter().cloned().collect::<BTreeSet<_>>(), states, unchanged_for),
    }
}

/// Makes the next step in the record. Returns its entry for the history, without a time; None if replicas have to get
/// ready first.
fn advance(record: &mut ModelRecord, observed: &Observed, unchanged_for: Duration) -> Option<ModelChange> {
    let (generation, replaced) = changing_generations(record)?;
    let states = replacement_states(generation, replaced, observed);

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
            record::promote_replacement(record);
            (VersionAction::Promote, format!("promote {generation}"))
        }
        ReplacementStep::Finish => {
            record.fallback = None;
            (VersionAction::Load, format!("all replicas have {generation}"))
        }
        ReplacementStep::GiveUp(reason) => {
            if record.replacement.is_some() {
                record::remove_version(record, generation);
            } else {
                let idle = states.iter().filter(|(_, state)| !state.has_new).map(|(name, _)| name.clone()).collect();
                record::undo_replacement(record, idle, states.values().any(|state| state.has_new));
            }
            (VersionAction::Unload, format!("unload {generation}, because it cannot be loaded: {reason}"))
        }
    };
    Some(ModelChange { action: action.into(), generation, change, is_failure, ..ModelChange::default() })
}

#[cfg(test)]
mod tests;
