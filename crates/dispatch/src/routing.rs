//! Routing: chooses a replica for each piece, by the credits that replicas grant, the replica that saw the prompt last,
//! and recent failures.
//!
//! A replica has room for a piece in any of these cases:
//! - The piece fits into its balance of credits.
//! - The balance is at least half a step, or it is positive and the replica has no work of this gateway. The piece may
//!   then overdraw it.
//! - The piece is urgent and overdraws the balance by at most half a step.
//!
//! So each step is at least half full, and a large piece waits for the next step at most, even if small pieces keep
//! using up the credits. A replica never has more than half a step of work beyond its next step, unless that is urgent.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use config::{DurationText, Unusable, ensure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::replica::Announcement;
use crate::{ReplicaId, Time, Version};

/// Rules for choosing replicas and for dropping those that fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Routing {
    /// Maximum number of times a conversation is sent to a replica before it fails; at least 1.
    pub attempts: u32,
    /// A replica is dropped if it has work and sends neither answers nor credits for this long. It must be longer than
    /// the longest step.
    #[serde(with = "DurationText")]
    pub stalled_after: Duration,
    /// Number of failures in a row after which a replica gets no work for a while.
    pub failures: u32,
    /// Length of the first pause. It doubles with each further failure.
    #[serde(with = "DurationText")]
    pub pause: Duration,
    /// Maximum length of a pause.
    #[serde(with = "DurationText")]
    pub longest_pause: Duration,
    /// Number of prompts for which the last replica is remembered: at least this many, at most twice as many.
    pub prompts: usize,
}

/// The properties of a piece by which a replica is chosen.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PieceNeeds {
    pub(crate) tokens: u64,
    /// The hash of its prompt.
    pub(crate) prompt: Option<u64>,
    /// The replica at which it failed.
    pub(crate) avoid: Option<ReplicaId>,
    /// True if it goes ahead of work that was sent and is not computed yet.
    pub(crate) urgent: bool,
}

/// The replicas of one model. Sorted indexes over them keep each event in logarithmic time.
#[derive(Debug)]
pub(crate) struct Fleet {
    routing: Routing,
    served: Option<Version>,
    replicas: HashMap<ReplicaId, RoutedReplica>,
    /// Replicas by tokens per step, which decide if there is room for a piece.
    groups: BTreeMap<u64, Group>,
    /// Times at which a replica stalls or its pause ends.
    alarms: BTreeSet<(Time, ReplicaId)>,
    /// Replicas that may get work, by when demand was last reported to them, counted in reports.
    asked: BTreeSet<(u64, ReplicaId)>,
    asks: u64,
    balance: i128,
    tokens: u64,
    /// Those of `tokens` that are at replicas of the served version.
    served_tokens: u64,
    /// Number of replicas that have left and are remembered because they failed.
    gone: usize,
    prompts: Prompts,
}

/// Replicas with the same number of tokens per step.
#[derive(Debug, Default)]
struct Group {
    replicas: usize,
    /// Replicas that may get work, and those among them that have none.
    open: BTreeSet<RoutingOrder>,
    idle: BTreeSet<RoutingOrder>,
}

/// The sort key of replicas; the greatest is chosen first. It prefers the largest balance, then the fewest tokens sent.
type RoutingOrder = (i64, Reverse<(u64, ReplicaId)>);

/// A replica over all its epochs.
#[derive(Debug, Default)]
struct RoutedReplica {
    life: Option<ReplicaEpoch>,
    failures: u32,
    paused_until: Time,
}

/// A replica in one of its epochs.
#[derive(Debug)]
struct ReplicaEpoch {
    announced: Announcement,
    draining: bool,
    /// True if a pause has not ended.
    paused: bool,
    /// Credits granted and not used. Negative if the last piece took more, or if credits were taken back.
    balance: i64,
    /// Number of pieces that it has, and of their tokens.
    pieces: usize,
    tokens: u64,
    /// Number of tokens ever sent to it.
    given: u64,
    /// Time of its last message that shows progress, or of the first piece sent to it while it was idle.
    progress: Time,
    /// The last time demand was reported to it, counted in reports.
    asked: u64,
}

