//! Finds out if this process has started after etcd lost data.
//!
//! Such a process has nothing to keep, and would take older weights and revoked keys for the current ones. Only the
//! reports of other processes tell it, and they may come late. A report that arrives on its first connection to etcd is
//! about a loss that it has not seen.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::settlement::{POLL_INTERVAL, REPORTS};
use crate::store::WatchUpdate;
use crate::{Error, Event, Fault, Key, Registry};

/// The knowledge whether this process may act on what it reads in the registry. Clones share it.
#[derive(Clone)]
pub struct Trust(watch::Receiver<Verdict>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Unknown,
    Trusted,
    Outdated,
}

/// Time after which etcd counts as down when the process starts.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for running processes to report a loss after etcd has returned.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

impl Trust {
    /// Follows the reports of losses, in a task that ends when all clones are dropped.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn follow(registry: &Registry) -> Self {
        if !registry.is_durable() {
            return Self(watch::channel(Verdict::Trusted).1);
        }

        let (verdict, receiver) = watch::channel(Verdict::Unknown);
        let registry = registry.clone();
        tokio::spawn(async move {
            tokio::select! {
                // A process that may not read the reports has to go without them.
                _ = follow_reports(&registry, &verdict) => drop(verdict.send(Verdict::Trusted)),
                () = verdict.closed() => {}
            }
        });
        Self(receiver)
    }

    /// Waits until the registry can be trusted.
    pub async fn until_trusted(&self) {
        self.until(Verdict::Trusted).await;
    }

    /// Waits until it turns out that other processes keep what the registry has lost.
    pub async fn until_outdated(&self) {
        self.until(Verdict::Outdated).await;
    }

    async fn until(&self, expected: Verdict) {
        if self.0.clone().wait_for(|verdict| *verdict == expected).await.is_err() {
            std::future::pending().await
        }
    }
}

/// Returns when the first connection breaks. The watches of this process notice all later losses themselves.
async fn follow_reports(registry: &Registry, verdict: &watch::Sender<Verdict>) -> Result<(), Error> {
    let start = Instant::now();
    while let Err(Error::Unavailable(reason)) = registry.check().await {
        tracing::warn!(reason, "waiting for the registry");
    }
    if start.elapsed() > FIRST_ANSWER_TIMEOUT {
        sleep(REPORT_TIMEOUT).await;
    }

    let mut reports = registry.watch(&Key::new(REPORTS)?.below());
    wait_until_settled(registry, verdict).await?;
    while let WatchUpdate::Event(event) = reports.next_update().await {
        match event {
            Event::Reset(members) if members.is_empty() => {}
            Event::Remove(_) => {}
            Event::Reset(_) | Event::Add(_) => wait_until_settled(registry, verdict).await?,
        }
    }
    Ok(())
}

async fn wait_until_settled(registry: &Registry, verdict: &watch::Sender<Verdict>) -> Result<(), Error> {
    loop {
        match registry.has_unsettled_report().await {
            Ok(false) => break,
            Ok(true) => {
                if verdict.send_replace(Verdict::Outdated) != Verdict::Outdated {
                    tracing::warn!("not serving yet: {}", Fault::DataLost);
                }
            }
            Err(Error::Unavailable(_)) => {}
            Err(error) => return Err(error),
        }
        sleep(POLL_INTERVAL).await;
    }
    verdict.send_replace(Verdict::Trusted);
    Ok(())
}
