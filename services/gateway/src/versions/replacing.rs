//! Carries out replacements of a version, replica by replica. The state is in the record of the model, so that any gateway
//! can make the next step, and the one that was asked may go away.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use discovery::Event;
use dispatch::ReplacementStep;
use proto::Message as _;
use proto::shard::v1::{ModelChange, ModelRecord, VersionReplacement};
use proto::v1::VersionAction;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::observed::{Observed, replacement_states};
use super::{Versions, observe, record, record_key};
use crate::problem::Problem;
use crate::scoring::Model;
use crate::tenants::current_time;

/// Interval at which the replicas of a replacement are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

// === impl Versions ===

impl Versions {
    /// Follows the record of a model, and makes the steps of its replacements until the gateway ends.
    pub(crate) async fn run_replacements(self: Arc<Self>, model: Arc<Model>, stop: CancellationToken) {
        let Ok(key) = record_key(&model.base) else { return };
        let mut watch = self.registry.watch(&key.folder());
        let mut is_replacing = false;

        let follow = async {
            loop {
                let member = tokio::select! {
                    event = watch.next() => match event {
                        Event::Reset(members) => members.into_iter().find(|member| member.key == key),
                        Event::Add(member) => Some(member).filter(|member| member.key == key),
                        Event::Remove(_) => None,
                    },
                    () = sleep(POLL_INTERVAL), if is_replacing => {
                        if let Err(problem) = self.advance(&model).await {
                            tracing::warn!(model = model.base, %problem, "cannot continue the replacement");
                        }
                        continue;
                    }
                };
                let record = member.and_then(|member| ModelRecord::decode(&*member.value).ok());
                is_replacing = record.map_or(is_replacing, |record| record.replacement.is_some() && !record.asleep);
            }
        };
        stop.run_until_cancelled(follow).await;
    }

    /// Makes the next step of a replacement, unless replicas have to get ready first or another gateway was faster.
    async fn advance(&self, model: &Model) -> Result<(), Problem> {
        let (revision, mut record) = self.read_record(model).await?;
        let Some(entry) = advance(&mut record, &observe(model).await) else { return Ok(()) };

        let change = entry.change.clone();
        record::add_to_history(&mut record, ModelChange { time: current_time().seconds(), ..entry });
        if self.write_record(revision, &record).await? {
            tracing::info!(model = model.base, change, "the versions were changed");
        }
        Ok(())
    }
}

/// Makes the next step in the record. Returns its entry for the history, without a time; None if replicas have to get
/// ready first.
fn advance(record: &mut ModelRecord, observed: &Observed) -> Option<ModelChange> {
    let replacement = record.replacement.as_mut()?;
    let switched: BTreeSet<_> = replacement.replicas.iter().cloned().collect();
    let VersionReplacement { generation, replaced, .. } = *replacement;
    let entry = |action: VersionAction, change| ModelChange {
        action: action.into(),
        generation,
        change,
        ..ModelChange::default()
    };

    match ReplacementStep::next(&switched, &replacement_states(replacement, observed)) {
        ReplacementStep::Wait => None,
        ReplacementStep::Change(replica) => {
            let change = format!("load {generation} at {replica}");
            replacement.replicas.push(replica);
            Some(entry(VersionAction::Load, change))
        }
        ReplacementStep::Promote => {
            record::serve_instead(record, generation, replaced);
            Some(entry(VersionAction::Promote, format!("promote {generation}")))
        }
        ReplacementStep::GiveUp(reason) => {
            record::remove_version(record, generation);
            Some(entry(VersionAction::Unload, format!("unload {generation}, because it cannot be loaded: {reason}")))
        }
    }
}

#[cfg(test)]
mod tests;
