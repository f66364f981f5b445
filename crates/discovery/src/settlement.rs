//! Settles a loss of etcd's data: the exchange between an operator's command and the watches that keep snapshots.
//!
//! | key | writer | meaning |
//! |---|---|---|
//! | `losses/reports/<id>` | a watch, as a claim | it keeps a snapshot |
//! | `losses/requests/<id>` | the command | this watch is to write its snapshot, and to remove the request |
//! | `losses/settled/<folder>` | the command | a time: etcd overrules all snapshots from before it |
//!
//! The time also releases a process that was cut off meanwhile, so its snapshot never undoes later changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::snapshot::{Snapshot, unix_millis};
use crate::{Change, Error, Fault, Incarnation, Key, MAX_KEYS, Member, Registry, change};

/// The state that holds after a loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    /// The state of the running processes is written to etcd.
    KeepRunning,
    /// The running processes take the state of etcd.
    KeepStored,
}

/// The report of a watch that keeps a snapshot. Times are in [`unix_millis`].
struct LossReport {
    id: Incarnation,
    folder: Key,
    updated_at: u64,
    noticed_at: u64,
}

pub(crate) const REPORTS: &str = "losses/reports";
const REQUESTS: &str = "losses/requests";
const SETTLED: &str = "losses/settled";

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for a process to write its snapshot.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(30);

// === the command ===

impl Registry {
    /// Checks that no process keeps entries that etcd has lost. Such a process would ignore changes.
    ///
    /// # Errors
    /// [`Error::Unavailable`], also if one does, or [`Error::Refused`].
    pub async fn check_settled(&self) -> Result<(), Error> {
        if self.has_loss().await? { Err(Error::Unavailable(Fault::DataLost.to_string())) } else { Ok(()) }
    }

