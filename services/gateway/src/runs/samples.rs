//! Samples of each run's groups, with their text. They stay in memory, and only the status page's routes read them.
//!
//! Each group draws a random id, and a run keeps those with the lowest ids (bottom-k sampling). So the samples cover
//! the whole run evenly, and ever fewer groups are written at all. Groups with an unscored response have a reservoir
//! of their own, because an even sample would miss them.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::axum::body::Bytes;
use runtime::config::{BytesText, Unusable, ensure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::statistics::MAX_RUN_PAUSE;
use crate::runs::id::RunId;

/// Settings of the prompts and responses that the status page shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SampleOptions {
    /// Keep samples of prompts and responses in memory. With API keys, only the keys of their tenant can read them.
    /// Without keys, everyone who can reach the gateway can.
    pub keep: bool,
    /// Memory for the samples of all runs. A group that needs more than an eighth of it is not kept.
    #[serde(with = "BytesText")]
    pub memory: usize,
}

/// The samples of all runs.
pub(crate) struct SampleStore {
    max_bytes: usize,
    random: RandomState,
    runs: Mutex<HashMap<RunId, RunSamples>>,
}

/// The facts that decide whether a group is kept.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GroupOffer {
    /// A hash of the prompt, if the call has only one response to it. Such responses of several calls form one group.
    pub(crate) join_key: Option<u64>,
    pub(crate) has_unscored: bool,
    /// The approximate size of its texts.
    pub(crate) bytes: usize,
    /// The time of its scores, in seconds since 1970.
    pub(crate) time: f64,
}

/// The amount of a run's samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct SampleCounts {
    /// Number of times that rows were added. It tells a reader that its copy is out of date.
    pub(crate) revision: u64,
    pub(crate) bytes: usize,
    /// Number of groups that were drawn, but were too large.
    pub(crate) too_large: u64,
}

struct RunSamples {
    scored: Reservoir,
    unscored: Reservoir,
    started_at: Instant,
    updated_at: Instant,
    offers: u64,
    revision: u64,
    too_large: u64,
}

/// All groups with an id below a limit.
#[derive(Default)]
struct Reservoir {
    groups: BTreeMap<u64, KeptGroup>,
    /// The lowest id that was evicted.
    id_limit: Option<u64>,
    bytes: usize,
}

struct KeptGroup {
    /// The JSON Lines of each call.
    parts: Vec<Bytes>,
    bytes: usize,
    started_at: Instant,
    /// The time of its first scores, in seconds since 1970.
    time: f64,
}

/// Maximum number of groups in a reservoir: eight for each point of a curve.
const MAX_GROUPS: usize = 1024;
/// Number of groups of the largest size that fit into the memory.
const MIN_GROUPS: usize = 8;
const MIN_MEMORY: usize = 64 << 10;
/// Memory of a part besides its text.
const PART_OVERHEAD_BYTES: usize = 256;

/// Time within which single responses to one prompt form a group, and their maximum number.
const JOIN_PERIOD: Duration = Duration::from_secs(60);
const MAX_JOINED_PARTS: usize = 64;

// === impl SampleOptions ===

impl Default for SampleOptions {
    fn default() -> Self {
        Self { keep: false, memory: 32 << 20 }
    }
}

impl SampleOptions {
    /// Checks the settings.
    ///
    /// # Errors
    /// [`Unusable`], with the name of the setting.
    pub fn check(&self) -> Result<(), Unusable> {
        ensure(self.memory >= MIN_MEMORY, "samples.memory", "at least 64KiB")
    }
}

// === impl SampleStore ===

