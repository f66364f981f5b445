//! Puts all models to sleep or wakes them, and waits for the replicas, as vLLM's routes do.

use std::time::Duration;

use proto::v1::{self, ProblemCode as Code, VersionAction};
use runtime::axum::http::HeaderMap;
use tokio::time::{sleep, timeout};

use super::{POLL_INTERVAL, RECORD_INTERVAL, Versions, observe};
use crate::problem::Problem;
use crate::scoring::Backend;

/// Time limit for replicas to free or load their weights.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(3600);

// === impl Versions ===

impl Versions {
    /// Lets the replicas of all models free or load their weights, and waits until they have.
    pub(crate) async fn sleep(&self, headers: &HeaderMap, asleep: bool) -> Result<(), Problem> {
        let action = if asleep { VersionAction::Sleep } else { VersionAction::Wake };
        let requests = self.scoring.backends().map(|model| v1::ChangeVersionsRequest {
            model: model.name.clone(),
            action: action.into(),
            ..Default::default()
        });
        let requests: Vec<_> = requests.collect();

        // a call that is refused for one model changes none
        for request in &requests {
            self.authorize_change(headers, request)?;
        }
        let mut generations = Vec::new();
        for request in requests {
            generations.push(self.change(headers, request).await?.generation);
        }

        let wait = async {
            for (model, generation) in self.scoring.backends().zip(generations) {
                if asleep {
                    self.wait_until_asleep(model).await?;
                } else {
                    self.wait_until_awake(model, generation).await?;
                }
            }
            Ok(())
        };
        let late = "the replicas have not finished within an hour: `assay models list` shows their state";
        timeout(REPLICA_TIMEOUT, wait).await.map_err(|_| Problem::new(Code::DeadlineExceeded, late))?
    }

    /// Returns true if the replicas of a model hold no weights until they are woken.
    pub(crate) async fn is_asleep(&self, headers: &HeaderMap) -> Result<bool, Problem> {
        self.scoring.accounts.identify(headers)?;
        for model in self.scoring.backends() {
            let (_, record) = self.read_record(model).await?;
            if record.asleep {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn wait_until_asleep(&self, model: &Backend) -> Result<(), Problem> {
        loop {
            let freed = async {
                while !observe(model).await.is_empty() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            if timeout(RECORD_INTERVAL, freed).await.is_ok() {
                return Ok(());
            }
            if self.read_record(model).await.is_ok_and(|(_, record)| !record.asleep) {
                return Err(interrupted(model, "it was woken meanwhile"));
            }
        }
    }

    /// Waits until a replica is ready with this generation; with any if it is 0.
    async fn wait_until_awake(&self, model: &Backend, generation: u64) -> Result<(), Problem> {
        let mut changes = model.runner.watcher().changes();
        loop {
            let is_ready = |serving: &dispatch::Serving| {
                let served = serving.version.as_ref().map(|version| version.generation);
                serving.ready > 0 && (generation == 0 || served == Some(generation))
            };
            if timeout(RECORD_INTERVAL, changes.wait_for(is_ready)).await.is_ok() {
                return Ok(());
            }

            let Ok((_, record)) = self.read_record(model).await else { continue };
            if record.asleep {
                return Err(interrupted(model, "it was put to sleep again meanwhile"));
            }
            if generation != 0
                && let Some(promoted) = record.promoted
                && promoted != generation
            {
                let change = record.changes.last().map_or("", |change| &change.change);
                let reason = format!("generation {promoted} is served instead of {generation}: {change}");
                return Err(interrupted(model, &reason));
            }

            // with a fallback, the replicas are about to go back
            let version = observe(model).await.versions.remove(&generation).filter(|_| record.fallback.is_none());
            if let Some(version) = version.filter(|version| version.problems.len() >= version.replicas as usize) {
                return Err(interrupted(model, &version.problems.join("; ")));
            }
        }
    }
}

fn interrupted(model: &Backend, reason: &str) -> Problem {
    Problem::new(Code::Unavailable, format!("the model {:?}: {reason}", model.name))
}
