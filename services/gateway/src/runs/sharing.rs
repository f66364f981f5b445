//! Shares runs through the registry, so that each gateway shows all of a run, also after a restart.
//!
//! A process writes only its own shares, each as `runs/ID/head`, with its sealed curve in `runs/ID/0` and following. It
//! writes states and no increments, so a write that is repeated or lost never counts a score twice.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use discovery::{Change, Error, Event, Incarnation, Key, MAX_VALUE_BYTES, Member, Registry};
use parking_lot::Mutex;
use proto::Message as _;
use proto::shard::v1::GatewayRecord;
use protocol::registry::GATEWAYS;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::retention::{beyond_names, expired, find_excess};
use super::statistics::{EncodedShare, LocalRun, ScoreStatistics, StoredShare};
use crate::runs::id::RunId;

/// Keeps the statistics and the registry in step.
pub(super) struct RunSharing<'a> {
    statistics: &'a ScoreStatistics,
    registry: &'a Registry,
    writer: Incarnation,
    /// The entries of the folder.
    entries: Mutex<BTreeMap<Key, Member>>,
    /// Bytes that it has sent beyond its allowance for the rounds so far.
    debt: AtomicUsize,
}

/// The last attempt to write a share.
struct LastWrite {
    time: Instant,
    /// None if it has failed.
    revision: Option<u64>,
    is_closed: bool,
}

/// The changes that remove a share.
struct Removal {
    changes: Vec<Change>,
    /// Its run, if it makes room before its time.
    displaced_run: Option<RunId>,
}

const FOLDER: &str = "runs";
const HEAD: &str = "head";

/// Least time between the writes of one share. A gateway that is killed loses the scores since the last one.
const WRITE_INTERVAL: Duration = Duration::from_secs(15);
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of shares that a round writes, and of those that it removes.
const MAX_WRITES_PER_ROUND: usize = 4;
/// Bytes that all gateways together write in a round. etcd keeps every revision for up to two hours, with a third
/// more space than its value. So this stays within a quarter of its default quota of 2 GiB.
const MAX_BYTES_PER_ROUND: usize = 40_000;
/// Time limit for the writes at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

impl<'a> RunSharing<'a> {
    pub(super) fn new(statistics: &'a ScoreStatistics, registry: &'a Registry) -> Self {
        Self {
            statistics,
            registry,
            writer: Incarnation::random(),
            entries: Mutex::default(),
            debt: AtomicUsize::new(0),
        }
    }

    /// Shares runs until `stop` is cancelled, and then stores the last scores.
    pub(super) async fn run(&self, stop: &CancellationToken) -> Result<(), Error> {
        let write = async {
            stop.run_until_cancelled(self.write_at_intervals()).await;
            timeout(CLOSE_TIMEOUT, self.close())
                .await
                .map_err(|_| Error::Unavailable("it does not answer".to_owned()))?
        };
        tokio::select! {
            result = self.follow_shares() => result,
            result = self.follow_gateways() => result,
            result = write => result,
        }
    }

    async fn follow_shares(&self) -> Result<(), Error> {
        let mut watch = self.registry.watch(&Key::new(FOLDER)?.below());
        loop {
            let event = watch.next().await;
            event.apply_to(&mut self.entries.lock());
            match &event {
                Event::Reset(members) => {
                    let shares = members.iter().filter_map(|member| self.read(member)).collect();
                    self.statistics.peers().shares = shares;
                }
                Event::Add(member) => {
                    let share = self.read(member);
                    self.statistics.peers().shares.extend(share);
                }
                Event::Remove(key) => {
                    if let Some(id) = id_of_head(key) {
                        self.statistics.peers().shares.remove(id);
                    }
                }
            }
        }
    }

    /// Returns the share of an entry that is a head. A write changes that last, so the curve is there already.
    fn read(&self, member: &Member) -> Option<(String, StoredShare)> {
        let id = id_of_head(&member.key)?;
        let sealed: Vec<u8> = chunks_of(&self.entries.lock(), id).flat_map(|chunk| &chunk.value).copied().collect();
        let share = StoredShare::decode(&member.value, &sealed);
        Some((id.to_owned(), share.inspect_err(|error| tracing::warn!(id, %error, "cannot read a stored run")).ok()?))
    }

    async fn follow_gateways(&self) -> Result<(), Error> {
        let mut watch = self.registry.watch(&Key::new(GATEWAYS)?.below());
        let mut members = BTreeMap::new();
        let decode = |member: &Member| GatewayRecord::decode(&*member.value).ok();
        loop {
            let event = watch.next().await;
            let ended = if let Event::Remove(key) = &event { members.get(key).and_then(decode) } else { None };
            event.apply_to(&mut members);
            let mut peers = self.statistics.peers();
            peers.set_gateways(members.values().filter_map(decode), ended);
            peers.live_processes = members.values().map(|member| member.holder.number().to_string()).collect();
        }
    }

