//! Routing: chooses a replica for each piece, by the credits that replicas grant, the replica that holds its prefix,
//! their speeds and recent failures.
//!
//! A replica has room for a piece in any of these cases:
//! - The piece fits into its balance of credits.
//! - The balance is at least half a step, or it is positive and the replica has no work of this gateway. The piece may
//!   then overdraw it.
//! - The piece is urgent and overdraws the balance by at most half a step.
//!
//! So each step is at least half full, and a large piece waits for the next step at most, even if small pieces keep
//! using up the credits. A replica never has more than half a step of work beyond its next step, unless that is urgent.
//!
//! When the queue runs short, a replica that would finish after the others leaves its credits unused. The replica that
//! will be idle first never does, so a piece is never kept from all of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use config::{DurationText, Unusable, ensure};
use protocol::{PAGE_TOKENS, PrefixChanges, empty_prefix_key, page_digests};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::holders::{HeldPrefix, Holder, PrefixHolders};
use crate::load::{PieceWork, ReplicaLoad, WorkClock};
use crate::preferences::Preference;
use crate::replica::Announcement;
use crate::speeds::ReviewedReplica;
use crate::{ReplicaId, ScoringRequest, Time, Version};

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
    /// Work moves to other replicas if its replica finishes no step for this long, and for as long as three full steps
    /// of the others take. A step that is late by less than a tenth of this never counts as slow.
    #[serde(with = "DurationText")]
    pub overdue_after: Duration,
    /// Number of failures in a row after which a replica gets no work for a while.
    pub failures: u32,
    /// Length of the first pause. It doubles with each further failure.
    #[serde(with = "DurationText")]
    pub pause: Duration,
    /// Maximum length of a pause. Work that has lost several replicas also waits this long before its last attempt.
    #[serde(with = "DurationText")]
    pub longest_pause: Duration,
    /// Number of prompts and cached prefixes whose replica is remembered: at least this many, at most twice as many.
    pub prompts: usize,
}

/// The properties of a piece by which a replica is chosen.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PieceNeeds {
    pub(crate) work: PieceWork,
    /// Number of tokens of its longest conversation.
    pub(crate) max_conversation_tokens: u64,
    /// The replica at which it failed.
    pub(crate) avoid: Option<ReplicaId>,
    /// True if it goes ahead of work that was sent and is not computed yet.
    pub(crate) urgent: bool,
    /// Tokens that its tenant has in the queue. They matter only while a replica rests.
    pub(crate) backlog_tokens: u64,
    /// Tokens of all other waiting pieces; None if the loads of replicas do not matter for it.
    pub(crate) tokens_behind: Option<u64>,
}

/// The suitability of a replica for a piece, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Suitability {
    Unable,
    /// The piece has failed there.
    Avoided,
    /// Other replicas would finish the tenant's whole queue earlier.
    TooSlow,
    /// Other replicas would be idle before it has finished the piece.
    TooBusy,
    Suitable,
}

/// The first conversation of a piece, by which a cached prefix is found.
#[derive(Debug)]
pub(crate) struct PrefixQuery<'a> {
    pub(crate) tenant: &'a str,
    pub(crate) adapter: &'a str,
    /// None for the served version.
    pub(crate) version: Option<&'a Version>,
    /// The token ids before the first one that is read.
    pub(crate) reusable_ids: Vec<u32>,
    /// All tokens of the piece.
    pub(crate) tokens: u64,
}

/// The replicas of one model. Sorted indexes over them keep each event in logarithmic time.
#[derive(Debug)]
pub(crate) struct Fleet {
    routing: Routing,
    served: Option<Version>,
    replicas: HashMap<ReplicaId, RoutedReplica>,

    /// Replicas by tokens per step, which decide if there is room for a piece.
    groups: BTreeMap<u64, StepGroup>,
    /// Times at which a replica stalls or its pause ends.
    alarms: BTreeSet<(Time, ReplicaId)>,
    /// Replicas that may get work, sorted by the number of the last report of demand to them.
    by_last_report: BTreeSet<(u64, ReplicaId)>,
    report_count: u64,
    /// Replicas that may get work and do not rest, sorted by the end of their load.
    by_load_end: BTreeSet<(u64, ReplicaId)>,
    pub(crate) clock: WorkClock,

    /// Unused credits of all replicas.
    balance: i128,
    /// Tokens that were sent and are not answered.
    sent_tokens: u64,
    /// Those of `sent_tokens` that are at replicas of the served version.
    served_tokens: u64,

