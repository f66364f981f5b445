//! A registry in etcd, based on its leases, transactions and watches. All calls have a time limit.
//!
//! Keys are stored below `<namespace>/`. All reads are linearizable. Leases are renewed by ordinary calls, so that
//! renewals switch to another node like all other calls.

mod errors;
mod nodes;
mod options;
mod state;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_client::{Compare, CompareOp, GetOptions, GetResponse, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse};
use tokio::sync::mpsc;

use crate::encoding::decode;
use crate::store::{
    BoxFuture, Commit, CommitOutcome, ExpectedRevision, Lease, Listing, Store, StoreFailure, StoredEntry, WatchUpdate,
};
use crate::{Error, Key, Member, Prefix};
use nodes::Nodes;
pub use options::{Credentials, EtcdOptions};
pub use state::{NodeState, node_states};

/// Number of entries in a page of a listing. With values of the maximum size a page has half the size of the largest
/// message.
const PAGE_ENTRIES: i64 = 128;

/// The store in etcd. It shares its state with the tasks of its watches.
#[derive(Clone)]
pub(crate) struct Etcd {
    store: Arc<EtcdStore>,
}

/// The connections and settings behind [`Etcd`].
struct EtcdStore {
    nodes: Nodes,
    /// The prefix of all keys in etcd, ending in a slash.
    root: String,
    lease_ttl: Duration,
    deadline: Duration,
    is_full: AtomicBool,
}

// === impl Etcd ===

impl Etcd {
    pub(crate) async fn new(options: EtcdOptions) -> Result<Self, Error> {
        let nodes = Nodes::new(&options).await?;
        let root = format!("{}/", options.namespace);
        let store =
            EtcdStore { nodes, root, lease_ttl: options.lease, deadline: options.deadline, is_full: false.into() };
        Ok(Self { store: Arc::new(store) })
    }
}

impl Store for Etcd {
    fn deadline(&self) -> Duration {
        self.store.deadline
    }

    fn grant(&self) -> BoxFuture<'_, Result<Lease, StoreFailure>> {
        Box::pin(self.store.grant())
    }

    fn renew(&self, lease: i64) -> BoxFuture<'_, Result<(), StoreFailure>> {
        Box::pin(self.store.renew(lease))
    }

    fn revoke(&self, lease: i64) -> BoxFuture<'_, Result<(), StoreFailure>> {
        Box::pin(self.store.revoke(lease))
    }

    fn get<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<StoredEntry>, StoreFailure>> {
        Box::pin(self.store.get(key))
    }

    fn list<'a>(&'a self, prefix: &'a Prefix) -> BoxFuture<'a, Result<Listing, StoreFailure>> {
        Box::pin(self.store.list(prefix, None))
    }

    fn commit<'a>(&'a self, commit: &'a Commit) -> BoxFuture<'a, Result<CommitOutcome, StoreFailure>> {
        Box::pin(self.store.commit(commit))
    }

    fn watch(&self, prefix: Prefix, events: mpsc::Sender<WatchUpdate>) -> BoxFuture<'static, ()> {
        Box::pin(watch::run(Arc::clone(&self.store), prefix, events))
    }

    fn is_full(&self) -> bool {
        self.store.is_full.load(Ordering::Relaxed)
    }
}

// === impl EtcdStore ===

impl EtcdStore {
    async fn grant(&self) -> Result<Lease, StoreFailure> {
        let mut node = self.nodes.pick().await?;
        let seconds = i64::try_from(self.lease_ttl.as_secs()).unwrap_or(i64::MAX);

        // If the response is lost, the lease expires by itself, with no entries under it.
        let granted = self.nodes.await_response(node.index, node.client.lease_grant(seconds, None)).await?;
        let ttl = Duration::from_secs(granted.ttl().unsigned_abs());
        Ok(Lease { id: granted.id(), ttl })
    }

    async fn renew(&self, lease: i64) -> Result<(), StoreFailure> {
        let mut node = self.nodes.pick().await?;
        match self.nodes.await_response(node.index, node.client.lease_keep_alive(lease)).await {
            Ok(_) => Ok(()),
            Err(StoreFailure::LeaseEnded) => self.confirm_lease_ended(lease).await,
            Err(failure) => Err(failure),
        }
    }

    /// Confirms that a lease has ended. A newly elected leader may not have applied the grant yet, so this first waits
    /// for a linearizable read.
    async fn confirm_lease_ended(&self, lease: i64) -> Result<(), StoreFailure> {
        self.revision().await?;

        let mut node = self.nodes.pick().await?;
        let remaining = self.nodes.await_response(node.index, node.client.lease_time_to_live(lease, None)).await?;
        if remaining.ttl() > 0 {
            return Err(StoreFailure::Unavailable("the leader did not know the lease yet".to_owned()));
        }
        Err(StoreFailure::LeaseEnded)
    }

