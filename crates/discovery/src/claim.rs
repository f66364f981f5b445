//! Claims: keys that an incarnation holds under a lease, and the epochs that it opens while it holds them.
//!
//! Every write expects the revisions that this claim has last seen. If they do not match, the entries decide. Entries
//! under the claim's own lease are an earlier write whose response was lost, so their revision is adopted. Anything
//! else means that the claim is lost.

use std::sync::Arc;

use backon::{BackoffBuilder as _, ExponentialBackoff};
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::sleep;

use crate::member::{decode, encode};
use crate::store::{Commit, CommitOutcome, Lease, Retry, Store, StoreFailure, StoredEntry, WAITS, Write, next};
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

/// A lease that a task keeps alive until this is dropped, and then revokes.
struct HeldLease {
    id: i64,
    lost: Arc<watch::Sender<bool>>,
    /// Makes the task revoke the lease and end. It does so too if this is dropped.
    end: oneshot::Sender<Release>,
}

/// The sender of the result of a release.
type Release = oneshot::Sender<Result<(), Error>>;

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
    let mut expect = vec![0; keys.len()];
    loop {
        let commit = Commit {
            expect: keys.iter().cloned().zip(expect.iter().copied()).collect(),
            writes: keys.iter().map(|key| put(key, &bytes, lease.id)).collect(),
        };
        let revision = match retry.call(|| store.commit(&commit)).await? {
            CommitOutcome::Done(revision) => Some(revision),
            CommitOutcome::Conflict(found) => {
                expect = free(keys, incarnation, &found)?;
                under(lease.id, &found)
            }
        };
        if let Some(revision) = revision {
            let (store, keys, revision) = (Arc::clone(store), keys.to_vec(), Mutex::new(revision));
            return Ok(Claim { store, keys, incarnation, lease, revision });
        }
    }
}

/// Returns the revisions to expect if no other incarnation holds any of the keys. Earlier claims of the same
/// incarnation can be taken over.
fn free(keys: &[Key], incarnation: Incarnation, found: &[Option<StoredEntry>]) -> Result<Vec<u64>, Error> {
    let revision = |(key, entry): (&Key, &Option<StoredEntry>)| {
        let Some(entry) = entry else { return Ok(0) };
        match decode(key, &entry.bytes)? {
            (holder, _) if holder == incarnation => Ok(entry.revision),
            (holder, _) => Err(Error::Claimed { key: key.clone(), holder }),
        }
    };
    keys.iter().zip(found).map(revision).collect()
}