    /// Number of replicas that have left and are remembered because they failed.
    departed: usize,
    holders: PrefixHolders,
    /// True if tenants share the pages of the replica that announced prefixes last; None if none has.
    shares_pages: Option<bool>,
}

/// Replicas with the same number of tokens per step.
#[derive(Debug, Default)]
struct StepGroup {
    replicas: usize,
    /// Replicas that may get work and do not rest.
    open: BTreeSet<RoutingOrder>,
    /// Those of them that have no work of this gateway.
    idle: BTreeSet<RoutingOrder>,
}

/// The sort key of replicas; the greatest is chosen first. It prefers the largest balance, then the fewest tokens sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RoutingOrder {
    balance: i64,
    total_sent_tokens: Reverse<u64>,
    replica: Reverse<ReplicaId>,
}

/// A replica over all its epochs.
#[derive(Debug, Default)]
struct RoutedReplica {
    /// None if it has left, and is only remembered because it failed.
    epoch: Option<ReplicaEpoch>,
    /// Number of failures in a row.
    failures: u32,
    paused_until: Time,
}

/// A replica in one of its epochs.
#[derive(Debug)]
struct ReplicaEpoch {
    announcement: Announcement,
    is_draining: bool,
    /// True if a pause has not ended.
    is_paused: bool,
    /// The factor by which it is slower than others, while it rests for that reason.
    resting_slowdown: Option<u32>,
    /// Credits granted and not used. Negative if the last piece took more, or if credits were taken back.
    balance: i64,
    /// Number of pieces that it has, and of their tokens.
    pieces: usize,
    tokens: u64,
    load: ReplicaLoad,
    /// Number of tokens ever sent to it.
    total_sent_tokens: u64,
    /// Time of its last message that shows progress, or of the first piece sent to it while it was idle.
    last_progress_at: Time,
    /// Number of the last report of demand to it.
    last_report: u64,
    /// The speed that it announced last; 0 if unknown.
    tokens_per_second: u64,
}

/// The values of a replica that the indexes are sorted by.
#[derive(Debug, PartialEq, Eq)]
struct IndexEntry {
    step_tokens: u64,
    order: RoutingOrder,
    is_open: bool,
    is_idle: bool,
    is_resting: bool,
    alarm: Option<Time>,
    load_end: Option<u64>,
    last_report: u64,
    tokens: u64,
    served_tokens: u64,
}

/// Number of steps until a busy replica answers a new piece: two are planned, and credits fill a third.
const STEPS_UNTIL_ANSWER: u64 = 3;
/// Loads count as equal if they differ by at most a step divided by this.
const EQUAL_LOAD_DIVISOR: u64 = 32;
/// Maximum number of replicas that are remembered after they failed and left.
const MAX_DEPARTED_REPLICAS: usize = 1024;

// === impl Routing ===