/// The values of a replica that the indexes are sorted by.
#[derive(Debug, PartialEq, Eq)]
struct IndexEntry {
    step_tokens: u64,
    place: RoutingOrder,
    open: bool,
    idle: bool,
    alarm: Option<Time>,
    asked: u64,
    tokens: u64,
    served_tokens: u64,
}

/// The last replica of each prompt, in two generations. When `young` is full it becomes `old`, and the old one is
/// dropped.
#[derive(Debug)]
struct Prompts {
    young: HashMap<u64, ReplicaId>,
    old: HashMap<u64, ReplicaId>,
    capacity: usize,
}

/// Number of replicas that are told about a waiting piece.
const REPORT_TARGETS: usize = 2;
/// Maximum number of replicas that are remembered after they failed and left.
const REMEMBERED: usize = 1024;

// === impl Routing ===

impl Default for Routing {
    fn default() -> Self {
        Self {
            attempts: 4,
            stalled_after: Duration::from_secs(120),
            failures: 3,
            pause: Duration::from_millis(500),
            longest_pause: Duration::from_secs(30),
            prompts: 100_000,
        }
    }
}

impl Routing {
    /// Checks the routing rules.
    ///
    /// # Errors
    /// Returns [`Unusable`] with the name of an invalid setting.
    pub fn check(&self) -> Result<(), Unusable> {
        ensure(self.attempts > 0, "routing.attempts", "at least 1")?;
        ensure(!self.stalled_after.is_zero(), "routing.stalled_after", "more than 0s")?;
        ensure(self.failures > 0, "routing.failures", "at least 1")
    }
}

// === impl Fleet ===

impl Fleet {
    pub(crate) fn new(routing: Routing) -> Self {
        let prompts = Prompts { young: HashMap::new(), old: HashMap::new(), capacity: routing.prompts };
        let (replicas, groups, alarms, asked) = Default::default();
        let (served, asks, balance, tokens, served_tokens, gone) = (None, 0, 0, 0, 0, 0);
        Self { routing, served, replicas, groups, alarms, asked, asks, balance, tokens, served_tokens, gone, prompts }
    }

    /// Sets the version that is served. Replicas of other versions get no work from now on.
    pub(crate) fn serve(&mut self, version: Option<Version>) {
        if self.served == version {
            return;
        }
        self.served = version;
        self.served_tokens = 0;
        let Self { replicas, groups, asked, routing, served, served_tokens, .. } = self;
        groups.values_mut().for_each(|group| *group = Group::default());
        asked.clear();
        for (id, replica) in replicas.iter() {
            let Some(entry) = replica.entry(routing, served.as_ref()) else { continue };
            groups.entry(entry.step_tokens).or_default().insert(&entry);
            asked.extend(entry.open.then_some((entry.asked, *id)));
            *served_tokens += entry.served_tokens;
        }
    }

    /// Returns the version that is served.
    pub(crate) fn served(&self) -> Option<&Version> {
        self.served.as_ref()
    }

    /// Returns the replicas of a version that may get work, whether or not the version is served.
    pub(crate) fn open_of(&self, version: &Version) -> impl Iterator<Item = ReplicaId> {
        let is_open = |(_, replica): &(&ReplicaId, &RoutedReplica)| replica.is_open(&self.routing, Some(version));
        self.replicas.iter().filter(is_open).map(|(id, _)| *id)
    }

    /// Returns the replica of a version that has the most room for a piece. The one at which it failed comes last.
    pub(crate) fn choose_of(&self, version: &Version, wanted: PieceNeeds) -> Option<ReplicaId> {
        let life = |id: ReplicaId| Some((id, self.replicas.get(&id)?.life.as_ref()?));
        let with_room = self.open_of(version).filter_map(life).filter(|(_, life)| life.has_room(wanted));
        with_room.max_by_key(|(id, life)| (Some(*id) != wanted.avoid, life.order())).map(|(id, _)| id)
    }

    /// Adds a replica, without credits.
    pub(crate) fn join(&mut self, now: Time, announced: Announcement) {
        let id = announced.replica;
        if self.replicas.get(&id).is_some_and(|replica| replica.life.is_none()) {
            self.gone -= 1;
        }
        self.replicas.entry(id).or_default();
        self.change(id, |replica| {
            let paused = replica.paused_until > now;
            let (draining, balance, pieces, tokens, given, progress, asked) = (false, 0, 0, 0, 0, now, 0);
            replica.life =
                Some(ReplicaEpoch { announced, draining, paused, balance, pieces, tokens, given, progress, asked });
        });
    }

