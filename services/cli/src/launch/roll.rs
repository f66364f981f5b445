//! The roll of the nodes that still need the job's etcd. Its host waits for them before it ends etcd.
//!
//! The roll is in etcd, because nodes need not share a folder.

use std::time::{Duration, Instant};

use discovery::{Error, Incarnation, Key, Registry};
use runtime::Shutdown;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The entry of this node.
pub(super) struct RollEntry {
    removal: CancellationToken,
    task: JoinHandle<Result<(), Error>>,
}

const FOLDER: &str = "job/nodes";
const SERVING: &[u8] = b"serving";
const LEAVING: &[u8] = b"leaving";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time within which the nodes of a job that ends get their signals.
const MAX_SIGNAL_DELAY: Duration = Duration::from_secs(5);

/// Waits until the other nodes have left, unless they keep serving.
pub(super) async fn wait_for_leaving_nodes(registry: &Registry) -> Result<(), Error> {
    let folder = Key::new(FOLDER)?.below();
    let start = Instant::now();
    loop {
        let nodes = registry.list(&folder).await?;
        let do_all_stay = start.elapsed() > MAX_SIGNAL_DELAY && nodes.iter().all(|node| node.value == SERVING);
        if nodes.is_empty() || do_all_stay {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl RollEntry {
    /// Adds the entry, which follows the shutdown.
    pub(super) fn add(registry: Registry, shutdown: Shutdown) -> Self {
        let removal = CancellationToken::new();
        Self { task: tokio::spawn(hold_entry(registry, shutdown, removal.clone())), removal }
    }

    pub(super) async fn remove(self) {
        self.removal.cancel();
        // otherwise the entry ends with its lease
        let _ = timeout(REMOVAL_TIMEOUT, self.task).await;
    }
}

async fn hold_entry(registry: Registry, shutdown: Shutdown, removal: CancellationToken) -> Result<(), Error> {
    let incarnation = Incarnation::random();
    let keys = [Key::new(FOLDER)?.join(incarnation)?];
    loop {
        let claim = registry.claim_when_free(&keys, incarnation, SERVING).await?;
        let announce_leaving = async {
            shutdown.begun().await;
            claim.update(LEAVING).await
        };
        tokio::select! {
            () = removal.cancelled() => return claim.release().await,
            () = claim.lost() => {}
            Err(_) = announce_leaving => {}
        }
    }
}