impl Default for Routing {
    fn default() -> Self {
        Self {
            attempts: 4,
            stalled_after: Duration::from_secs(120),
            overdue_after: Duration::from_millis(250),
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

// === impl PieceNeeds ===

impl PieceNeeds {
    /// Returns the credits that the piece takes.
    pub(crate) fn tokens(self) -> u64 {
        self.work.size.tokens
    }
}

// === impl Fleet ===

impl Fleet {
    pub(crate) fn new(routing: Routing) -> Self {
        Self {
            routing,
            served: None,
            replicas: HashMap::new(),
            groups: BTreeMap::new(),
            alarms: BTreeSet::new(),
            by_last_report: BTreeSet::new(),
            report_count: 0,
            by_load_end: BTreeSet::new(),
            clock: WorkClock::default(),
            balance: 0,
            sent_tokens: 0,
            served_tokens: 0,
            departed: 0,
            holders: PrefixHolders::new(routing.prompts),
            shares_pages: None,
        }
    }

    /// Sets the version that is served. Replicas of other versions get no work from now on.
    pub(crate) fn serve(&mut self, version: Option<Version>) {
        if self.served == version {
            return;
        }
        self.served = version;

        // The version decides which replicas are open, so the indexes that depend on it are built again.
        self.served_tokens = 0;
        self.by_last_report.clear();
        self.by_load_end.clear();
        for group in self.groups.values_mut() {
            *group = StepGroup::default();
        }

        for (id, replica) in &self.replicas {
            let Some(entry) = replica.index_entry(&self.routing, self.served.as_ref()) else { continue };
            self.groups.entry(entry.step_tokens).or_default().insert(&entry);
            self.by_last_report.extend(entry.is_open.then_some((entry.last_report, *id)));
            self.by_load_end.extend(entry.load_end.map(|end| (end, *id)));
            self.served_tokens += entry.served_tokens;
        }
    }

    /// Returns the version that is served.
    pub(crate) fn served(&self) -> Option<&Version> {
        self.served.as_ref()
    }

    /// Returns the replicas of a version that may get work, whether or not the version is served.
    pub(crate) fn open_with_version(&self, version: &Version) -> impl Iterator<Item = ReplicaId> {
        self.replicas
            .iter()
            .filter(move |(_, replica)| replica.is_open(&self.routing, Some(version)))
            .map(|(id, _)| *id)
    }

    /// Returns true if a replica has a version, may get work, and holds the conversations of a piece.
    pub(crate) fn may_take_with_version(&self, id: ReplicaId, version: &Version, needs: PieceNeeds) -> bool {
        let epoch = self.replicas.get(&id).and_then(|replica| replica.open_epoch(&self.routing, Some(version)));
        epoch.is_some_and(|epoch| epoch.announcement.holds(needs.max_conversation_tokens))
    }

    /// Returns the replica of a version that has the most room for a piece. The one at which it failed comes last.
    pub(crate) fn choose_with_version(&self, version: &Version, needs: PieceNeeds) -> Option<ReplicaId> {
        self.open_with_version(version)
            .filter_map(|id| self.replicas.get(&id)?.epoch.as_ref())
            .filter(|epoch| epoch.has_room(needs))
            .max_by_key(|epoch| (Some(epoch.announcement.replica) != needs.avoid, epoch.order()))
            .map(|epoch| epoch.announcement.replica)
    }

    /// Adds a replica, without credits.
    pub(crate) fn join(&mut self, now: Time, announcement: Announcement) {
        let id = announcement.replica;
        if self.replicas.get(&id).is_some_and(|replica| replica.epoch.is_none()) {
            self.departed -= 1;
        }

        self.replicas.entry(id).or_default();
        self.update(id, |replica| {
            replica.epoch = Some(ReplicaEpoch {
                load: ReplicaLoad::new(announcement.cost),
                announcement,
                is_draining: false,
                is_paused: replica.paused_until > now,
                resting_slowdown: None,
                balance: 0,
                pieces: 0,
                tokens: 0,
                total_sent_tokens: 0,
                last_progress_at: now,
                last_report: 0,
                tokens_per_second: 0,
            });
        });
    }

    /// Removes a replica. One that has failed is remembered, so that its pause also holds for its next epoch.
    pub(crate) fn leave(&mut self, id: ReplicaId) {
        if self.announcement(id).is_none() {
            return;
        }

        self.update(id, |replica| replica.epoch = None);
        match self.replicas.get(&id) {
            Some(replica) if replica.failures > 0 => self.departed += 1,
            _ => drop(self.replicas.remove(&id)),
        }

        if self.departed > MAX_DEPARTED_REPLICAS {
            self.replicas.retain(|_, replica| replica.epoch.is_some());
            self.departed = 0;
        }
    }

    /// Returns the properties that a replica has announced.
    pub(crate) fn announcement(&self, id: ReplicaId) -> Option<&Announcement> {
        self.replicas.get(&id)?.epoch.as_ref().map(|epoch| &epoch.announcement)
    }

    /// Gives a replica no more work in this epoch.
    pub(crate) fn drain(&mut self, id: ReplicaId) {
        self.update_epoch(id, |epoch| epoch.is_draining = true);
    }

    /// Adds credits, or takes them back if `tokens` is negative. The balance is capped at two steps and a long
    /// conversation, whatever the replica grants.
    pub(crate) fn grant(&mut self, now: Time, id: ReplicaId, tokens: i64) {
        self.update_epoch(id, |epoch| {
            let Announcement { step_tokens, max_tokens, .. } = epoch.announcement;
            let long_tokens = if max_tokens > step_tokens { max_tokens } else { 0 };
            let max_balance = to_credits(step_tokens.saturating_mul(2).saturating_add(long_tokens));
            epoch.balance = epoch.balance.saturating_add(tokens).min(max_balance);
            // A grant of 0 is a sign of life during a long step.
            if tokens >= 0 {
                epoch.last_progress_at = now;
            }
        });
    }

    pub(crate) fn record_progress(&mut self, now: Time, id: ReplicaId) {
        self.update_epoch(id, |epoch| epoch.last_progress_at = now);
    }

    /// Returns the unused credits of all replicas.
    pub(crate) fn balance(&self) -> i64 {
        i64::try_from(self.balance).unwrap_or(if self.balance > 0 { i64::MAX } else { i64::MIN })
    }

    /// Returns the tokens sent to replicas and not answered.
    pub(crate) fn sent_tokens(&self) -> u64 {
        self.sent_tokens
    }

    /// Returns those of these tokens that are at replicas of the served version.
    pub(crate) fn served_tokens(&self) -> u64 {
        self.served_tokens
    }

    /// Returns the tokens per step of the replica with the smallest steps.
    pub(crate) fn step_tokens(&self) -> Option<u64> {
        self.groups.first_key_value().map(|(step_tokens, _)| *step_tokens)
    }

    /// Returns the tokens that the replicas which may get work compute in one step each.
    pub(crate) fn total_step_tokens(&self) -> u64 {
        self.groups
            .iter()
            .map(|(step_tokens, group)| step_tokens.saturating_mul(group.open.len() as u64))
            .fold(0, u64::saturating_add)
    }

    /// Returns the replica with the most room for a piece. One that saw the prompt is preferred if its balance is at
    /// most half a step lower. `avoid` is returned only if no other replica has room.
    pub(crate) fn choose(&self, needs: PieceNeeds) -> Option<ReplicaId> {
        let candidates = self.groups.values().flat_map(|group| group.candidates(needs.avoid));
        let Some(best) = candidates.filter_map(|id| self.epoch_with_room(id, needs)).map(ReplicaEpoch::order).max()
        else {
            return needs.avoid.filter(|id| self.epoch_with_room(*id, needs).is_some());
        };

        if let Some(id) = self.last_replica_of_prompt(needs)
            && Some(id) != needs.avoid
            && let Some(epoch) = self.epoch_with_room(id, needs)
            && best.balance.saturating_sub(epoch.balance) <= to_credits(epoch.announcement.step_tokens / 2)
        {
            return Some(id);
        }
        Some(best.replica.0)
    }

    /// Chooses the replicas to tell about a waiting piece: the one that saw its prompt, then those that were told the
    /// longest ago.
    pub(crate) fn choose_report_targets(&mut self, needs: PieceNeeds, count: usize) -> Vec<ReplicaId> {
        let with_prompt = self.last_replica_of_prompt(needs).filter(|id| self.may_take(*id, needs));
        let others = self
            .by_last_report
            .iter()
            .map(|(_, id)| *id)
            .filter(|id| Some(*id) != with_prompt && self.may_take(*id, needs));
        let targets: Vec<ReplicaId> = with_prompt.into_iter().chain(others).take(count).collect();

        for id in &targets {
            self.report_count += 1;
            let report = self.report_count;
            self.update_epoch(*id, |epoch| epoch.last_report = report);
        }
        targets
    }

    fn last_replica_of_prompt(&self, needs: PieceNeeds) -> Option<ReplicaId> {
        self.holders.replica(needs.work.prompt?.hash)
    }

    /// Returns true if a replica may get a piece: it is able to compute it, and no other one is more suitable.
    pub(crate) fn may_take(&self, id: ReplicaId, needs: PieceNeeds) -> bool {
        match self.suitability(id, needs) {
            Suitability::Unable => false,
            Suitability::Suitable => true,
            suitability => !self.has_better_than(suitability, needs),
        }
    }

    fn has_better_than(&self, suitability: Suitability, needs: PieceNeeds) -> bool {
        // The replica with the least load usually ends the search.
        self.by_load_end
            .first()
            .into_iter()
            .chain(&self.by_last_report)
            .any(|(_, id)| self.suitability(*id, needs) > suitability)
    }

    fn suitability(&self, id: ReplicaId, needs: PieceNeeds) -> Suitability {
        let Some(epoch) = self.open_epoch(id) else { return Suitability::Unable };
        if !epoch.announcement.holds(needs.max_conversation_tokens) {
            Suitability::Unable
        } else if needs.avoid == Some(id) {
            Suitability::Avoided
        } else if self.outlasts_backlog(epoch, STEPS_UNTIL_ANSWER, needs) {
            Suitability::TooSlow
        } else if self.is_too_busy(epoch, needs) {
            Suitability::TooBusy
        } else {
            Suitability::Suitable
        }
    }

    /// Returns true if another replica has less load, and the rest of the queue cannot keep all others busy until this
    /// one has finished the piece.
    fn is_too_busy(&self, epoch: &ReplicaEpoch, needs: PieceNeeds) -> bool {
        let Some(tokens_behind) = needs.tokens_behind else { return false };
        let Some(&(first_end, _)) = self.by_load_end.first() else { return false };

        let excess = epoch.load.ends_at().saturating_sub(first_end.max(self.clock.now()));
        if excess <= epoch.announcement.step_tokens / EQUAL_LOAD_DIVISOR {
            return false;
        }
        // Elsewhere, the piece would cost at least twice as much.
        let added = epoch.load.added_cost(needs.work);
        if epoch.load.saved_cost(needs.work) >= added {
            return false;
        }

        let others = self.by_load_end.len() as u64 - 1;
        (excess + added).saturating_mul(others) > tokens_behind
    }

    /// Returns the number of replicas that may get work and do not rest.
    pub(crate) fn active_replicas(&self) -> usize {
        self.by_load_end.len()
    }

    /// Returns true if a replica may get work, and has none of this gateway.
    pub(crate) fn is_idle(&self, id: ReplicaId) -> bool {
        self.open_epoch(id).is_some_and(|epoch| epoch.pieces == 0)
    }

    /// Returns the current epoch of a replica, if it may get work.
    fn open_epoch(&self, id: ReplicaId) -> Option<&ReplicaEpoch> {
        self.replicas.get(&id)?.open_epoch(&self.routing, self.served.as_ref())
    }

    /// Returns the current epoch of a replica, if it has room for the piece and does not rest.
    fn epoch_with_room(&self, id: ReplicaId, needs: PieceNeeds) -> Option<&ReplicaEpoch> {
        self.open_epoch(id).filter(|epoch| epoch.resting_slowdown.is_none() && epoch.has_room(needs))
    }

    /// Records that a replica gets a piece, which uses its credits.
    pub(crate) fn record_sent(&mut self, now: Time, id: ReplicaId, needs: PieceNeeds) {
        let tokens = needs.tokens();
        let clock = self.clock.now();
        self.update_epoch(id, |epoch| {
            if epoch.pieces == 0 {
                epoch.last_progress_at = now;
            }
            epoch.balance = epoch.balance.saturating_sub_unsigned(tokens);
            epoch.total_sent_tokens += tokens;
            epoch.tokens += tokens;
            epoch.pieces += 1;
            epoch.load.add(clock, needs.work);
        });

        if let Some((prompt, announcement)) = needs.work.prompt.zip(self.announcement(id)) {
            self.holders.insert(prompt.hash, Holder { replica: id, epoch: announcement.epoch });
        }
    }

    /// Records that a replica no longer has a piece.
    pub(crate) fn record_returned(&mut self, id: ReplicaId, work: PieceWork) {
        let clock = self.clock.now();
        self.update_epoch(id, |epoch| {
            epoch.tokens = epoch.tokens.saturating_sub(work.size.tokens);
            epoch.load.remove(clock, work);
            epoch.pieces = epoch.pieces.saturating_sub(1);
        });
    }

    pub(crate) fn record_success(&mut self, id: ReplicaId) {
        if self.replicas.get(&id).is_some_and(|replica| replica.failures > 0) {
            self.update(id, |replica| replica.failures = 0);
        }
    }

    /// Counts a failure. After too many in a row, the replica is paused, twice as long for each further one.
    pub(crate) fn record_failure(&mut self, now: Time, id: ReplicaId) {
        let routing = self.routing;
        self.update(id, |replica| {
            replica.failures = replica.failures.saturating_add(1);
            let Some(doublings) = replica.failures.checked_sub(routing.failures) else { return };

            let pause = routing.pause.saturating_mul(1 << doublings.min(16));
            replica.paused_until = now + pause.min(routing.longest_pause);
            if let Some(epoch) = &mut replica.epoch {
                epoch.is_paused = true;
            }
        });
    }

    /// Ends pauses that are over, and returns the replicas that have stalled.
    pub(crate) fn check_alarms(&mut self, now: Time) -> Vec<ReplicaId> {
        let due: Vec<_> = self.alarms.range(..=(now, ReplicaId(u64::MAX))).map(|(_, id)| *id).collect();
        let routing = self.routing;
        let mut stalled = Vec::new();
        for id in due {
            self.update(id, |replica| {
                let Some(epoch) = &mut replica.epoch else { return };
                if replica.paused_until <= now {
                    epoch.is_paused = false;
                }
                if epoch.stalls_at(&routing).is_some_and(|stalls_at| stalls_at <= now) {
                    stalled.push(id);
                }
            });
        }
        stalled
    }

    /// Moves the time of the last progress by a period in which the gateway did not run.
    pub(crate) fn skip(&mut self, pause: Duration) {
        let ids: Vec<_> = self.replicas.keys().copied().collect();
        for id in ids {
            self.update_epoch(id, |epoch| epoch.last_progress_at = epoch.last_progress_at + pause);
        }
    }

    /// Returns the time at which the next replica stalls or the next pause ends, if nothing happens before.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        self.alarms.first().map(|(at, _)| *at)
    }

    fn update_epoch(&mut self, id: ReplicaId, update: impl FnOnce(&mut ReplicaEpoch)) {
        self.update(id, |replica| {
            if let Some(epoch) = &mut replica.epoch {
                update(epoch);
            }
        });
    }

    /// Changes a replica and updates the indexes.
    fn update(&mut self, id: ReplicaId, update: impl FnOnce(&mut RoutedReplica)) {
        let Some(replica) = self.replicas.get_mut(&id) else { return };

        let old_entry = replica.index_entry(&self.routing, self.served.as_ref());
        update(replica);
        let new_entry = replica.index_entry(&self.routing, self.served.as_ref());
        if old_entry == new_entry {
            return;
        }

        if let Some(entry) = old_entry {
            self.remove_from_indexes(id, &entry);
        }
        if let Some(entry) = new_entry {
            self.add_to_indexes(id, &entry);
        }
    }

    fn add_to_indexes(&mut self, id: ReplicaId, entry: &IndexEntry) {
        self.balance += i128::from(entry.order.balance);
        self.sent_tokens += entry.tokens;
        self.served_tokens += entry.served_tokens;

        if let Some(alarm) = entry.alarm {
            self.alarms.insert((alarm, id));
        }
        if let Some(end) = entry.load_end {
            self.by_load_end.insert((end, id));
        }
        if entry.is_open {
            self.by_last_report.insert((entry.last_report, id));
        }
        self.groups.entry(entry.step_tokens).or_default().insert(entry);
    }

    fn remove_from_indexes(&mut self, id: ReplicaId, entry: &IndexEntry) {
        self.balance -= i128::from(entry.order.balance);
        self.sent_tokens -= entry.tokens;
        self.served_tokens -= entry.served_tokens;

        if let Some(alarm) = entry.alarm {
            self.alarms.remove(&(alarm, id));
        }
        if let Some(end) = entry.load_end {
            self.by_load_end.remove(&(end, id));
        }
        self.by_last_report.remove(&(entry.last_report, id));
        if let Some(group) = self.groups.get_mut(&entry.step_tokens) {
            group.remove(entry);
            if group.replicas == 0 {
                self.groups.remove(&entry.step_tokens);
            }
        }
    }
}

// === slow replicas ===

impl Fleet {
    /// Returns true if several replicas may get work.
    pub(crate) fn has_choice(&self) -> bool {
        self.by_last_report.len() > 1
    }

    /// Returns the replicas that may get work, including those that rest.
    pub(crate) fn open_replicas(&self) -> Vec<ReviewedReplica> {
        let describe = |epoch: &ReplicaEpoch| {
            let Announcement { replica, step_tokens, cost, .. } = epoch.announcement;
            ReviewedReplica {
                id: replica,
                sent_tokens: epoch.tokens,
                full_step_cost: cost.cost(0..step_tokens as usize),
            }
        };
        self.by_last_report.iter().filter_map(|(_, id)| self.open_epoch(*id)).map(describe).collect()
    }

    /// Lets a replica rest because it is slower than others by this factor, or ends its rest.
    pub(crate) fn set_resting(&mut self, id: ReplicaId, slowdown: Option<u32>) {
        self.update_epoch(id, |epoch| epoch.resting_slowdown = slowdown);
    }

    pub(crate) fn has_resting(&self) -> bool {
        self.active_replicas() < self.by_last_report.len()
    }

    /// Returns true if another replica can take a piece from one that rests, and the tenant's queue will be empty before
    /// that one finishes another step.
    pub(crate) fn is_better_elsewhere(&self, id: ReplicaId, needs: PieceNeeds) -> bool {
        let Some(epoch) = self.open_epoch(id) else { return false };
        let needs = PieceNeeds { avoid: Some(id), ..needs };
        self.outlasts_backlog(epoch, 1, needs) && self.has_better_than(Suitability::TooSlow, needs)
    }

    /// Returns true if a replica rests, and the others finish the queue of a piece's tenant within this many of its steps.
    fn outlasts_backlog(&self, epoch: &ReplicaEpoch, steps: u64, needs: PieceNeeds) -> bool {
        let Some(slowdown) = epoch.resting_slowdown else { return false };
        // A long conversation takes further steps.
        let steps = steps + needs.max_conversation_tokens / epoch.announcement.step_tokens.max(1);
        needs.backlog_tokens < self.total_step_tokens().saturating_mul(steps).saturating_mul(slowdown.into())
    }
}

// === cached prefixes ===

impl Fleet {
    /// Records the changes of a replica's prefix cache.
    pub(crate) fn record_prefixes(&mut self, id: ReplicaId, changes: &PrefixChanges) {
        let Some(epoch) = self.replicas.get_mut(&id).and_then(|replica| replica.epoch.as_mut()) else { return };
        epoch.tokens_per_second = changes.tokens_per_second;

        self.shares_pages = Some(epoch.announcement.shares_pages);

        let salt = salt_of(&epoch.announcement.version);
        for key in &changes.dropped {
            self.holders.remove(key ^ salt, id);
        }
        for key in &changes.held {
            self.holders.insert(key ^ salt, Holder { replica: id, epoch: epoch.announcement.epoch });
        }
    }

    /// Returns the number of prompts and prefixes whose replica is known.
    pub(crate) fn known_prefixes(&self) -> usize {
        self.holders.len()
    }

    /// Returns true if replicas announce prefixes, and there is a choice between replicas.
    pub(crate) fn routes_by_prefix(&self) -> bool {
        self.shares_pages.is_some() && self.has_choice()
    }

    /// Returns true if a replica holds more of a request's conversation than its first `tokens` tokens.
    pub(crate) fn holds_more_than(&self, request: &ScoringRequest, ids: &[u32], tokens: usize) -> bool {
        let Some(root) = self.root_key(request.tenant.as_str(), &request.adapter) else { return false };
        let Some(salt) = self.served.as_ref().map(salt_of) else { return false };
        page_digests(root, ids).skip(tokens / PAGE_TOKENS).any(|key| self.holders.replica(key ^ salt).is_some())
    }

    /// Returns the key of the empty prefix; None if no replica has announced any.
    fn root_key(&self, tenant: &str, adapter: &str) -> Option<u64> {
        Some(empty_prefix_key((!self.shares_pages?).then_some(tenant), adapter))
    }

    /// Returns the preference of a new piece, if a replica holds a prefix that saves at least as much as is left to
    /// compute. The piece then delays others at that replica by no more than it saves.
    pub(crate) fn find_preference(&mut self, now: Time, query: &PrefixQuery<'_>) -> Option<Preference> {
        let version = query.version.or(self.served.as_ref())?;
        let salt = salt_of(version);
        let root = self.root_key(query.tenant, query.adapter)?;
        let keys: Vec<u64> = page_digests(root, &query.reusable_ids).map(|key| key ^ salt).collect();
        let is_open = |holder: Holder| {
            let replica = self.replicas.get(&holder.replica);
            let epoch = replica.and_then(|replica| replica.open_epoch(&self.routing, Some(version)));
            epoch.is_some_and(|epoch| epoch.announcement.epoch == holder.epoch)
        };
        let HeldPrefix { replica, positions } = self.holders.attract(&keys, query.tokens, is_open)?;

        let epoch = self.replicas.get(&replica)?.epoch.as_ref()?;
        let cost = epoch.announcement.cost;
        let uncached = positions.end..query.tokens as usize;
        let uncached_tokens = uncached.len() as u64;
        let saved = cost.cost(positions);
        if saved < cost.cost(uncached) {
            return None;
        }

        let wait_micros = saved.saturating_mul(1_000_000).checked_div(epoch.tokens_per_second).unwrap_or(0);
        let waits_until = now + Duration::from_micros(wait_micros);
        Some(Preference { replica, waits_until, tokens: query.tokens, uncached_tokens })
    }
}

/// Returns a number that keeps the prefixes of a version from displacing the same ones of other versions.
fn salt_of(version: &Version) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(version)
}

/// Converts tokens to credits.
pub(crate) fn to_credits(tokens: u64) -> i64 {
    i64::try_from(tokens).unwrap_or(i64::MAX)
}

// === impl StepGroup ===

impl StepGroup {
    fn insert(&mut self, entry: &IndexEntry) {
        self.replicas += 1;
        if entry.is_resting {
            return;
        }
        if entry.is_open {
            self.open.insert(entry.order);
        }
        if entry.is_idle {
            self.idle.insert(entry.order);
        }
    }

