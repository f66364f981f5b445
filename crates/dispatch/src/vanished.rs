//! Remembers replicas that have left the registry without draining, so that operators see what is missing.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{ReplicaRole, ReplicaView, Time};

/// The replicas that have vanished, each with the time of its loss, by the name in its settings.
#[derive(Debug, Default)]
pub(crate) struct VanishedReplicas(BTreeMap<String, (ReplicaView, Time)>);

/// Time for which a replica is remembered. Its successor may have another name.
const MAX_AGE: Duration = Duration::from_secs(3600);
const MAX_REPLICAS: usize = 256;

impl VanishedReplicas {
    pub(crate) fn insert(&mut self, now: Time, configured_replica: String, view: ReplicaView) {
        self.0.retain(|_, (_, lost_at)| now.since(*lost_at) < MAX_AGE);
        if self.0.len() < MAX_REPLICAS {
            let role = ReplicaRole::Lost("its workers have vanished without shutting down".to_owned());
            self.0.insert(configured_replica, (ReplicaView { role, ..view }, now));
        }
    }

    pub(crate) fn remove(&mut self, configured_replica: &str) {
        self.0.remove(configured_replica);
    }

    pub(crate) fn views(&self, now: Time) -> impl Iterator<Item = &ReplicaView> {
        self.0.values().filter(move |(_, lost_at)| now.since(*lost_at) < MAX_AGE).map(|(view, _)| view)
    }
}