    async fn revoke(&self, lease: i64) -> Result<(), StoreFailure> {
        let mut node = self.nodes.pick().await?;
        self.nodes.await_response(node.index, node.client.lease_revoke(lease)).await?;
        Ok(())
    }

    async fn read(&self, key: String, options: Option<GetOptions>) -> Result<GetResponse, StoreFailure> {
        let mut node = self.nodes.pick().await?;
        self.nodes.await_response(node.index, node.client.get(key, options)).await
    }

    /// Returns the current revision of the store.
    async fn revision(&self) -> Result<u64, StoreFailure> {
        let response = self.read(self.root.clone(), Some(GetOptions::new().with_count_only())).await?;
        Ok(revision_of(response.header()))
    }

    async fn get(&self, key: &Key) -> Result<Option<StoredEntry>, StoreFailure> {
        Ok(self.read(self.path(key), None).await?.kvs().first().map(stored_entry))
    }

    /// Lists the members at a revision, or the current ones.
    async fn list(&self, prefix: &Prefix, revision: Option<u64>) -> Result<Listing, StoreFailure> {
        let mut start = self.path(prefix);
        // The end of the range is the prefix with its last byte, the slash, incremented. Only keys below the prefix
        // sort before it.
        let end = format!("{}0", start.trim_end_matches('/'));

        let mut members = Vec::new();
        // 0 is the latest; the other pages use the revision of the first
        let mut revision = revision.map_or(0, u64::cast_signed);

        loop {
            let options = GetOptions::new().with_range(end.as_str()).with_limit(PAGE_ENTRIES).with_revision(revision);
            let page = self.read(start, Some(options)).await?;
            if revision == 0 {
                revision = page.header().map_or(0, |header| header.revision());
            }

            members.extend(page.kvs().iter().filter_map(|kv| self.decode_member(kv)));
            match page.kvs().last().and_then(|kv| kv.key_str().ok()) {
                Some(last) if page.more() => start = format!("{last}\0"),
                _ => return Ok(Listing { members, revision: revision.unsigned_abs() }),
            }
        }
    }

    async fn commit(&self, commit: &Commit) -> Result<CommitOutcome, StoreFailure> {
        let comparisons = commit.expect.iter().map(|ExpectedRevision { key, revision }| {
            Compare::mod_revision(self.path(key), CompareOp::Equal, i64::try_from(*revision).unwrap_or(i64::MAX))
        });
        let writes = commit.writes.iter().map(|write| match &write.bytes {
            Some(bytes) => {
                TxnOp::put(self.path(&write.key), bytes.as_slice(), Some(PutOptions::new().with_lease(write.lease)))
            }
            None => TxnOp::delete(self.path(&write.key), None),
        });
        let reads = commit.expect.iter().map(|expected| TxnOp::get(self.path(&expected.key), None));

        let txn = Txn::new()
            .when(comparisons.collect::<Vec<_>>())
            .and_then(writes.collect::<Vec<_>>())
            .or_else(reads.collect::<Vec<_>>());

        let mut node = self.nodes.pick().await?;
        let response = self.nodes.await_response(node.index, node.client.txn(txn)).await;
        // A full etcd still accepts removals.
        if commit.writes.iter().any(|write| write.bytes.is_some()) {
            self.is_full.store(matches!(response, Err(StoreFailure::Full)), Ordering::Relaxed);
        }

        let response = response?;
        if response.succeeded() {
            return Ok(CommitOutcome::Done(revision_of(response.header())));
        }

        let entries = response.op_responses().into_iter().map(|response| match response {
            TxnOpResponse::Get(response) => response.kvs().first().map(stored_entry),
            _ => None,
        });
        Ok(CommitOutcome::Conflict(entries.collect()))
    }

    /// Returns the name of a key or a prefix in etcd.
    fn path(&self, name: impl std::fmt::Display) -> String {
        format!("{}{name}", self.root)
    }

    /// Decodes the key of an entry; None if it is not a valid key in the namespace.
    fn decode_key(&self, kv: &KeyValue) -> Option<Key> {
        Key::new(kv.key_str().ok()?.strip_prefix(&self.root)?).ok()
    }

    /// Decodes an entry; None if it was not written by this crate.
    fn decode_member(&self, kv: &KeyValue) -> Option<Member> {
        let member = self.decode_key(kv).and_then(|key| {
            let (holder, value) = decode(&key, kv.value()).ok()?;
            Some(Member { key, value, holder, revision: kv.mod_revision().unsigned_abs() })
        });

        if member.is_none() {
            tracing::warn!(key = %String::from_utf8_lossy(kv.key()), "ignoring an invalid registry entry");
        }
        member
    }
}

fn stored_entry(kv: &KeyValue) -> StoredEntry {
    StoredEntry { bytes: kv.value().to_vec(), revision: kv.mod_revision().unsigned_abs(), lease: kv.lease() }
}

fn revision_of(header: Option<&etcd_client::ResponseHeader>) -> u64 {
    header.map_or(0, |header| header.revision().unsigned_abs())
}
