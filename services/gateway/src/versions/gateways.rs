//! The records in which gateways say which generations they serve, so that a promotion can name those that have not
//! followed it. A record ends with its lease: a gateway that has been without the registry for longer is not known.
//! The records also say which models each gateway reaches, so that one can tell a broken network from dead replicas.
//! And they list the processes that have vanished, so that a gateway knows the losses from before its start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use discovery::{Claim, Error, Event, Key};
use dispatch::{RegistryChange, ReplicaView};
use futures_util::future::select_all;
use proto::Message as _;
use proto::shard::v1::{GatewayRecord, VanishedProcess};
use protocol::registry::GATEWAYS;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Versions;
use crate::clocks;
use crate::replicas::reaching_gateways;

/// Time limit for marking the record at the end, and for removing it.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time limit for listing the records.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a failed write.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Interval at which the records are read while a gateway has not followed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval at which a gateway looks whether the minute in its record has passed.
const CLOCK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of vanished replicas in a record, and of vanished gateways. The size of a record is limited.
const MAX_VANISHED: usize = 16;

// === impl Versions ===

impl Versions {
    /// Keeps the record of this gateway up to date until `stop` is cancelled.
    pub(crate) async fn register(&self, name: String, stop: &CancellationToken) {
        let mut claim = None;
        if let Some(Err(error)) = stop.run_until_cancelled(self.hold_record(&name, &mut claim)).await {
            tracing::warn!(%error, "cannot register this gateway, so promotions do not wait for it");
        }
        if let Some(claim) = claim {
            let last = GatewayRecord { is_leaving: Some(true), ..self.gateway_record(&name).await };
            // otherwise the record ends with its lease
            if timeout(RELEASE_TIMEOUT, claim.update(&last.encode_to_vec())).await.is_ok() {
                let _ = timeout(RELEASE_TIMEOUT, claim.release()).await;
            }
        }
    }

    /// Tells the tasks of the models of the replicas that other gateways have seen vanish. Runs until it is dropped.
    pub(crate) async fn learn_losses(self: Arc<Self>) -> Result<(), Error> {
        let mut watch = self.registry.watch(&Key::new(GATEWAYS)?.below());
        loop {
            let members = match watch.next().await {
                Event::Reset(members) => members,
                Event::Add(member) => vec![member],
                Event::Remove(_) => continue,
            };
            let records = members.iter().flat_map(|member| GatewayRecord::decode(&*member.value));
            for vanished in records.flat_map(|record| record.vanished_replicas) {
                let VanishedProcess { name, minutes_left, model, address, world_size } = vanished;
                let view = ReplicaView { name, model, address, world_size, ..ReplicaView::default() };
                let change = RegistryChange::Missed(view, Duration::from_secs(minutes_left.saturating_mul(60)));
                self.scoring
                    .backends()
                    .for_each(|model| model.runner.send_event(dispatch::Event::Registry(change.clone())));
            }
        }
    }

    /// Returns the names and addresses of all gateways; None if the registry does not answer.
    pub(crate) async fn gateway_names(&self) -> Option<Vec<String>> {
        let folder = Key::new(GATEWAYS).ok()?.below();
        let members = timeout(LIST_TIMEOUT, self.registry.list(&folder)).await.ok()?.ok()?;
        Some(members.iter().map(|member| GatewayRecord::decode(&*member.value).unwrap_or_default().name).collect())
    }

    /// Returns true if the records say that another gateway reaches a replica of the model, and that this one does not.
    /// Both come from one revision, so it is never true for the last gateway that loses its replicas.
    pub(crate) async fn only_others_reach(&self, model: &str) -> bool {
        let Ok(Ok(members)) = timeout(LIST_TIMEOUT, reaching_gateways(&self.registry, model)).await else {
            return false;
        };
        !members.is_empty() && members.iter().all(|member| member.holder != self.writer)
    }

    /// Waits until all gateways serve this generation of a model, or none. Returns those that do not at the deadline,
    /// also if their record has ended meanwhile.
    pub(super) async fn wait_for_gateways(&self, model: &str, generation: u64, deadline: Instant) -> Vec<String> {
        let Ok(folder) = Key::new(GATEWAYS).map(|key| key.below()) else { return Vec::new() };
        let mut lagging = BTreeMap::new();
        let poll = async {
            loop {
                for member in self.registry.list(&folder).await.unwrap_or_default() {
                    let record = GatewayRecord::decode(&*member.value).unwrap_or_default();
                    if record.served.get(model).is_some_and(|served| *served != generation) {
                        lagging.insert(member.key, record.name);
                    } else {
                        lagging.remove(&member.key);
                    }
                }
                if lagging.is_empty() {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = timeout_at(deadline, poll).await;
        lagging.into_values().collect()
    }

    /// Holds the record, and claims it again when it is lost. Returns only if the registry refuses it.
    async fn hold_record(&self, name: &str, claim: &mut Option<Claim>) -> Result<(), Error> {
        let keys = [Key::new(format!("{GATEWAYS}/{:032x}", self.writer.number()))?];
        loop {
            let record = self.gateway_record(name).await;
            let claim = claim.insert(self.registry.claim_when_free(&keys, self.writer, &record.encode_to_vec()).await?);
            tokio::select! {
                () = claim.lost() => {}
                () = self.update_record(claim, record) => {}
            }
        }
    }

    /// Writes the record whenever it differs from the `written` one. Returns when the claim is lost.
    async fn update_record(&self, claim: &Claim, mut written: GatewayRecord) {
        let mut changes: Vec<_> = self.scoring.backends().map(|model| model.runner.watcher().changes()).collect();
        loop {
            let record = self.gateway_record(&written.name).await;
            if record == written {
                let any_change = select_all(changes.iter_mut().map(|change| Box::pin(change.changed())));
                if let Ok((Err(_), ..)) = timeout(CLOCK_INTERVAL, any_change).await {
                    // the gateway has ended
                    std::future::pending::<()>().await;
                }
                continue;
            }

            match claim.update(&record.encode_to_vec()).await {
                Ok(()) => written = record,
                Err(Error::Lost { .. }) => return,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn gateway_record(&self, name: &str) -> GatewayRecord {
        let mut vanished_replicas = Vec::new();
        for backend in Vec::from_iter(self.scoring.backends()) {
            for (view, time_left) in backend.runner.watcher().observe().await.unwrap_or_default().vanished {
                let ReplicaView { name, model, address, world_size, .. } = view;
                vanished_replicas.push(VanishedProcess { model, address, world_size, ..vanished(name, time_left) });
            }
        }
        vanished_replicas.truncate(MAX_VANISHED);
        let gateways = self.scoring.runs.statistics.peers().vanished_gateways().into_iter().take(MAX_VANISHED);

        let models = self.scoring.backends();
        let reached = models.clone().filter(|model| model.runner.serving().ready > 0).map(|model| model.name.clone());
        let served = models.filter_map(|model| Some((model.name.clone(), model.runner.serving().version?.generation)));
        GatewayRecord {
            name: name.to_owned(),
            served: served.collect(),
            reached: reached.collect(),
            clock_minutes: clocks::current_minutes(),
            is_leaving: Some(false),
            vanished_replicas,
            vanished_gateways: gateways.map(|(name, time_left)| vanished(name, time_left)).collect(),
        }
    }
}

/// The minutes are rounded down, so that gateways do not keep a loss alive for each other.
fn vanished(name: String, time_left: Duration) -> VanishedProcess {
    VanishedProcess { name, minutes_left: time_left.as_secs() / 60, ..VanishedProcess::default() }
}