/// Returns the revision of these entries if all of them are under this lease. They are always written together.
fn under(lease: i64, found: &[Option<StoredEntry>]) -> Option<u64> {
    let held =
        |entry: &Option<StoredEntry>| entry.as_ref().filter(|entry| entry.lease == lease).map(|entry| entry.revision);
    found.iter().map(held).reduce(|first, next| first.filter(|_| first == next))?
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
            let commit = Commit { expect: self.at(*revision), writes: writes.clone() };
            match self.store.commit(&commit).await {
                Ok(CommitOutcome::Done(done)) => {
                    *revision = done;
                    return Ok(());
                }
                Ok(CommitOutcome::Conflict(found)) => {
                    *revision = under(self.lease.id, &found).ok_or_else(|| self.lose())?;
                    if found[0].as_ref().is_some_and(|entry| entry.bytes == bytes) {
                        return Ok(()); // an earlier attempt whose response was lost
                    }
                }
                Err(StoreFailure::LeaseEnded) => return Err(self.lose()),
                Err(failure) => retry.after(failure).await?,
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
        let mut before = retry.call(|| self.store.get(key)).await?.map_or(0, |entry| entry.revision);
        loop {
            let mut commit = Commit { expect: self.at(*revision), writes: vec![put(key, &bytes, 0)] };
            commit.expect.push((key.clone(), before));
            match retry.call(|| self.store.commit(&commit)).await? {
                CommitOutcome::Done(number) => return Ok(number),
                CommitOutcome::Conflict(mut found) => {
                    let epoch = found.pop().flatten();
                    *revision = under(self.lease.id, &found).ok_or_else(|| self.lose())?;
                    match epoch {
                        // Only the holder of the claim opens epochs, so this is an earlier attempt whose response was
                        // lost.
                        Some(epoch) if epoch.revision != before && epoch.bytes == bytes => return Ok(epoch.revision),
                        epoch => before = epoch.map_or(0, |epoch| epoch.revision),
                    }
                }
            }
        }
    }

    /// Waits until the claim is lost: the registry reported the end of its lease, or a write found it gone. An
    /// unreachable registry does not count. The keys may then be claimed again.
    pub async fn lost(&self) {
        let mut lost = self.lease.lost.subscribe();
        // The sender lives as long as the claim.
        let _ = lost.wait_for(|lost| *lost).await;
    }

    /// Releases the keys, so that others can claim them at once.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Unavailable`]. The keys then become free when the lease ends.
    pub async fn release(self) -> Result<(), Error> {
        let (result, revoked) = oneshot::channel();
        // the task has ended if the claim was lost
        let _ = self.lease.end.send(result);
        revoked.await.unwrap_or(Ok(()))
    }

    fn at(&self, revision: u64) -> Vec<(Key, u64)> {
        self.keys.iter().map(|key| (key.clone(), revision)).collect()
    }

    fn lose(&self) -> Error {
        self.lease.lost.send_replace(true);
        Error::Lost { key: self.keys[0].clone() }
    }
}

// === impl HeldLease ===

impl HeldLease {
    fn new(store: Arc<dyn Store>, lease: Lease) -> Self {
        let lost = Arc::new(watch::Sender::new(false));
        let (end, ended) = oneshot::channel();
        tokio::spawn(hold(store, lease, Arc::clone(&lost), ended));
        Self { id: lease.id, lost, end }
    }
}

/// Keeps a lease alive until it is lost or released. It keeps trying while the registry cannot be reached, because only
/// the registry can tell that a lease has ended.
async fn hold(
    store: Arc<dyn Store>,
    lease: Lease,
    lost: Arc<watch::Sender<bool>>,
    mut end: oneshot::Receiver<Release>,
) {
    let pause = lease.ttl / 3;
    let mut wait = pause;
    // delays since the first failure in a row
    let mut waits: Option<ExponentialBackoff> = None;
    loop {
        let kept = async {
            sleep(wait).await;
            store.keep(lease.id).await
        };
        let kept = tokio::select! {
            kept = kept => kept,
            released = &mut end => {
                let revoked = revoke(&*store, lease.id).await;
                let unreported = match released {
                    Ok(result) => result.send(revoked),
                    Err(_) => Err(revoked),
                };
                if let Err(Err(error)) = unreported {
                    tracing::warn!(%error, "cannot revoke a lease, leaving it to expire");
                }
                return;
            }
        };
        match kept {
            Ok(()) => {
                if waits.take().is_some() {
                    tracing::info!("lease renewal has recovered");
                }
                wait = pause;
            }
            Err(StoreFailure::LeaseEnded) => {
                tracing::warn!("the lease has ended");
                lost.send_replace(true);
                return;
            }
            Err(failure) => {
                if waits.is_none() {
                    tracing::warn!(%failure, "cannot renew the lease, retrying");
                }
                wait = next(waits.get_or_insert_with(|| WAITS.build()));
            }
        }
    }
}

async fn revoke(store: &dyn Store, lease: i64) -> Result<(), Error> {
    let mut retry = Retry::new(store);
    loop {
        match store.revoke(lease).await {
            Ok(()) | Err(StoreFailure::LeaseEnded) => return Ok(()),
            Err(failure) => retry.after(failure).await?,
        }
    }
}