    /// Removes a replica.
    pub(crate) fn leave(&mut self, id: ReplicaId) {
        if self.announced(id).is_none() {
            return;
        }
        self.change(id, |replica| replica.life = None);
        match self.replicas.get(&id) {
            Some(replica) if replica.failures > 0 => self.gone += 1,
            _ => drop(self.replicas.remove(&id)),
        }
        if self.gone > REMEMBERED {
            self.replicas.retain(|_, replica| replica.life.is_some());
            self.gone = 0;
        }
    }

    /// Returns the properties that a replica has announced.
    pub(crate) fn announced(&self, id: ReplicaId) -> Option<&Announcement> {
        self.replicas.get(&id)?.life.as_ref().map(|life| &life.announced)
    }

    pub(crate) fn drain(&mut self, id: ReplicaId) {
        self.change_life(id, |life| life.draining = true);
    }

    /// Adds credits, or takes them back if `tokens` is negative. The balance is capped at two steps, whatever the
    /// replica grants.
    pub(crate) fn grant(&mut self, now: Time, id: ReplicaId, tokens: i64) {
        self.change_life(id, |life| {
            let most = signed(life.announced.step_tokens.saturating_mul(2));
            life.balance = life.balance.saturating_add(tokens).min(most);
            // a grant of 0 is a sign of life during a long step
            if tokens >= 0 {
                life.progress = now;
            }
        });
    }

    pub(crate) fn made_progress(&mut self, now: Time, id: ReplicaId) {
        self.change_life(id, |life| life.progress = now);
    }

    /// Returns the unused credits of all replicas.
    pub(crate) fn balance(&self) -> i64 {
        i64::try_from(self.balance).unwrap_or(if self.balance > 0 { i64::MAX } else { i64::MIN })
    }

    /// Returns the tokens sent to replicas and not answered.
    pub(crate) fn tokens(&self) -> u64 {
        self.tokens
    }

    /// Returns those of these tokens that are at replicas of the served version.
    pub(crate) fn served_tokens(&self) -> u64 {
        self.served_tokens
    }

    /// Returns the tokens per step of the replica with the smallest steps.
    pub(crate) fn step_tokens(&self) -> Option<u64> {
        self.groups.first_key_value().map(|(step_tokens, _)| *step_tokens)
    }

    /// Returns the replica with the most room for a piece. One that saw the prompt is preferred if its balance is at
    /// most half a step lower. `avoid` is returned only if no other replica has room.
    pub(crate) fn choose(&self, wanted: PieceNeeds) -> Option<ReplicaId> {
        let PieceNeeds { prompt, avoid, .. } = wanted;
        let with_room = |id| self.with_room(id, wanted).map(|life| (life.order(), id));
        let best = self.groups.values().flat_map(|group| group.best(avoid)).filter_map(with_room).max();
        let Some(((most, _), best)) = best else {
            return avoid.filter(|id| self.with_room(*id, wanted).is_some());
        };
        let near = |life: &ReplicaEpoch| most.saturating_sub(life.balance) <= signed(life.announced.step_tokens / 2);
        let saw = prompt.and_then(|prompt| self.prompts.get(prompt)).filter(|saw| Some(*saw) != avoid);
        let saw = saw.filter(|saw| self.with_room(*saw, wanted).is_some_and(near));
        Some(saw.unwrap_or(best))
    }

    /// Chooses the replicas to tell about a waiting piece: the one that saw its prompt, then those that were told the
    /// longest ago.
    pub(crate) fn ask(&mut self, PieceNeeds { prompt, avoid, .. }: PieceNeeds) -> Vec<ReplicaId> {
        let saw = prompt.and_then(|prompt| self.prompts.get(prompt)).filter(|saw| self.takes(*saw, avoid));
        let others = self.asked.iter().map(|(_, id)| *id).filter(|id| Some(*id) != saw && self.takes(*id, avoid));
        let chosen: Vec<ReplicaId> = saw.into_iter().chain(others).take(REPORT_TARGETS).collect();
        for id in &chosen {
            self.asks += 1;
            let asks = self.asks;
            self.change_life(*id, |life| life.asked = asks);
        }
        chosen
    }