    async fn write_at_intervals(&self) {
        let mut last_writes: HashMap<String, LastWrite> = HashMap::new();
        loop {
            sleep(ROUND_INTERVAL).await;
            let mut runs = self.statistics.local_runs();
            last_writes = runs.iter().filter_map(|local| last_writes.remove_entry(&local.id)).collect();
            runs.retain(|local| last_writes.get(&local.id).is_none_or(|last| last.is_outdated(local)));
            runs.sort_by_key(|local| last_writes.get(&local.id).map(|last| last.time));

            let allowance = MAX_BYTES_PER_ROUND / self.statistics.peers().live_gateways.len().max(1);
            self.debt.store(self.debt.load(Ordering::Relaxed).saturating_sub(allowance), Ordering::Relaxed);

            // the monitor of the registry reports its faults
            for LocalRun { run, id, revision, is_over } in runs.into_iter().take(MAX_WRITES_PER_ROUND) {
                if self.debt.load(Ordering::Relaxed) >= allowance {
                    break;
                }
                let is_written = self.write(&run, is_over).await.unwrap_or_default();
                let revision = is_written.then_some(revision);
                last_writes.insert(id, LastWrite { time: Instant::now(), revision, is_closed: is_over });
            }
            for Removal { changes, displaced_run } in self.removals() {
                if self.registry.change(&changes, self.writer).await.unwrap_or_default()
                    && let Some(RunId { tenant, model, .. }) = displaced_run
                {
                    tracing::warn!(
                        tenant,
                        model,
                        "stored runs are at their limit: removed the largest tenant's oldest curve"
                    );
                }
            }
        }
    }

    async fn close(&self) -> Result<(), Error> {
        // the time may not suffice for all names that tenants have made up
        let mut runs = self.statistics.local_runs();
        runs.sort_by_key(|local| local.run.name.is_some());
        for local in runs {
            while !self.write(&local.run, true).await? {
                // the event of the previous write is still on its way
                sleep(CLOSE_TIMEOUT / 20).await;
            }
        }
        Ok(())
    }

    /// Writes the entries of a share that have changed. Returns false if the copy of the registry was out of date.
    async fn write(&self, run: &RunId, is_closed: bool) -> Result<bool, Error> {
        // the run may have made room for another one
        let Ok(share) = self.statistics.encode(run, is_closed) else { return Ok(true) };
        let changes = changes_for(&self.entries.lock(), &share)?;
        self.debt.fetch_add(changes.iter().flat_map(|change| &change.value).map(Vec::len).sum(), Ordering::Relaxed);
        self.registry.change(&changes, self.writer).await
    }

    /// Returns the removals of some shares that have expired, or else that exceed the limits.
    fn removals(&self) -> Vec<Removal> {
        let peers = self.statistics.peers();
        let entries = self.entries.lock();
        let members =
            |id| key_of(id, HEAD).ok().and_then(|key| entries.get(&key)).into_iter().chain(chunks_of(&entries, id));
        let removal = |id, displaced_run| Removal { changes: members(id).map(removal_of).collect(), displaced_run };

        let sizes: HashMap<&str, usize> =
            peers.shares.keys().map(|id| (id.as_str(), members(id).map(|member| member.value.len()).sum())).collect();
        let mut shares = peers.ages(|id| sizes[id]);
        let now = self.statistics.now();
        let mut expired = expired(&shares, now);
        if expired.is_empty() {
            expired = beyond_names(&shares, now);
        }
        if !expired.is_empty() {
            return expired.iter().take(MAX_WRITES_PER_ROUND).map(|share| removal(share.id, None)).collect();
        }

        let mut removals = Vec::new();
        while removals.len() < MAX_WRITES_PER_ROUND
            && let Some(index) = find_excess(&shares)
        {
            let share = shares.swap_remove(index);
            removals.push(removal(share.id, Some(share.run.clone())));
        }
        removals
    }
}

impl LastWrite {
    fn is_outdated(&self, local: &LocalRun) -> bool {
        let has_changed = self.revision != Some(local.revision) || self.is_closed != local.is_over;
        has_changed && self.time.elapsed() >= WRITE_INTERVAL
    }
}

/// Returns the changes from the stored state of a share to this one. The head is always among them, and comes last.
fn changes_for(entries: &BTreeMap<Key, Member>, share: &EncodedShare) -> Result<Vec<Change>, Error> {
    let chunks = share.sealed.chunks(MAX_VALUE_BYTES);
    let mut changes: Vec<_> = chunks_of(entries, &share.id).skip(chunks.len()).map(removal_of).collect();

    let numbered = chunks.enumerate().map(|(index, chunk)| (index.to_string(), chunk));
    for (name, value) in numbered.chain([(HEAD.to_owned(), &share.head[..])]) {
        let key = key_of(&share.id, &name)?;
        let stored = entries.get(&key);
        if name == HEAD || stored.is_none_or(|stored| stored.value != value) {
            let expected_revision = stored.map_or(0, |stored| stored.revision);
            changes.push(Change { key, expected_revision, value: Some(value.to_vec()) });
        }
    }
    Ok(changes)
}

fn removal_of(member: &Member) -> Change {
    Change { key: member.key.clone(), expected_revision: member.revision, value: None }
}

fn chunks_of<'a>(entries: &'a BTreeMap<Key, Member>, id: &str) -> impl Iterator<Item = &'a Member> {
    (0..).map_while(move |index: usize| entries.get(&key_of(id, &index.to_string()).ok()?))
}

fn key_of(id: &str, name: &str) -> Result<Key, Error> {
    Ok(Key::new(format!("{FOLDER}/{id}/{name}"))?)
}

fn id_of_head(key: &Key) -> Option<&str> {
    Some(key.as_str().strip_prefix(FOLDER)?.strip_suffix(HEAD)?.trim_matches('/'))
}

#[cfg(test)]
mod tests;
