//! Finds out why a model has no ready replica, and warns when that is a fault.

use std::iter;
use std::sync::Arc;
use std::time::Duration;

use dispatch::ReplicaView;
use proto::v1::WaitReason;
use tokio::time::timeout;

use crate::replicas::RegistryFacts;
use crate::scoring::Backend;
use crate::versions::Versions;
use crate::waits::{Waits, explain};

/// Keeps the reason for the outage of one model up to date.
pub(crate) struct OutageMonitor {
    pub(crate) model: Arc<Backend>,
    pub(crate) versions: Arc<Versions>,
    pub(crate) facts: Arc<RegistryFacts>,
    pub(crate) waits: Arc<Waits>,
}

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time for all gateways to notice that the last replica has died, and to write that to the registry.
const SETTLE_TIME: Duration = Duration::from_millis(100);

impl OutageMonitor {
    /// Runs until the task of the model ends.
    pub(crate) async fn run(self) {
        let model = &self.model.name;
        let mut changes = self.model.runner.watcher().changes();
        let mut was_ready = false;

        loop {
            let reason = self.diagnose().await;
            was_ready |= reason.is_none();
            match (self.waits.set_outage(model, reason), reason) {
                (previous, _) if previous == reason => {}
                (_, Some(fault @ WaitReason::CutOff))
                | (None, Some(fault @ (WaitReason::NoReplica | WaitReason::Loading)))
                    if was_ready =>
                {
                    tracing::warn!(model, "the last replica is gone, and calls wait: {}", explain(fault));
                }
                _ => {}
            }
            self.waits.report(model);

            if let Ok(Err(_)) = timeout(CHECK_INTERVAL, changes.changed()).await {
                return;
            }
            // a ready replica ends the outage at once
            let _ = timeout(SETTLE_TIME, changes.wait_for(|serving| serving.ready > 0)).await;
        }
    }

    async fn diagnose(&self) -> Option<WaitReason> {
        let Backend { name, aliases, runner, .. } = &*self.model;
        if runner.serving().ready > 0 {
            return None;
        }
        if iter::once(name).chain(aliases).any(|name| self.facts.is_asleep(name)) {
            return Some(WaitReason::Asleep);
        }

        let mut replicas = runner.watcher().observe().await?.replicas;
        replicas.retain(|replica| replica.model == *name);
        if replicas.iter().any(ReplicaView::is_unreached) && self.versions.only_others_reach(name).await {
            Some(WaitReason::CutOff)
        } else if replicas.iter().any(|replica| replica.is_loading() && !replica.has_failed()) {
            Some(WaitReason::Loading)
        } else {
            Some(WaitReason::NoReplica)
        }
    }
}
