//! Carries out replacements of a version, replica by replica. The state is in the record of the model, so that any gateway
//! can make the next step, and the one that was asked may go away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use discovery::Event;
use dispatch::{ReplacementState, ReplacementStep};
use proto::Message as _;
use proto::shard::v1::{ModelChange, ModelRecord, VersionReplacement};
use proto::v1;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::record::{self, Observed};
use super::{Versions, key, observe};
use crate::problem::Problem;
use crate::scoring::Model;
use crate::tenants::Moment;

/// Interval at which the replicas of a replacement are checked.
const POLL: Duration = Duration::from_millis(250);

// === impl Versions ===

impl Versions {
    /// Follows the record of a model, and makes the steps of its replacements until the gateway ends.
    pub(crate) async fn replace(self: Arc<Self>, model: Arc<Model>, stop: CancellationToken) {
        let Ok(key) = key(&model.base) else { return };
        let mut watch = self.registry.watch(&key.folder());
        let mut is_open = false;
        let follow = async {
            loop {
                let written = tokio::select! {
                    event = watch.next() => match event {
                        Event::Reset(members) => members.into_iter().find(|member| member.key == key),
                        Event::Add(member) => Some(member).filter(|member| member.key == key),
                        Event::Remove(_) => None,
                    },
                    () = sleep(POLL), if is_open => {
                        if let Err(problem) = self.advance(&model).await {
                            tracing::warn!(model = model.base, %problem, "cannot continue the replacement");
                        }
                        continue;
                    }
                };
                let record = written.and_then(|member| ModelRecord::decode(&*member.value).ok());
                is_open = record.map_or(is_open, |record| record.replacement.is_some() && !record.asleep);
            }
        };
        stop.run_until_cancelled(follow).await;
    }

    /// Makes the next step of a replacement, unless replicas have to get ready first or another gateway was faster.
    async fn advance(&self, model: &Model) -> Result<(), Problem> {
        let (seen, mut record) = self.read(model).await?;
        let Some(change) = advance(&mut record, &observe(model).await) else { return Ok(()) };
        let (time, key) = (Moment::now().seconds(), String::new());
        record::remember(&mut record, ModelChange { time, key, change: change.clone() });
        if self.write(seen, &record).await? {
            tracing::info!(model = model.base, change, "the versions were changed");
        }
        Ok(())
    }
}

/// Makes the next step in the record. Returns it in words, or None if replicas have to get ready first.
fn advance(record: &mut ModelRecord, observed: &Observed) -> Option<String> {
    let replacement = record.replacement.as_mut()?;
    let told: BTreeSet<_> = replacement.replicas.iter().cloned().collect();
    let VersionReplacement { generation, replaced, .. } = *replacement;
    match ReplacementStep::next(&told, &states(replacement, observed)) {
        ReplacementStep::Wait => None,
        ReplacementStep::Change(replica) => {
            let change = format!("load {generation} at {replica}");
            replacement.replicas.push(replica);
            Some(change)
        }
        ReplacementStep::Promote => {
            record::serve_instead(record, generation, replaced);
            Some(format!("promote {generation}"))
        }
        ReplacementStep::GiveUp(why) => {
            record::give_up(record, generation);
            Some(format!("unload {generation}, because it cannot be loaded: {why}"))
        }
    }
}

/// Returns the state of each replica.
fn states(replacement: &VersionReplacement, observed: &Observed) -> BTreeMap<String, ReplacementState> {
    let VersionReplacement { generation, replaced, .. } = replacement;
    let state = |(name, versions): (&String, &BTreeMap<u64, record::HeldVersion>)| {
        let is_ready = |generation| versions.get(generation).is_some_and(|held| held.is_ready);
        let problem = versions.get(generation).and_then(|held| held.problem.clone());
        (name.clone(), ReplacementState { has_old: is_ready(replaced), has_new: is_ready(generation), problem })
    };
    observed.replicas.iter().map(state).collect()
}

/// Describes a replacement to clients.
pub(super) fn progress(replacement: &VersionReplacement, observed: &Observed) -> v1::ReplacementProgress {
    let VersionReplacement { generation, replaced, ref replicas } = *replacement;
    let states = states(replacement, observed);
    let (ready, changing) =
        replicas.iter().cloned().partition(|name| states.get(name).is_some_and(|state| state.has_new));
    let waiting = states.into_keys().filter(|name| !replicas.contains(name)).collect();
    v1::ReplacementProgress { generation, replaced, ready, changing, waiting }
}

#[cfg(test)]
mod tests;
