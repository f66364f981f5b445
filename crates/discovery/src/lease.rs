//! Keeps the lease of a claim alive in a task, and revokes it when the claim ends.

use std::sync::Arc;

use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use crate::Error;
use crate::retry::{Outage, Retry};
use crate::store::{Lease, Store, StoreFailure};

/// A lease that a task keeps alive until this is released or dropped, and then revokes.
pub(crate) struct HeldLease {
    pub(crate) id: i64,
    is_lost: Arc<watch::Sender<bool>>,
    /// Makes the task revoke the lease and end. Dropping the sender does the same.
    release: oneshot::Sender<ReleaseReply>,
}

/// The channel on which the task reports the result of a release.
type ReleaseReply = oneshot::Sender<Result<(), Error>>;

// === impl HeldLease ===

impl HeldLease {
    /// Starts the task that renews the lease.
    pub(crate) fn new(store: Arc<dyn Store>, lease: Lease) -> Self {
        let is_lost = Arc::new(watch::Sender::new(false));
        let (release, released) = oneshot::channel();
        tokio::spawn(keep_alive(store, lease, Arc::clone(&is_lost), released));
        Self { id: lease.id, is_lost, release }
    }

    /// Records that a write has found the lease gone.
    pub(crate) fn mark_lost(&self) {
        self.is_lost.send_replace(true);
    }

    /// Waits until the lease is lost.
    pub(crate) async fn lost(&self) {
        let mut is_lost = self.is_lost.subscribe();
        // This cannot fail, because `self` holds the sender.
        let _ = is_lost.wait_for(|is_lost| *is_lost).await;
    }

    /// Revokes the lease, and waits for the result.
    pub(crate) async fn release(self) -> Result<(), Error> {
        let (reply, revoked) = oneshot::channel();
        // The task has already ended if the lease was lost.
        let _ = self.release.send(reply);
        revoked.await.unwrap_or(Ok(()))
    }
}

/// Renews a lease until it is lost or released. It keeps trying while the registry cannot be reached, because only the
/// registry can tell that a lease has ended.
async fn keep_alive(
    store: Arc<dyn Store>,
    lease: Lease,
    is_lost: Arc<watch::Sender<bool>>,
    mut released: oneshot::Receiver<ReleaseReply>,
) {
    let renewal_interval = lease.ttl / 3;
    let mut delay = renewal_interval;
    let mut outage: Option<Outage> = None;

    loop {
        let renewal = async {
            sleep(delay).await;
            store.renew(lease.id).await
        };
        let renewed = tokio::select! {
            renewed = renewal => renewed,
            reply = &mut released => return revoke_and_report(&*store, lease.id, reply.ok()).await,
        };

        match renewed {
            Ok(()) => {
                if outage.take().is_some() {
                    tracing::info!("lease renewal has recovered");
                }
                delay = renewal_interval;
            }
            Err(StoreFailure::LeaseEnded) => {
                tracing::warn!("the lease has ended");
                is_lost.send_replace(true);
                return;
            }
            Err(failure) => {
                let message = "cannot renew the lease, retrying";
                delay = outage.get_or_insert_with(|| Outage::begin(message, &failure)).next_delay(message, &failure);
            }
        }
    }
}

/// Revokes a lease and sends the result to `reply`. A failure that nobody waits for is logged.
async fn revoke_and_report(store: &dyn Store, lease: i64, reply: Option<ReleaseReply>) {
    let result = revoke(store, lease).await;

    let unreported = match reply {
        Some(reply) => reply.send(result).err(),
        None => Some(result),
    };
    if let Some(Err(error)) = unreported {
        tracing::warn!(%error, "cannot revoke a lease, leaving it to expire");
    }
}

async fn revoke(store: &dyn Store, lease: i64) -> Result<(), Error> {
    let mut retry = Retry::new(store);
    loop {
        match store.revoke(lease).await {
            Ok(()) | Err(StoreFailure::LeaseEnded) => return Ok(()),
            Err(failure) => retry.back_off(failure).await?,
        }
    }
}