    /// Returns true if a replica may get a piece that failed at `avoid`. `avoid` itself gets it only if no other
    /// replica may get work.
    pub(crate) fn takes(&self, id: ReplicaId, avoid: Option<ReplicaId>) -> bool {
        let open = self.replicas.get(&id).is_some_and(|replica| replica.is_open(&self.routing, self.served.as_ref()));
        open && (avoid != Some(id) || self.asked.len() == 1)
    }

    /// Returns the current epoch of a replica, if it has room for the piece.
    fn with_room(&self, id: ReplicaId, wanted: PieceNeeds) -> Option<&ReplicaEpoch> {
        let replica = self.replicas.get(&id)?;
        let open = replica.is_open(&self.routing, self.served.as_ref());
        replica.life.as_ref().filter(|life| open && life.has_room(wanted))
    }

    pub(crate) fn sent(&mut self, now: Time, id: ReplicaId, wanted: PieceNeeds) {
        let PieceNeeds { tokens, prompt, .. } = wanted;
        self.change_life(id, |life| {
            if life.pieces == 0 {
                life.progress = now;
            }
            life.balance = life.balance.saturating_sub_unsigned(tokens);
            life.given += tokens;
            life.tokens += tokens;
            life.pieces += 1;
        });
        if let Some(prompt) = prompt {
            self.prompts.insert(prompt, id);
        }
    }

    /// Records that a replica no longer has a piece.
    pub(crate) fn closed(&mut self, id: ReplicaId, tokens: u64) {
        self.change_life(id, |life| {
            life.tokens = life.tokens.saturating_sub(tokens);
            life.pieces = life.pieces.saturating_sub(1);
        });
    }

    pub(crate) fn succeeded(&mut self, id: ReplicaId) {
        if self.replicas.get(&id).is_some_and(|replica| replica.failures > 0) {
            self.change(id, |replica| replica.failures = 0);
        }
    }

    pub(crate) fn failed(&mut self, now: Time, id: ReplicaId) {
        let routing = self.routing;
        self.change(id, |replica| {
            replica.failures = replica.failures.saturating_add(1);
            if let Some(again) = replica.failures.checked_sub(routing.failures) {
                let pause = routing.pause.saturating_mul(1 << again.min(16));
                replica.paused_until = now + pause.min(routing.longest_pause);
                replica.life.iter_mut().for_each(|life| life.paused = true);
            }
        });
    }

    /// Ends pauses that are over, and returns the replicas that have stalled.
    pub(crate) fn stalled(&mut self, now: Time) -> Vec<ReplicaId> {
        let due: Vec<_> = self.alarms.range(..=(now, ReplicaId(u64::MAX))).map(|(_, id)| *id).collect();
        let routing = self.routing;
        let mut stalled = Vec::new();
        for id in due {
            self.change(id, |replica| {
                let over = replica.paused_until <= now;
                let Some(life) = &mut replica.life else { return };
                life.paused &= !over;
                stalled.extend(life.stalls_at(&routing).filter(|at| *at <= now).map(|_| id));
            });
        }
        stalled
    }

    /// Moves the time of the last progress by a period in which the gateway did not run.
    pub(crate) fn skip(&mut self, time: Duration) {
        let ids: Vec<_> = self.replicas.keys().copied().collect();
        ids.into_iter().for_each(|id| self.change_life(id, |life| life.progress = life.progress + time));
    }

    /// Returns the time at which the next replica stalls or the next pause ends, if nothing happens before.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        self.alarms.first().map(|(at, _)| *at)
    }

    fn change_life(&mut self, id: ReplicaId, how: impl FnOnce(&mut ReplicaEpoch)) {
        self.change(id, |replica| {
            if let Some(life) = &mut replica.life {
                how(life);
            }
        });
    }

    /// Changes a replica and updates the indexes.
    fn change(&mut self, id: ReplicaId, how: impl FnOnce(&mut RoutedReplica)) {
        let Some(replica) = self.replicas.get_mut(&id) else { return };
        let before = replica.entry(&self.routing, self.served.as_ref());
        how(replica);
        let after = replica.entry(&self.routing, self.served.as_ref());
        if before == after {
            return;
        }
        if let Some(entry) = before {
            self.balance -= i128::from(entry.place.0);
            self.tokens -= entry.tokens;
            self.served_tokens -= entry.served_tokens;
            entry.alarm.map(|at| self.alarms.remove(&(at, id)));
            self.asked.remove(&(entry.asked, id));
            if let Some(group) = self.groups.get_mut(&entry.step_tokens)
                && group.remove(&entry)
            {
                self.groups.remove(&entry.step_tokens);
            }
        }
        if let Some(entry) = after {
            self.balance += i128::from(entry.place.0);
            self.tokens += entry.tokens;
            self.served_tokens += entry.served_tokens;
            self.alarms.extend(entry.alarm.map(|at| (at, id)));
            self.asked.extend(entry.open.then_some((entry.asked, id)));
            self.groups.entry(entry.step_tokens).or_default().insert(&entry);
        }
    }
}