    fn remove(&mut self, entry: &IndexEntry) {
        self.replicas -= 1;
        self.open.remove(&entry.order);
        self.idle.remove(&entry.order);
    }

    /// Returns the best replica of all, and the best idle one, other than `avoid`. If any replica has room for a
    /// piece, one of these two has the most.
    fn candidates(&self, avoid: Option<ReplicaId>) -> impl Iterator<Item = ReplicaId> {
        let best = |replicas: &BTreeSet<RoutingOrder>| {
            replicas.iter().rev().map(|order| order.replica.0).find(|id| Some(*id) != avoid)
        };
        [best(&self.open), best(&self.idle)].into_iter().flatten()
    }
}

// === impl RoutedReplica ===

impl RoutedReplica {
    /// Returns true if the replica may get work. After a pause it gets one piece at a time until one succeeds.
    fn is_open(&self, routing: &Routing, served: Option<&Version>) -> bool {
        let Some(epoch) = &self.epoch else { return false };

        let is_ready = !epoch.is_draining && served == Some(&epoch.announcement.version);
        let is_healthy = self.failures < routing.failures;
        let may_be_probed = !epoch.is_paused && epoch.pieces == 0;
        is_ready && (is_healthy || may_be_probed)
    }

    fn open_epoch(&self, routing: &Routing, served: Option<&Version>) -> Option<&ReplicaEpoch> {
        self.epoch.as_ref().filter(|_| self.is_open(routing, served))
    }

