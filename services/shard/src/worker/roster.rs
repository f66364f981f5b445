//! The state of a replica in the registry: the progress of its ranks and the open epoch.

use std::collections::BTreeMap;

use discovery::{Event, Incarnation, Key, Member, Registry};
use proto::Message as _;
use proto::shard::v1::{EpochRecord, RankFiles, RankRecord, RankState};
use protocol::registry::{self, ReplicaKey};
use tokio::sync::watch;

use super::options::WorkerOptions;
use crate::Error;

/// The records of a replica in the registry.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Roster {
    ranks: BTreeMap<u32, ClaimedRank>,
    /// The open epoch.
    pub(super) epoch: Option<EpochInfo>,
}

/// An open epoch, as the registry describes it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct EpochInfo {
    pub(super) number: u64,
    pub(super) leader_address: String,
}

#[derive(Debug, Clone, PartialEq)]
struct ClaimedRank {
    holder: Incarnation,
    record: RankRecord,
}

/// Watches the registry for a worker, in a task that ends when the last receiver is dropped.
pub(super) fn watch(registry: &Registry, options: &WorkerOptions) -> Result<watch::Receiver<Roster>, Error> {
    let folder = Key::new(registry::replica(&options.replica))?;
    let (sender, receiver) = watch::channel(Roster::default());
    let mut events = registry.watch(&folder.below());
    tokio::spawn(async move {
        loop {
            let event = tokio::select! {
                event = events.next() => event,
                () = sender.closed() => return,
            };
            sender.send_modify(|roster| roster.apply(event));
        }
    });
    Ok(receiver)
}

// === impl Roster ===

impl Roster {
    /// Returns true if every rank of a replica of this size is ready for an epoch, according to the registry.
    pub(super) fn is_complete(&self, world_size: usize) -> bool {
        let is_ready = |rank: u32| {
            let state = self.ranks.get(&rank).map(|claimed| claimed.record.state());
            matches!(state, Some(RankState::Ready | RankState::Serving))
        };
        (0..world_size as u32).all(is_ready)
    }

    /// Returns true if this incarnation holds the claim of a rank, according to the registry.
    pub(super) fn is_held_by(&self, rank: u32, incarnation: Incarnation) -> bool {
        self.ranks.get(&rank).is_some_and(|claimed| claimed.holder == incarnation)
    }

    /// Returns the files that a rank has loaded.
    pub(super) fn files_of(&self, rank: u32) -> Option<&RankFiles> {
        self.ranks.get(&rank)?.record.files.as_ref()
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Reset(members) => {
                *self = Self::default();
                for member in &members {
                    self.add(member);
                }
            }
            Event::Add(member) => self.add(&member),
            Event::Remove(key) => match registry::parse_key(key.as_str()) {
                Some(ReplicaKey::Rank { rank, .. }) => drop(self.ranks.remove(&rank)),
                Some(ReplicaKey::Epoch { .. }) => self.epoch = None,
                _ => {}
            },
        }
    }

    fn add(&mut self, member: &Member) {
        match registry::parse_key(member.key.as_str()) {
            Some(ReplicaKey::Rank { rank, .. }) => match RankRecord::decode(&*member.value) {
                Ok(record) => {
                    self.ranks.insert(rank, ClaimedRank { holder: member.holder, record });
                }
                Err(error) => tracing::warn!(key = %member.key, %error, "invalid rank record"),
            },
            Some(ReplicaKey::Epoch { .. }) => match EpochRecord::decode(&*member.value) {
                Ok(record) => self.epoch = Some(EpochInfo { number: member.revision, leader_address: record.address }),
                Err(error) => tracing::warn!(key = %member.key, %error, "invalid epoch record"),
            },
            _ => {}
        }
    }
}