impl SampleStore {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, random: RandomState::new(), runs: Mutex::default() }
    }

    /// Keeps a group if it is drawn. Only then does it call `write` with the group's id, for its JSON Lines.
    pub(crate) fn offer(&self, run: &RunId, offer: GroupOffer, write: impl FnOnce(u64) -> String) {
        let Some(id) = self.draw(run, offer) else { return };
        // other calls do not wait while the text is written
        let part = Bytes::from(write(id).into_bytes().into_boxed_slice());

        let mut runs = self.runs.lock();
        let Some(samples) = runs.get_mut(run) else { return };
        if part.len() > self.max_group_bytes() {
            samples.too_large += 1;
            return;
        }
        samples.revision += 1;
        samples.reservoir(offer).insert(id, part, offer.time);

        while runs.values().map(RunSamples::bytes).sum::<usize>() > self.max_bytes {
            let Some(samples) = find_displaced(&mut runs) else { return };
            samples.evict();
        }
    }

    /// Returns the id of a group, if the run keeps it.
    fn draw(&self, run: &RunId, offer: GroupOffer) -> Option<u64> {
        let now = Instant::now();
        let mut runs = self.runs.lock();
        if !runs.contains_key(run) {
            runs.retain(|_, samples| samples.bytes() > 0 || !samples.has_ended(now));
        }
        let samples = match runs.get_mut(run) {
            Some(samples) if !samples.has_ended(now) => samples,
            _ => runs.entry(run.clone()).insert_entry(RunSamples::new(now)).into_mut(),
        };
        samples.updated_at = now;
        samples.offers += 1;

        let id = self.joined_id(samples, offer, now);
        let id = id.unwrap_or_else(|| self.random.hash_one((samples.started_at, samples.offers)));
        if !samples.reservoir(offer).admits(id) {
            return None;
        }
        if offer.bytes > self.max_group_bytes() {
            samples.too_large += 1;
            return None;
        }
        Some(id)
    }

    /// Returns the id that a single response shares with the others to its prompt, so that all are kept or none.
    /// Returns None if it is no single response, or if that group is full.
    fn joined_id(&self, samples: &mut RunSamples, offer: GroupOffer, now: Instant) -> Option<u64> {
        let key = (offer.join_key?, samples.started_at);
        let period = (now - samples.started_at).as_secs() / JOIN_PERIOD.as_secs();
        let groups = &samples.reservoir(offer).groups;

        let earlier_id = self.random.hash_one((key, period.wrapping_sub(1)));
        let id = match groups.get(&earlier_id) {
            Some(group) if now - group.started_at < JOIN_PERIOD => earlier_id,
            _ => self.random.hash_one((key, period)),
        };
        match groups.get(&id) {
            Some(group) if group.parts.len() >= MAX_JOINED_PARTS => None,
            Some(group) if group.bytes + offer.bytes > self.max_group_bytes() => None,
            _ => Some(id),
        }
    }

    /// Returns the ids of a run's groups: those before a time with the newest first, then the others with the oldest first.
    pub(crate) fn ids(&self, run: &RunId, back_from: f64) -> Vec<u64> {
        let runs = self.runs.lock();
        let Some(samples) = runs.get(run) else { return Vec::new() };

        // a joined group can have parts in both reservoirs
        let unscored = samples.unscored.groups.iter().filter(|(id, _)| !samples.scored.groups.contains_key(id));
        let mut groups: Vec<_> = samples.scored.groups.iter().chain(unscored).collect();
        groups.sort_by(|(_, a), (_, b)| a.time.total_cmp(&b.time).then(a.started_at.cmp(&b.started_at)));
        let earlier = groups.partition_point(|(_, group)| group.time < back_from);
        groups[..earlier].reverse();
        groups.into_iter().map(|(id, _)| *id).collect()
    }

    /// Returns the JSON Lines of a group; none if it was evicted.
    pub(crate) fn lines(&self, run: &RunId, id: u64) -> Vec<Bytes> {
        let runs = self.runs.lock();
        let Some(samples) = runs.get(run) else { return Vec::new() };
        let groups = [samples.scored.groups.get(&id), samples.unscored.groups.get(&id)];
        groups.into_iter().flatten().flat_map(|group| group.parts.clone()).collect()
    }

    pub(crate) fn counts(&self, run: &RunId) -> SampleCounts {
        let runs = self.runs.lock();
        let Some(samples) = runs.get(run) else { return SampleCounts::default() };
        SampleCounts { revision: samples.revision, bytes: samples.bytes(), too_large: samples.too_large }
    }

    /// Removes the samples of some runs.
    pub(super) fn forget(&self, is_selected: impl Fn(&RunId) -> bool) {
        self.runs.lock().retain(|run, _| !is_selected(run));
    }

    fn max_group_bytes(&self) -> usize {
        self.max_bytes / MIN_GROUPS
    }
}

/// Returns the run that gives up a group: one that has ended, or else the largest. All runs of a tenant with one reward
/// count together first, so that more names win no more memory.
fn find_displaced(runs: &mut HashMap<RunId, RunSamples>) -> Option<&mut RunSamples> {
    let mut totals = HashMap::<_, usize>::new();
    for (run, samples) in &*runs {
        *totals.entry((&run.tenant, &run.model)).or_default() += samples.bytes();
    }

    let now = Instant::now();
    let filled = runs.iter().filter(|(_, samples)| samples.bytes() > 0);
    let (largest, _) = filled
        .max_by_key(|(run, samples)| (samples.has_ended(now), totals[&(&run.tenant, &run.model)], samples.bytes()))?;
    let largest = largest.clone();
    runs.get_mut(&largest)
}

// === impl RunSamples ===

impl RunSamples {
    fn new(now: Instant) -> Self {
        Self {
            scored: Reservoir::default(),
            unscored: Reservoir::default(),
            started_at: now,
            updated_at: now,
            offers: 0,
            revision: 0,
            too_large: 0,
        }
    }

    fn reservoir(&mut self, offer: GroupOffer) -> &mut Reservoir {
        if offer.has_unscored { &mut self.unscored } else { &mut self.scored }
    }

    fn has_ended(&self, now: Instant) -> bool {
        now - self.updated_at >= MAX_RUN_PAUSE
    }

    fn bytes(&self) -> usize {
        self.scored.bytes + self.unscored.bytes
    }

    fn evict(&mut self) {
        if self.unscored.bytes > self.scored.bytes { self.unscored.evict() } else { self.scored.evict() }
    }
}

// === impl Reservoir ===

impl Reservoir {
    fn admits(&self, id: u64) -> bool {
        self.id_limit.is_none_or(|limit| id < limit)
    }

    fn insert(&mut self, id: u64, part: Bytes, time: f64) {
        // the limit may have fallen since the draw
        if !self.admits(id) {
            return;
        }

        let bytes = part.len() + PART_OVERHEAD_BYTES;
        let empty = KeptGroup { parts: Vec::new(), bytes: 0, started_at: Instant::now(), time };
        let group = self.groups.entry(id).or_insert(empty);
        group.parts.push(part);
        group.bytes += bytes;
        self.bytes += bytes;

        if self.groups.len() > MAX_GROUPS {
            self.evict();
        }
    }

    fn evict(&mut self) {
        if let Some((id, group)) = self.groups.pop_last() {
            self.id_limit = Some(id);
            self.bytes -= group.bytes;
        }
    }
}

#[cfg(test)]
mod tests;