    /// Returns true if a process reports a loss that no operator has settled. A dead process's report may outlast that.
    pub(crate) async fn has_unsettled_report(&self) -> Result<bool, Error> {
        for report in self.loss_reports().await? {
            if !is_overruled(self, &Key::new(SETTLED)?.join(&report.folder)?, report.updated_at).await {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) async fn has_loss(&self) -> Result<bool, Error> {
        Ok(!self.loss_reports().await?.is_empty() || !self.held.all().is_empty())
    }

    /// Ends the difference between etcd and the running processes. Returns the folders in which they differed.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Unavailable`]. It is safe to retry.
    pub async fn settle(&self, settlement: Settlement) -> Result<Vec<Key>, Error> {
        let mut settled = BTreeSet::new();
        let mut deadline = Instant::now() + RESTORE_TIMEOUT;
        // Each watch reports on its own, so further folders may appear meanwhile.
        while self.has_loss().await? && Instant::now() < deadline {
            let mut folders = BTreeMap::<Key, Vec<LossReport>>::new();
            for report in self.loss_reports().await? {
                folders.entry(report.folder.clone()).or_default().push(report);
            }

            for (folder, reports) in folders {
                if settled.insert(folder.clone()) {
                    self.settle_folder(&folder, &reports, settlement).await?;
                    deadline = Instant::now() + RESTORE_TIMEOUT;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        self.check_settled().await?;
        Ok(settled.into_iter().collect())
    }

    async fn settle_folder(&self, folder: &Key, reports: &[LossReport], settlement: Settlement) -> Result<(), Error> {
        if settlement == Settlement::KeepRunning
            && let Some(report) = newest_before_loss(reports)
        {
            self.request_restore(report).await?;
        }
        // The clock of this machine may be behind.
        let time = reports.iter().map(|report| report.updated_at + 1).fold(unix_millis(), u64::max);
        self.overwrite(&Key::new(SETTLED)?.join(folder)?, Some(time.to_string().into_bytes())).await
    }

    async fn request_restore(&self, report: &LossReport) -> Result<(), Error> {
        let request = Key::new(REQUESTS)?.join(report.id)?;
        self.overwrite(&request, Some(Vec::new())).await?;

        let deadline = Instant::now() + RESTORE_TIMEOUT;
        while self.find(&request).await?.is_some() {
            if Instant::now() >= deadline {
                self.overwrite(&request, None).await?;
                return Err(Error::Unavailable(format!("no process has written {} back: try again", report.folder)));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn loss_reports(&self) -> Result<Vec<LossReport>, Error> {
        Ok(self.list_stored(&Key::new(REPORTS)?.below()).await?.iter().filter_map(LossReport::decode).collect())
    }

    async fn find(&self, key: &Key) -> Result<Option<Member>, Error> {
        Ok(self.list_stored(&key.folder()).await?.into_iter().find(|member| member.key == *key))
    }

    async fn overwrite(&self, key: &Key, value: Option<Vec<u8>>) -> Result<(), Error> {
        loop {
            let expected_revision = self.find(key).await?.map_or(0, |member| member.revision);
            let change = Change { key: key.clone(), expected_revision, value: value.clone() };
            if self.change(&[change], Incarnation::random()).await? {
                return Ok(());
            }
        }
    }
}

/// Chooses the snapshot to restore. A process that has started between two losses has seen only what the first left.
fn newest_before_loss(reports: &[LossReport]) -> Option<&LossReport> {
    let first_loss = reports.iter().map(|report| report.noticed_at.max(report.updated_at)).min()?;
    reports.iter().filter(|report| report.updated_at <= first_loss).max_by_key(|report| report.updated_at)
}

// === the watches ===

/// Reports a snapshot and writes it on request. Returns when etcd overrules it.
pub(crate) async fn wait_for_settlement(registry: &Registry, snapshot: &Snapshot) -> Result<(), Error> {
    let report = LossReport {
        id: Incarnation::random(),
        folder: snapshot.folder.clone(),
        updated_at: snapshot.updated_at,
        noticed_at: unix_millis(),
    };
    let request = Key::new(REQUESTS)?.join(report.id)?;
    let settled = Key::new(SETTLED)?.join(&snapshot.folder)?;

    let follow_command = async {
        while !is_overruled(registry, &settled, snapshot.updated_at).await {
            if let Ok(Some(request)) = registry.find(&request).await
                && let Err(error) = restore(registry, snapshot, request).await
            {
                tracing::warn!(%error, folder = %snapshot.folder, "cannot write the kept entries to etcd");
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = follow_command => Ok(()),
        // A process that may only read cannot report, and still follows the command.
        Ok(()) = report.publish(registry) => Ok(()),
    }
}

async fn is_overruled(registry: &Registry, settled: &Key, updated_at: u64) -> bool {
    let Ok(Some(member)) = registry.find(settled).await else { return false };
    String::from_utf8_lossy(&member.value).parse().is_ok_and(|time: u64| time > updated_at)
}

/// Writes a snapshot. After a conflict the request stays, so that it is tried again.
async fn restore(registry: &Registry, snapshot: &Snapshot, request: Member) -> Result<(), Error> {
    let stored = Snapshot::new(&snapshot.folder, registry.list_stored(&snapshot.folder.below()).await?);
    let mut changes = snapshot.changes_from(&stored);
    changes.push(Change { key: request.key, expected_revision: request.revision, value: None });

    // The request goes with the last entries, because the watch stops this work when it sees those.
    for batch in changes.rchunks(MAX_KEYS).rev() {
        if !change::apply(&*registry.store, batch, Incarnation::random()).await? {
            break;
        }
    }
    Ok(())
}

// === impl LossReport ===

impl LossReport {
    /// Holds the report in the registry. Returns only if that refuses it.
    async fn publish(&self, registry: &Registry) -> Result<(), Error> {
        let keys = [Key::new(REPORTS)?.join(self.id)?];
        let value = format!("{} {} {}", self.folder, self.updated_at, self.noticed_at);
        loop {
            registry.claim_when_free(&keys, self.id, value.as_bytes()).await?.lost().await;
        }
    }

    fn decode(member: &Member) -> Option<Self> {
        let mut fields = std::str::from_utf8(&member.value).ok()?.split(' ');
        Some(Self {
            id: member.holder,
            folder: fields.next()?.parse().ok()?,
            updated_at: fields.next()?.parse().ok()?,
            noticed_at: fields.next()?.parse().ok()?,
        })
    }
}
