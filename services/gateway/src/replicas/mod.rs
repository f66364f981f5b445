//! The gateway's connections to replicas: watches the registry for them, and opens links to their leaders.

mod convert;
mod facts;
mod hold;
mod link;
mod record;
mod sleepers;

use std::collections::{HashMap, HashSet};

use discovery::{Key, Member, Registry};
use dispatch::{RankPhase, RegisteredRank, RegistryChange};

pub(crate) use self::convert::Outgoing;
pub(crate) use self::facts::RegistryFacts;
pub(crate) use self::hold::{reaching_gateways, store_holds};
pub(crate) use self::link::{Dialer, LinkTarget};
pub(crate) use self::record::reports_fault;
use self::sleepers::Sleepers;

/// Converts the events of the registry, and warns once of each invalid record.
#[derive(Default)]
struct EventReader {
    /// The keys that a warning was logged for.
    warned_keys: HashSet<Key>,
    /// The epoch of each registered leader, by replica.
    epochs: HashMap<String, u64>,
}

/// Maximum number of these keys. Beyond it they are forgotten, and warnings repeat.
const MAX_WARNED_KEYS: usize = 1024;

/// Other names of models, each with the name that the model is served by.
pub(crate) type Aliases = HashMap<String, String>;

/// Passes all changes in the registry to `publish` until it is dropped. A replica whose model has an alias as its
/// name is assigned to the model that the alias stands for. `facts` and `inspect` get each event before that.
pub(crate) async fn follow(
    registry: Registry,
    publish: impl Fn(RegistryChange),
    inspect: impl Fn(&discovery::Event),
    aliases: Aliases,
    facts: &RegistryFacts,
) {
    let (Ok(replicas), Ok(models)) = (Key::new(protocol::registry::REPLICAS), Key::new(protocol::registry::models()))
    else {
        return tracing::error!("the registry folder of the replicas is not a valid key");
    };
    let mut watch = registry.watch_keeping(&replicas.below(), &models);
    let mut reader = EventReader::default();
    let resolve_alias = |name: &mut String| {
        if let Some(served) = aliases.get(name) {
            name.clone_from(served);
        }
    };
    let mut sleepers = Sleepers::default();

    loop {
        let event = watch.next().await;
        facts.apply(&event);
        inspect(&event);

        let vanished = sleepers.apply(&event, |model| facts.is_asleep(model));
        for mut change in reader.changes(event).into_iter().chain(vanished) {
            match &mut change {
                RegistryChange::Reset(records) => {
                    records.iter_mut().for_each(|record| resolve_alias(&mut record.model))
                }
                RegistryChange::Written(record) => resolve_alias(&mut record.model),
                RegistryChange::Vanished(view) | RegistryChange::Missed(view, _) => resolve_alias(&mut view.model),
                RegistryChange::Promoted { model, .. } | RegistryChange::Expected { model, .. } => resolve_alias(model),
                // a gateway writes its hold under the served name
                RegistryChange::Held { .. } | RegistryChange::Removed { .. } => {}
            }
            publish(change);
        }
    }
}

// === impl EventReader ===

impl EventReader {
    /// Converts an event of the registry. Promotions and holds come first, so that no other version is served even for a
    /// moment.
    fn changes(&mut self, event: discovery::Event) -> Vec<RegistryChange> {
        match event {
            discovery::Event::Reset(members) => {
                let epochs_before = std::mem::take(&mut self.epochs);
                let records: Vec<_> = members.iter().filter_map(|member| self.read_rank(member)).collect();
                let mut changes: Vec<_> = members.iter().flat_map(record::read_choices).collect();

                // After a loss, etcd numbers epochs anew. Without the end of the old epoch, the new one seems outdated.
                for leader in records.iter().filter(|record| record.rank == 0) {
                    if epochs_before.get(&leader.replica).is_some_and(|before| leader.holder.epoch < *before) {
                        changes.push(RegistryChange::Written(RegisteredRank {
                            state: RankPhase::Ready,
                            ..leader.clone()
                        }));
                    }
                }
                changes.push(RegistryChange::Reset(records));
                changes
            }
            discovery::Event::Add(member) => match self.read_rank(&member) {
                Some(record) => vec![RegistryChange::Written(record)],
                None => record::read_choices(&member),
            },
            discovery::Event::Remove(key) => {
                let Some((replica, rank)) = record::parse_rank_key(&key) else { return Vec::new() };
                if rank == 0 {
                    self.epochs.remove(replica);
                }
                vec![RegistryChange::Removed { replica: replica.to_owned(), rank }]
            }
        }
    }

    /// Returns the record of a rank. Returns None if the key is not a rank's, or if the record is invalid; that is
    /// logged.
    fn read_rank(&mut self, member: &Member) -> Option<RegisteredRank> {
        match record::read_rank(member) {
            Ok(Some(leader)) if leader.rank == 0 => {
                self.epochs.insert(leader.replica.clone(), leader.holder.epoch);
                Some(leader)
            }
            Ok(record) => record,
            Err(problem) => {
                if self.warned_keys.len() >= MAX_WARNED_KEYS {
                    self.warned_keys.clear();
                }
                if self.warned_keys.insert(member.key.clone()) {
                    tracing::warn!(key = %member.key, problem, "ignoring an invalid replica record");
                }
                None
            }
        }
    }
}
