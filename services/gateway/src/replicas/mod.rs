//! The gateway's connections to replicas: watches the registry for them, and opens links to their leaders.

mod convert;
mod link;
mod record;

use std::collections::{HashMap, HashSet};

use discovery::{Key, Member, Registry};
use dispatch::{Record, RegistryChange};
use tokio_util::sync::CancellationToken;

pub(crate) use self::convert::Outgoing;
pub(crate) use self::link::Dialer;

/// Keys with invalid records that a warning was logged for. After [`COMPLAINTS`] keys the set is cleared, and warnings
/// repeat.
#[derive(Default)]
struct Complaints(HashSet<Key>);

const COMPLAINTS: usize = 1024;

/// Other names of models, each with the name that the model is served by.
pub(crate) type Aliases = HashMap<String, String>;

/// Passes all changes in the registry to `publish` until the gateway ends. A replica whose model has an alias as its
/// name is assigned to the model that the alias stands for.
pub(crate) async fn follow(
    registry: Registry,
    publish: impl Fn(RegistryChange),
    aliases: Aliases,
    stop: CancellationToken,
) {
    let folder = match Key::new(protocol::registry::REPLICAS) {
        Ok(folder) => folder.below(),
        Err(error) => return tracing::error!(%error, "the registry folder of the replicas is not a valid key"),
    };
    let mut watch = registry.watch(&folder);
    let mut complaints = Complaints::default();
    let served = |name: &mut String| {
        if let Some(served) = aliases.get(name) {
            name.clone_from(served);
        }
    };
    while let Some(event) = stop.run_until_cancelled(watch.next()).await {
        for mut change in complaints.changes(event) {
            match &mut change {
                RegistryChange::Reset(records) => records.iter_mut().for_each(|record| served(&mut record.model)),
                RegistryChange::Written(record) => served(&mut record.model),
                RegistryChange::Promoted { model, .. } => served(model),
                RegistryChange::Removed { .. } => {}
            }
            publish(change);
        }
    }
}

// === impl Complaints ===

impl Complaints {
    /// Converts an event of the registry. Promotions come first, so that no other version is served even for a moment.
    fn changes(&mut self, event: discovery::Event) -> Vec<RegistryChange> {
        match event {
            discovery::Event::Reset(members) => {
                let records = members.iter().filter_map(|member| self.read(member)).collect();
                members.iter().filter_map(record::promoted).chain([RegistryChange::Reset(records)]).collect()
            }
            discovery::Event::Add(member) => {
                let written = self.read(&member).map(RegistryChange::Written);
                written.or_else(|| record::promoted(&member)).into_iter().collect()
            }
            discovery::Event::Remove(key) => {
                let removed =
                    |(replica, rank): (&str, u32)| RegistryChange::Removed { replica: replica.to_owned(), rank };
                record::place(&key).map(removed).into_iter().collect()
            }
        }
    }

    /// Returns the record of a rank. Returns None if the key is not a rank's, or if the record is invalid; that is
    /// logged.
    fn read(&mut self, member: &Member) -> Option<Record> {
        match record::read(member) {
            Ok(record) => record,
            Err(problem) => {
                if self.0.len() >= COMPLAINTS {
                    self.0.clear();
                }
                if self.0.insert(member.key.clone()) {
                    tracing::warn!(key = %member.key, problem, "ignoring an invalid replica record");
                }
                None
            }
        }
    }
}
