//! Remembers replicas that have left the registry without draining, so that operators see what is missing.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{ReplicaRole, ReplicaView, Time};

/// The replicas that have vanished, each with the time until which it is listed, by the name in its settings.
#[derive(Debug, Default)]
pub(crate) struct VanishedReplicas(BTreeMap<String, (ReplicaView, Time)>);

/// Time for which a replica is remembered. Its successor may have another name.
pub(crate) const MAX_AGE: Duration = Duration::from_secs(3600);
const MAX_REPLICAS: usize = 256;

impl VanishedReplicas {
    /// Lists a replica for this time, unless it is listed already. The view has the name in its settings.
    pub(crate) fn insert(&mut self, now: Time, view: ReplicaView, time_left: Duration) {
        self.0.retain(|_, (_, until)| now < *until);
        if self.0.len() < MAX_REPLICAS {
            let role = ReplicaRole::Lost("its workers have vanished without shutting down".to_owned());
            self.0.entry(view.name.clone()).or_insert((ReplicaView { role, ..view }, now + time_left.min(MAX_AGE)));
        }
    }

    pub(crate) fn remove(&mut self, configured_replica: &str) {
        self.0.remove(configured_replica);
    }

    /// Iterates over the replicas, each with the time for which it stays listed.
    pub(crate) fn views(&self, now: Time) -> impl Iterator<Item = (&ReplicaView, Duration)> {
        self.0.values().filter(move |(_, until)| now < *until).map(move |(view, until)| (view, until.since(now)))
    }
}
