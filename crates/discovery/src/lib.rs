//! A registry of live members, in memory or in etcd.
//!
//! - A worker [claims](Registry::claim) keys with its [`Incarnation`] and writes a small value under them. The claim
//!   ends with its lease.
//! - While it holds the claim, it may [open an epoch](Claim::open_epoch). Epoch numbers only grow.
//! - Any process may [watch](Registry::watch) the members below a prefix, as a stream of [`Event`]s.
//! - Entries without a claim are [changed](Registry::change) by compare-and-swap.
//! - A watch may [keep](Registry::watch_keeping) such entries when etcd loses them, until an operator
//!   [settles](Registry::settle) the loss. A process that starts in between has no [`Trust`] in what it reads.
//!
//! The registry does not interpret values.
//!
//! An outage changes nothing. A watch sends no events instead of reporting members as gone. A claim is lost only if the
//! registry says so. Calls are retried for a limited time. [`Registry::memory`] and [`Registry::etcd`] behave the same,
//! and are tested by the same test suite.

mod change;
mod claim;
mod contest;
mod encoding;
mod error;
mod etcd;
#[cfg(any(test, feature = "test-etcd"))]
#[path = "../../../tests/servers/etcd.rs"]
pub mod etcd_cluster;
mod health;
mod keeper;
mod key;
mod lease;
mod member;
mod memory;
mod retry;
mod settlement;
mod snapshot;
mod store;
mod trust;

use std::sync::Arc;

use tokio::sync::mpsc;

pub use change::Change;
pub use claim::{Claim, MAX_KEYS};
pub use contest::contested_key;
pub use error::{Error, Fault};
pub use etcd::{Credentials, EtcdOptions, NodeState, node_states};
pub use etcd_client::TlsOptions;
pub use health::RegistryHealth;
pub use key::{InvalidKey, Key, MAX_KEY_BYTES, Prefix};
pub use member::{Event, Incarnation, MAX_VALUE_BYTES, Member};
pub use memory::Memory;
use retry::Retry;
pub use settlement::Settlement;
use snapshot::HeldSnapshots;
use store::{BoxFuture, Commit, ExpectedRevision, NO_LEASE, Store, WatchUpdate, Write};
pub use trust::Trust;

/// A registry of members. Clones are handles of the same registry.
#[derive(Clone)]
pub struct Registry {
    store: Arc<dyn Store>,
    is_durable: bool,
    held: HeldSnapshots,
}

/// A stream of changes to the members below a prefix.
pub struct Watch {
    events: mpsc::Receiver<WatchUpdate>,
}

/// Maximum number of events that are queued for a slow reader. Beyond it, changes stay in the registry's history.
const MAX_PENDING_EVENTS: usize = 64;

// === impl Registry ===

impl Registry {
    fn new(store: Arc<dyn Store>, is_durable: bool) -> Self {
        Self { store, is_durable, held: HeldSnapshots::default() }
    }

    /// Creates a registry in this process. [`Memory`] is the same with fault injection.
    pub fn memory() -> Self {
        Memory::new().registry()
    }

