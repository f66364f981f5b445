//! Claims: keys that an incarnation holds under a lease, and the epochs that it opens while it holds them.
//!
//! Every write expects the revisions that this claim has last seen. If they do not match, the entries decide. Entries
//! under the claim's own lease are an earlier write whose response was lost, so their revision is adopted. Anything
//! else means that the claim is lost.

use std::sync::Arc;

use tokio::sync::Mutex;

use crate::encoding::{decode, encode};
use crate::lease::HeldLease;
use crate::retry::Retry;
use crate::store::{Commit, CommitOutcome, ExpectedRevision, NO_LEASE, Store, StoreFailure, StoredEntry, Write};
use crate::{Error, Incarnation, Key};

/// Maximum number of keys in a claim. etcd allows 128 operations in a transaction.
pub const MAX_KEYS: usize = 64;

/// A set of keys that is held as a whole. Dropping it releases the keys in the background. [`release`](Claim::release)
/// also waits for that.
pub struct Claim {
    store: Arc<dyn Store>,
    keys: Vec<Key>,
    incarnation: Incarnation,
    lease: HeldLease,
    /// The revision of the last write to the keys. The lock serializes writes.
    revision: Mutex<u64>,
}

/// Claims the keys for an incarnation.
pub(crate) async fn acquire(
    store: &Arc<dyn Store>,
    keys: &[Key],
    incarnation: Incarnation,
    value: &[u8],
) -> Result<Claim, Error> {
    if keys.is_empty() || keys.len() > MAX_KEYS {
        let reason = format!("a claim needs 1 to {MAX_KEYS} keys, found {}", keys.len());
        return Err(Error::Option { option: "keys", reason });
    }

    let bytes = encode(&keys[0], incarnation, value)?;
    let mut retry = Retry::new(&**store);
    let lease = HeldLease::new(Arc::clone(store), retry.call(|| store.grant()).await?);

    // The first attempt expects that no key exists.
    let mut expect: Vec<_> = keys.iter().map(|key| ExpectedRevision { key: key.clone(), revision: 0 }).collect();
    let revision = loop {
        let commit = Commit { expect, writes: keys.iter().map(|key| put(key, &bytes, lease.id)).collect() };
        let entries = match retry.call(|| store.commit(&commit)).await? {
            CommitOutcome::Done(revision) => break revision,
            CommitOutcome::Conflict(entries) => entries,
        };

        expect = revisions_to_take_over(keys, incarnation, &entries)?;
        if let Some(revision) = revision_under_lease(lease.id, &entries) {
            break revision; // an earlier attempt whose response was lost
        }
    };

    Ok(Claim { store: Arc::clone(store), keys: keys.to_vec(), incarnation, lease, revision: Mutex::new(revision) })
}

/// Returns the revisions to expect if no other incarnation holds any of the keys. Earlier claims of the same
/// incarnation can be taken over.
fn revisions_to_take_over(
    keys: &[Key],
    incarnation: Incarnation,
    entries: &[Option<StoredEntry>],
) -> Result<Vec<ExpectedRevision>, Error> {
    let mut expect = Vec::new();
    for (key, entry) in keys.iter().zip(entries) {
        if let Some(entry) = entry {
            let (holder, _) = decode(key, &entry.bytes)?;
            if holder != incarnation {
                return Err(Error::Claimed { key: key.clone(), holder });
            }
        }

        let revision = entry.as_ref().map_or(0, |entry| entry.revision);
        expect.push(ExpectedRevision { key: key.clone(), revision });
    }
    Ok(expect)
}

/// Returns the revision of these entries if all of them are under this lease. They are always written together.
fn revision_under_lease(lease: i64, entries: &[Option<StoredEntry>]) -> Option<u64> {
    let revision = entries.first()?.as_ref()?.revision;
    let is_held = |entry: &StoredEntry| entry.lease == lease && entry.revision == revision;
    entries.iter().all(|entry| entry.as_ref().is_some_and(is_held)).then_some(revision)
}

fn put(key: &Key, bytes: &[u8], lease: i64) -> Write {
    Write { key: key.clone(), bytes: Some(bytes.to_vec()), lease }
}

// === impl Claim ===

