//! The operations that the in-memory registry and etcd have in common: revisions, leases, and conditional writes.
//! Claims and epochs are built on them.
//!
//! An operation is a single attempt. A write that fails with [`StoreFailure::Unavailable`] may have succeeded, or may
//! still succeed later. Every write names the revisions that it expects, so a retry never applies it twice.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::{Error, Event, Fault, Key, Member, Prefix};

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The lease id of an entry that has no lease.
pub(crate) const NO_LEASE: i64 = 0;

/// A storage backend of the registry.
pub(crate) trait Store: Send + Sync + 'static {
    /// Returns the total time for retries of an operation. After it, the caller gets an error.
    fn deadline(&self) -> Duration;

    /// Creates a lease. The caller must keep it alive.
    fn grant(&self) -> BoxFuture<'_, Result<Lease, StoreFailure>>;

    /// Renews a lease. [`StoreFailure::LeaseEnded`] means that it is definitely gone.
    fn renew(&self, lease: i64) -> BoxFuture<'_, Result<(), StoreFailure>>;

    /// Ends a lease and removes all its entries.
    fn revoke(&self, lease: i64) -> BoxFuture<'_, Result<(), StoreFailure>>;

    /// Returns the current entry of a key.
    fn get<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<StoredEntry>, StoreFailure>>;

    /// Returns all members below a prefix, at the same revision.
    fn list<'a>(&'a self, prefix: &'a Prefix) -> BoxFuture<'a, Result<Listing, StoreFailure>>;

    /// Makes all writes of a commit or none.
    fn commit<'a>(&'a self, commit: &'a Commit) -> BoxFuture<'a, Result<CommitOutcome, StoreFailure>>;

    /// Sends the events below a prefix, starting with a reset, until the receiver is dropped.
    fn watch(&self, prefix: Prefix, events: mpsc::Sender<WatchUpdate>) -> BoxFuture<'static, ()>;

    /// Returns true if the last write was refused for lack of space.
    fn is_full(&self) -> bool {
        false
    }
}

/// A message from the task of a watch.
pub(crate) enum WatchUpdate {
    Event(Event),
    /// All members of a store that has lost changes: it is empty, or was restored from a snapshot.
    DataLost(Vec<Member>),
    /// The connection to the store broke. The watch continues by itself.
    Interrupted,
}

/// A lease that was granted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    pub(crate) id: i64,
    pub(crate) ttl: Duration,
}

/// The stored entry of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredEntry {
    pub(crate) bytes: Vec<u8>,
    /// The revision of the last write.
    pub(crate) revision: u64,
    /// The lease of the entry, or [`NO_LEASE`].
    pub(crate) lease: i64,
}

/// The members below a prefix at one revision.
pub(crate) struct Listing {
    pub(crate) members: Vec<Member>,
    pub(crate) revision: u64,
}

/// Writes that are made together, if every expected key is at its expected revision.
#[derive(Clone, Debug, Default)]
pub(crate) struct Commit {
    pub(crate) expect: Vec<ExpectedRevision>,
    pub(crate) writes: Vec<Write>,
}

/// A condition of a commit.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedRevision {
    pub(crate) key: Key,
    /// The revision of the key's last write; 0 if the key must not exist.
    pub(crate) revision: u64,
}

/// A write or a removal of one key.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) key: Key,
    /// The new value; None removes the key.
    pub(crate) bytes: Option<Vec<u8>>,
    /// The lease of the entry, or [`NO_LEASE`].
    pub(crate) lease: i64,
}

/// The outcome of a commit.
#[derive(Debug)]
pub(crate) enum CommitOutcome {
    /// The writes were made, at this revision.
    Done(u64),
    /// A revision did not match, and nothing was written. Contains the current entries of the expected keys, in order.
    Conflict(Vec<Option<StoredEntry>>),
}

/// The reason why an attempt failed.
#[derive(Debug)]
pub(crate) enum StoreFailure {
    /// There was no response, or only a temporary error. Retry.
    Unavailable(String),
    /// The store has no space for a write. Retry.
    Full,
    /// A retry would fail too.
    Refused(String),
    /// The lease does not exist any more.
    LeaseEnded,
}

// === impl StoreFailure ===

impl From<StoreFailure> for Error {
    fn from(failure: StoreFailure) -> Self {
        match failure {
            StoreFailure::Unavailable(reason) => Self::Unavailable(reason),
            StoreFailure::Full => Self::Unavailable(Fault::Full.to_string()),
            StoreFailure::Refused(reason) => Self::Refused(reason),
            StoreFailure::LeaseEnded => Self::Unavailable("the lease ended during the request".to_owned()),
        }
    }
}

impl std::fmt::Display for StoreFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unavailable(reason) | Self::Refused(reason) => f.write_str(reason),
            Self::Full => Fault::Full.fmt(f),
            Self::LeaseEnded => f.write_str("the lease has ended"),
        }
    }
}
