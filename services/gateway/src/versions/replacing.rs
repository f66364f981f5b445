//! Carries out replacements of a version, replica by replica. The state is in the record of the model, so that any gateway
//! can make the next step, and the one that was asked may go away.

use std::sync::Arc;
use std::time::Duration;

use discovery::Event;
use generations::{ModelRecord, ReplacementDriver, add_to_history, note_configured};
use proto::shard::v1::ModelChange;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Versions, observe, record_key};
use crate::problem::Problem;
use crate::scoring::Backend;
use crate::tenants::current_time;

/// Interval at which the replicas of a replacement are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

// === impl Versions ===

impl Versions {
    /// Follows the record of a model, and makes the steps of its replacements until the gateway ends.
    pub(crate) async fn run_replacements(self: Arc<Self>, model: Arc<Backend>, stop: CancellationToken) {
        let Ok(key) = record_key(&model.name) else { return };
        let mut watch = self.registry.watch(&key.folder());
        let mut is_replacing = false;
        let mut driver = ReplacementDriver::default();
        let start = Instant::now();

        let follow = async {
            loop {
                let member = tokio::select! {
                    event = watch.next() => match event {
                        Event::Reset(members) => members.into_iter().find(|member| member.key == key),
                        Event::Add(member) => Some(member).filter(|member| member.key == key),
                        Event::Remove(_) => None,
                    },
                    () = sleep(POLL_INTERVAL), if is_replacing => {
                        if let Err(problem) = self.advance(&model, &mut driver, start).await {
                            // time without the registry says nothing about replicas
                            driver = ReplacementDriver::default();
                            tracing::warn!(model = model.name, %problem, "cannot continue the replacement");
                        }
                        continue;
                    }
                };
                let record = member.and_then(|member| ModelRecord::decode(&member.value).ok());
                is_replacing = record.map_or(is_replacing, |record| generations::is_replacing(&record));
            }
        };
        stop.run_until_cancelled(follow).await;
    }

    /// Makes the next step of a replacement, unless replicas have to get ready first or another gateway was faster.
    async fn advance(&self, model: &Backend, driver: &mut ReplacementDriver, start: Instant) -> Result<(), Problem> {
        let (revision, mut record) = self.read_record(model).await?;
        let before = record.clone();
        let observed = observe(model).await;
        let Some(entry) = driver.advance(revision, &mut record, &observed, start.elapsed()) else { return Ok(()) };

        let change = entry.change.clone();
        add_to_history(&mut record, ModelChange { time: current_time().seconds(), ..entry });
        note_configured(&mut record, &before, &self.facts.configured_weights(&model.name));
        if self.write_record(model, revision, &record).await? {
            tracing::info!(model = model.name, change, "the versions were changed");
        }
        Ok(())
    }
}
