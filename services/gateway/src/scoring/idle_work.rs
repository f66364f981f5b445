//! Gives the work of checks the lowest priority. It goes out in portions, each of them only while the devices are idle.
//!
//! A portion is one step of a replica, or the questions that an engine has at a time. A reward waits for no more.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dispatch::{ScoringOutcome, ScoringRequest};
use judge::CritiqueRule;
use tokio::time::{Instant, sleep, timeout_at};

use super::ScoringService;
use super::backend::Backend;
use crate::problem::Problem;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl ScoringService {
    /// Returns the outcomes of a request, as if it had been sent whole.
    pub(super) async fn compute_when_idle(
        &self,
        backend: &Backend,
        mut request: ScoringRequest,
        critique_rule: Option<&Arc<CritiqueRule>>,
        deadline: Instant,
    ) -> Result<Vec<ScoringOutcome>, Problem> {
        let runner = &backend.runner;
        let window = runner.watcher().observe().await.and_then(|observed| observed.window);
        let items = std::mem::take(&mut request.items);

        let mut outcomes = Vec::new();
        for (index, item) in items.iter().enumerate() {
            let portions = match window {
                Some(window) => {
                    Vec::from_iter(0..item.lengths().count()).chunks(window.max(1)).map(Vec::from).collect()
                }
                None => Vec::from_iter(item.steps(runner.step_tokens()).map(Vec::from_iter)),
            };
            for portion in portions {
                timeout_at(deadline, self.wait_until_idle(backend)).await.map_err(|_| Problem::deadline())?;
                let part =
                    ScoringRequest { id: runner.new_id(), items: vec![item.select(&portion)], ..request.clone() };
                for outcome in runner.score(part, critique_rule.cloned()).await? {
                    outcomes.push(ScoringOutcome {
                        item: index,
                        conversation: portion[outcome.conversation],
                        ..outcome
                    });
                }
            }
        }
        Ok(outcomes)
    }

    /// Waits until this gateway has no work for a model, nor for others in the same processes.
    pub(super) async fn wait_until_idle(&self, backend: &Backend) {
        let replicas = backend.runner.watcher().observe().await.unwrap_or_default().replicas;
        let own = replicas.iter().filter(|replica| replica.model == backend.name);
        let addresses: BTreeSet<_> = own.map(|replica| &replica.address).collect();
        let beside = replicas.iter().filter(|replica| addresses.contains(&replica.address));
        let names: BTreeSet<_> = beside.map(|replica| &replica.model).chain([&backend.name]).collect();

        'poll: loop {
            for other in self.backends() {
                if names.contains(&other.name)
                    && other.runner.watcher().observe().await.is_some_and(|observed| observed.stats.conversations > 0)
                {
                    sleep(POLL_INTERVAL).await;
                    continue 'poll;
                }
            }
            return;
        }
    }
}