/// Converts tokens to credits.
pub(crate) fn signed(tokens: u64) -> i64 {
    i64::try_from(tokens).unwrap_or(i64::MAX)
}

// === impl Group ===

impl Group {
    fn insert(&mut self, entry: &IndexEntry) {
        self.replicas += 1;
        self.open.extend(entry.open.then_some(entry.place));
        self.idle.extend(entry.idle.then_some(entry.place));
    }

    /// Removes a replica. Returns true if it was the last one.
    fn remove(&mut self, entry: &IndexEntry) -> bool {
        self.open.remove(&entry.place);
        self.idle.remove(&entry.place);
        self.replicas -= 1;
        self.replicas == 0
    }

    /// Returns the first replica of all, and the first idle one, other than `avoid`. If any of them has room for a
    /// piece, one of these two has the most.
    fn best(&self, avoid: Option<ReplicaId>) -> impl Iterator<Item = ReplicaId> {
        let first = move |places: &BTreeSet<RoutingOrder>| {
            places.iter().rev().map(|(_, Reverse((_, id)))| *id).find(|id| Some(*id) != avoid)
        };
        [first(&self.open), first(&self.idle)].into_iter().flatten()
    }
}

// === impl RoutedReplica ===

impl RoutedReplica {
    /// Returns true if the replica may get work. After a pause it gets one piece at a time until one succeeds.
    fn is_open(&self, routing: &Routing, served: Option<&Version>) -> bool {
        let Some(life) = &self.life else { return false };
        let ready = !life.draining && served == Some(&life.announced.version);
        ready && (self.failures < routing.failures || !life.paused && life.pieces == 0)
    }

    fn entry(&self, routing: &Routing, served: Option<&Version>) -> Option<IndexEntry> {
        let life = self.life.as_ref()?;
        let open = self.is_open(routing, served);
        let pause = (life.paused && self.failures >= routing.failures).then_some(self.paused_until);
        Some(IndexEntry {
            step_tokens: life.announced.step_tokens,
            place: life.order(),
            open,
            idle: open && life.pieces == 0,
            alarm: life.stalls_at(routing).into_iter().chain(pause).min(),
            asked: life.asked,
            tokens: life.tokens,
            served_tokens: if served == Some(&life.announced.version) { life.tokens } else { 0 },
        })
    }
}

// === impl ReplicaEpoch ===

impl ReplicaEpoch {
    fn order(&self) -> RoutingOrder {
        (self.balance, Reverse((self.given, self.announced.replica)))
    }

    fn has_room(&self, PieceNeeds { tokens, urgent, .. }: PieceNeeds) -> bool {
        let half = self.announced.step_tokens / 2;
        let enough = self.balance >= signed(tokens.min(half));
        let free = self.balance > 0 && (enough || self.pieces == 0);
        free || urgent && self.balance.saturating_add_unsigned(half) >= signed(tokens)
    }

    fn stalls_at(&self, routing: &Routing) -> Option<Time> {
        (self.pieces > 0).then(|| self.progress + routing.stalled_after)
    }
}

// === impl Prompts ===

impl Prompts {
    fn get(&self, prompt: u64) -> Option<ReplicaId> {
        self.young.get(&prompt).or_else(|| self.old.get(&prompt)).copied()
    }

    fn insert(&mut self, prompt: u64, replica: ReplicaId) {
        if self.young.len() >= self.capacity {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(prompt, replica);
    }
}

#[cfg(test)]
mod tests;