    fn index_entry(&self, routing: &Routing, served: Option<&Version>) -> Option<IndexEntry> {
        let epoch = self.epoch.as_ref()?;
        let is_open = self.is_open(routing, served);
        let pause_end = (epoch.is_paused && self.failures >= routing.failures).then_some(self.paused_until);

        Some(IndexEntry {
            step_tokens: epoch.announcement.step_tokens,
            order: epoch.order(),
            is_open,
            is_idle: is_open && epoch.pieces == 0,
            is_resting: epoch.resting_slowdown.is_some(),
            alarm: epoch.stalls_at(routing).into_iter().chain(pause_end).min(),
            load_end: (is_open && epoch.resting_slowdown.is_none()).then(|| epoch.load.ends_at()),
            last_report: epoch.last_report,
            tokens: epoch.tokens,
            served_tokens: if served == Some(&epoch.announcement.version) { epoch.tokens } else { 0 },
        })
    }
}

// === impl ReplicaEpoch ===

impl ReplicaEpoch {
    fn order(&self) -> RoutingOrder {
        RoutingOrder {
            balance: self.balance,
            total_sent_tokens: Reverse(self.total_sent_tokens),
            replica: Reverse(self.announcement.replica),
        }
    }

    /// Returns true if the replica has room for a piece, by the three cases at the top of this file.
    fn has_room(&self, needs: PieceNeeds) -> bool {
        let half_step = self.announcement.step_tokens / 2;

        let fits = self.balance >= to_credits(needs.tokens());
        let may_overdraw = self.balance >= to_credits(half_step) || self.pieces == 0;
        let fits_as_urgent =
            needs.urgent && self.balance.saturating_add_unsigned(half_step) >= to_credits(needs.tokens());

        (self.balance > 0 && (fits || may_overdraw)) || fits_as_urgent
    }

    fn stalls_at(&self, routing: &Routing) -> Option<Time> {
        (self.pieces > 0).then(|| self.last_progress_at + routing.stalled_after)
    }
}

#[cfg(test)]
mod tests;
