//! Facts from the registry that explain the state of the cluster, and that routing does not need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use discovery::{Event, Key, Member, contested_key};
use generations::ModelRecord;
use proto::Message as _;
use proto::shard::v1::RankRecord;
use proto::v1::KnownAnswerResult;
use protocol::registry::{self, ReplicaKey};

use super::record::parse_rank_key;
use crate::metrics;

/// The models that sleep, the known answers of replicas, and the workers that have the replica name of another.
#[derive(Default)]
pub(crate) struct RegistryFacts(Mutex<FactTable>);

#[derive(Default)]
struct FactTable {
    /// The keys of the records of models that sleep.
    asleep: BTreeSet<String>,
    /// The record of each rank 0, by the name of its replica.
    leaders: BTreeMap<String, RankRecord>,
    duplicates: BTreeMap<Key, DuplicateWorker>,
}

struct DuplicateWorker {
    replica: String,
    address: String,
}

// === impl RegistryFacts ===

impl RegistryFacts {
    pub(crate) fn apply(&self, event: &Event) {
        let mut table = self.lock();
        match event {
            Event::Reset(members) => {
                table.leaders.clear();
                table.duplicates.clear();
                members.iter().for_each(|member| table.add(member));
            }
            Event::Add(member) => table.add(member),
            Event::Remove(key) => table.remove(key),
        }
        metrics::set_duplicate_workers(table.duplicates.len());
    }

    pub(crate) fn is_asleep(&self, model: &str) -> bool {
        self.lock().asleep.contains(&registry::model(model))
    }

    /// Returns the result of a replica's known answers, once it has served.
    pub(crate) fn known_answers(&self, replica: &str) -> Option<KnownAnswerResult> {
        self.lock().leaders.get(replica)?.known_answers.clone()
    }

    /// Returns the addresses of the workers that wait for a rank of this replica.
    pub(crate) fn duplicates(&self, replica: &str) -> Vec<String> {
        let table = self.lock();
        let workers = table.duplicates.values().filter(|worker| worker.replica == replica);
        workers.map(|worker| worker.address.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, FactTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl FactTable ===

impl FactTable {
    fn add(&mut self, member: &Member) {
        let key = member.key.as_str();
        if registry::parse_key(key) == Some(ReplicaKey::Model) {
            if ModelRecord::decode(&member.value).is_ok_and(|record| record.asleep) {
                self.asleep.insert(key.to_owned());
            } else {
                self.asleep.remove(key);
            }
        } else if let Some(contested) = contested_key(&member.key)
            && let Some((replica, _)) = parse_rank_key(&contested)
            && let Ok(RankRecord { address, .. }) = RankRecord::decode(&*member.value)
        {
            self.duplicates.insert(member.key.clone(), DuplicateWorker { replica: replica.to_owned(), address });
        } else if let Some((replica, 0)) = parse_rank_key(&member.key)
            && let Ok(record) = RankRecord::decode(&*member.value)
        {
            self.leaders.insert(replica.to_owned(), record);
        }
    }

    fn remove(&mut self, key: &Key) {
        self.duplicates.remove(key);
        if let Some((replica, 0)) = parse_rank_key(key) {
            self.leaders.remove(replica);
        }
    }
}