impl Claim {
    /// Returns the keys.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Returns the incarnation that holds the keys.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Writes a new value under all keys. It is safe to retry after [`Error::Unavailable`].
    ///
    /// # Errors
    /// [`Error::Lost`] if the claim is no longer held, [`Error::TooLarge`], [`Error::Refused`], [`Error::Unavailable`].
    pub async fn update(&self, value: &[u8]) -> Result<(), Error> {
        let bytes = encode(&self.keys[0], self.incarnation, value)?;
        let writes: Vec<_> = self.keys.iter().map(|key| put(key, &bytes, self.lease.id)).collect();
        let mut revision = self.revision.lock().await;
        let mut retry = Retry::new(&*self.store);

        loop {
            let commit = Commit { expect: self.expect_all_at(*revision), writes: writes.clone() };
            match self.store.commit(&commit).await {
                Ok(CommitOutcome::Done(new_revision)) => {
                    *revision = new_revision;
                    return Ok(());
                }
                Ok(CommitOutcome::Conflict(entries)) => {
                    *revision = revision_under_lease(self.lease.id, &entries).ok_or_else(|| self.mark_lost())?;
                    if entries[0].as_ref().is_some_and(|entry| entry.bytes == bytes) {
                        return Ok(()); // an earlier attempt whose response was lost
                    }
                }
                Err(StoreFailure::LeaseEnded) => return Err(self.mark_lost()),
                Err(failure) => retry.back_off(failure).await?,
            }
        }
    }

    /// Opens an epoch: writes `value` under `key` in place of the previous epoch, and returns the epoch's number. The
    /// number is the registry's revision, so it is greater than that of any earlier epoch. The epoch stays open when
    /// the claim's lease ends. It is closed by [`Registry::close_epoch`](crate::Registry::close_epoch) or replaced by
    /// the next one.
    ///
    /// # Errors
    /// [`Error::Lost`] if the claim is no longer held, [`Error::TooLarge`], [`Error::Refused`], [`Error::Unavailable`].
    pub async fn open_epoch(&self, key: &Key, value: &[u8]) -> Result<u64, Error> {
        let bytes = encode(key, self.incarnation, value)?;
        let mut revision = self.revision.lock().await;
        let mut retry = Retry::new(&*self.store);
        let mut epoch_revision = retry.call(|| self.store.get(key)).await?.map_or(0, |entry| entry.revision);

        loop {
            let mut commit = Commit { expect: self.expect_all_at(*revision), writes: vec![put(key, &bytes, NO_LEASE)] };
            commit.expect.push(ExpectedRevision { key: key.clone(), revision: epoch_revision });

            match retry.call(|| self.store.commit(&commit)).await? {
                CommitOutcome::Done(number) => return Ok(number),
                CommitOutcome::Conflict(mut entries) => {
                    let epoch = entries.pop().flatten();
                    *revision = revision_under_lease(self.lease.id, &entries).ok_or_else(|| self.mark_lost())?;
                    match epoch {
                        // Only the holder of the claim opens epochs, so this is an earlier attempt whose response was
                        // lost.
                        Some(epoch) if epoch.revision != epoch_revision && epoch.bytes == bytes => {
                            return Ok(epoch.revision);
                        }
                        epoch => epoch_revision = epoch.map_or(0, |epoch| epoch.revision),
                    }
                }
            }
        }
    }

    /// Waits until the claim is lost: the registry reported the end of its lease, or a write found it gone. An
    /// unreachable registry does not count. The keys may then be claimed again.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Releases the keys, so that others can claim them at once.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Unavailable`]. The keys then become free when the lease ends.
    pub async fn release(self) -> Result<(), Error> {
        self.lease.release().await
    }

    /// Returns the condition that all keys of the claim are at this revision.
    fn expect_all_at(&self, revision: u64) -> Vec<ExpectedRevision> {
        self.keys.iter().map(|key| ExpectedRevision { key: key.clone(), revision }).collect()
    }

    /// Marks the claim as lost, and returns the error for the caller.
    fn mark_lost(&self) -> Error {
        self.lease.mark_lost();
        Error::Lost { key: self.keys[0].clone() }
    }
}