    /// Creates a client of a registry in etcd. It connects with the first call, so etcd may be down.
    ///
    /// # Errors
    /// [`Error::Option`] or [`Error::Key`] if the options are invalid.
    pub fn etcd(options: EtcdOptions) -> BoxFuture<'static, Result<Self, Error>> {
        // Boxed, because each crate that awaits an `async fn` compiles it again, with all of etcd's client.
        Box::pin(async { Ok(Self::new(Arc::new(etcd::Etcd::new(options).await?), true)) })
    }

    /// Returns true if its contents outlive this process.
    pub fn is_durable(&self) -> bool {
        self.is_durable
    }

    /// Checks that the registry can be reached and accepts this client.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Unavailable`].
    pub async fn check(&self) -> Result<(), Error> {
        let key = Key::new("check")?;
        Retry::new(&*self.store).call(|| self.store.get(&key)).await.map(drop)
    }

    /// Claims all keys or none, and writes `value` under each. Keys that the same incarnation already holds are taken
    /// over, so it is safe to retry after [`Error::Unavailable`] or [`Error::Lost`].
    ///
    /// # Errors
    /// [`Error::Claimed`] if another incarnation holds one of the keys, [`Error::Foreign`], [`Error::TooLarge`],
    /// [`Error::Option`] for no keys or too many, [`Error::Refused`], [`Error::Unavailable`].
    pub async fn claim(&self, keys: &[Key], incarnation: Incarnation, value: &[u8]) -> Result<Claim, Error> {
        claim::acquire(&self.store, keys, incarnation, value).await
    }

    /// Works like [`claim`](Registry::claim), but waits while another incarnation holds one of the keys or the registry
    /// cannot be reached. Drop the future to give up.
    ///
    /// # Errors
    /// Those of [`claim`](Registry::claim), except [`Error::Claimed`] and [`Error::Unavailable`].
    pub async fn claim_when_free(&self, keys: &[Key], incarnation: Incarnation, value: &[u8]) -> Result<Claim, Error> {
        loop {
            match self.claim(keys, incarnation, value).await {
                Err(Error::Claimed { key, holder }) => {
                    tracing::info!(%key, %holder, "waiting for a claim to become free");
                    self.wait_until_free(&key).await;
                }
                Err(Error::Unavailable(reason)) => tracing::warn!(reason, "cannot claim yet, waiting for the registry"),
                other => return other,
            }
        }
    }

    /// Waits until nobody holds a key.
    pub async fn wait_until_free(&self, key: &Key) {
        let mut watch = self.watch(&key.folder());
        loop {
            match watch.next().await {
                Event::Reset(members) if members.iter().all(|member| member.key != *key) => return,
                Event::Remove(removed) if removed == *key => return,
                _ => {}
            }
        }
    }

    /// Returns the current members below a prefix, ordered by key. They include those that this process keeps.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Unavailable`].
    pub async fn list(&self, prefix: &Prefix) -> Result<Vec<Member>, Error> {
        let mut members = self.list_stored(prefix).await?;
        for snapshot in self.held.all() {
            members = snapshot.replace_in(members);
        }
        members.retain(|member| prefix.contains(&member.key));
        Ok(members)
    }

    /// Returns the member with this key. It reads the key's whole folder.
    ///
    /// # Errors
    /// Those of [`list`](Registry::list).
    pub async fn member(&self, key: &Key) -> Result<Option<Member>, Error> {
        Ok(self.list(&key.folder()).await?.into_iter().find(|member| member.key == *key))
    }

    async fn list_stored(&self, prefix: &Prefix) -> Result<Vec<Member>, Error> {
        Ok(Retry::new(&*self.store).call(|| self.store.list(prefix)).await?.members)
    }

    /// Watches the members below a prefix, in a task that ends when the watch is dropped.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn watch(&self, prefix: &Prefix) -> Watch {
        let (sender, events) = mpsc::channel(MAX_PENDING_EVENTS);
        tokio::spawn(self.store.watch(prefix.clone(), sender));
        Watch { events }
    }

    /// Makes all changes if no key has changed since it was read, and returns true if they were made. The entries stay
    /// when their writer is gone. After [`Error::Unavailable`] the changes may have been made, or may still be made
    /// later.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::Option`] for too many changes, [`Error::Refused`], [`Error::Unavailable`].
    pub async fn change(&self, changes: &[Change], writer: Incarnation) -> Result<bool, Error> {
        for snapshot in self.held.all() {
            if changes.iter().any(|change| snapshot.covers(&change.key)) {
                return Err(Error::Unavailable(Fault::DataLost.to_string()));
            }
        }
        change::apply(&*self.store, changes, writer).await
    }

    /// Closes the epoch with this number. Does nothing if it is already closed or another one was opened.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Unavailable`].
    pub async fn close_epoch(&self, key: &Key, number: u64) -> Result<(), Error> {
        let expected = ExpectedRevision { key: key.clone(), revision: number };
        let removal = Write { key: key.clone(), bytes: None, lease: NO_LEASE };
        let commit = Commit { expect: vec![expected], writes: vec![removal] };

        Retry::new(&*self.store).call(|| self.store.commit(&commit)).await.map(drop)
    }
}

// === impl Watch ===

impl Watch {
    /// Waits for the next event, also while the registry cannot be reached. The first one is an [`Event::Reset`].
    /// Dropping the future loses no event.
    pub async fn next(&mut self) -> Event {
        loop {
            match self.next_update().await {
                WatchUpdate::Event(event) => return event,
                WatchUpdate::DataLost(members) => return Event::Reset(members),
                WatchUpdate::Interrupted => {}
            }
        }
    }

    async fn next_update(&mut self) -> WatchUpdate {
        match self.events.recv().await {
            Some(update) => update,
            // The runtime is shutting down, and this future with it.
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests;
