//! This gateway's part of the limits of a key, and the requests that wait for more. Has no I/O and no clock.
//!
//! A request is admitted at once if this gateway's part has room. Otherwise:
//!
//! 1. The request waits briefly. Gateways put their free parts into the pool ([`Shares`]), and this gateway takes from
//!    it what the request needs.
//! 2. If that is not enough, the request is told when to retry. Its place in the queue is kept, at whichever gateway it
//!    retries.
//!
//! Requests that are small enough for one gateway alone have a queue of their own, which needs no writes to the
//! registry.
//!
//! A gateway stops using what it gives away before it writes this to the registry. It uses what it takes only after the
//! write has succeeded.

use std::ops::Range;
use std::time::Duration;

use dispatch::Time;

use super::asked::{RecentDemand, millionths};
use super::limiter::{Cost, Credit, KeyLimits, Limit, MINUTE, Meter, Now, Short, Standing, nanos};
use super::line::{RetryQueue, RetrySlot, in_seconds};
use super::moment::Moment;
use super::shares::{Moved, Parts, Planner, Pool, Shares, WHOLE};

/// This gateway's part of a key's limits, its usage, and the waiting requests.
#[derive(Debug, Clone)]
pub(crate) struct Stock {
    meter: Meter,
    /// Part of the rates, in millionths.
    part: u32,
    /// Number of the part in the registry. Each new part has another one.
    turn: u64,
    /// True while the registry does not answer, and this gateway continues without it.
    is_apart: bool,
    /// Time at which the registry last came back, in milliseconds since 1970.
    was_apart: u64,
    /// Credit in the pool, as last read from the registry.
    pooled: Parts,
    leased: u64,
    /// Day or month of the lease.
    window: Range<Moment>,
    /// Tokens of the budget that other gateways have leased, or have spent before they ended.
    elsewhere: u64,
    /// True once the registry's entry for the key was read.
    is_known: bool,
    /// Number of live gateways, including this one.
    gateways: u32,
    asked: RecentDemand,
    /// Requests that wait at this gateway, in order of arrival.
    waiting: Vec<WaitingRequest>,
    /// Requests that were told to retry, and that this gateway serves alone.
    own: RetryQueue,
    /// Requests of all gateways that were told to retry, as last read from the registry.
    line: RetryQueue,
    /// Places in `line` whose requests were admitted here, until the registry knows it.
    came: Vec<RetrySlot>,
    writing: Writing,
}

/// A request that needs room in the limits of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CapacityRequest {
    pub(crate) cost: Cost,
    /// Identifies the request each time that it asks for room.
    pub(crate) ticket: u64,
}

/// A waiting request.
#[derive(Debug, Clone, Copy)]
struct WaitingRequest {
    call: CapacityRequest,
    /// Time of arrival.
    since: Time,
    /// Time at which the request is forgotten if it does not ask again.
    until: Time,
    /// The place that was kept for it, if it was told to retry.
    claim: Option<RetrySlot>,
    stage: WaitState,
    /// True if this gateway has taken from the pool what the request needs.
    is_given: bool,
}

/// The state of a waiting request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitState {
    /// Waits for the part of this gateway to refill.
    Here,
    /// Waits for credit from the pool, or for a place in the queue.
    Asks,
    /// Waits for a larger lease of the budget.
    Leases,
    /// Has a place in the queue, and may retry at this time, in milliseconds since 1970.
    Told(u64),
}

/// A plan that is being written to the registry.
///
/// - `part`, `credit` and `was_still` restore the state if the write fails: the part before it, and the credit that was
///   given away.
/// - `given` holds the tickets of requests that get what they need.
/// - `places` holds the tickets of requests that get a place in the queue, and the times at which they may retry.
#[derive(Debug, Clone, Default)]
struct Writing {
    part: u32,
    credit: Parts,
    was_still: bool,
    given: Vec<u64>,
    places: Vec<(u64, u64)>,
}

/// The reason why a request is not admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Over {
    pub(crate) limit: Limit,
    /// Value of the limit. A single request may use all of it.
    pub(crate) most: u64,
    pub(crate) then: Then,
}

/// The time at which a request may be admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Then {
    /// Very soon, perhaps: the request should wait, and ask again after this time.
    Again(Duration),
    /// After this time, at any gateway.
    Later(Duration),
    /// The request exceeds a limit by itself.
    Never,
}

/// Minimum change of a gateway's part that is worth a write.
const CLOSE: u32 = WHOLE / 32;
/// Minimum change of a gateway's demand that is worth a write.
const ABOUT: u32 = WHOLE / 8;
/// Minimum part to put into the pool if requests of other gateways wait for it.
const CRUMB: u32 = WHOLE / 256;
/// Minimum part to put into the pool otherwise.
const MUCH: u32 = WHOLE / 16;
/// A lease is the rest of the budget, divided by this and by the number of gateways.
const LEASES: u64 = 4;
/// Maximum wait of a new request.
const BRIEFLY: Duration = Duration::from_secs(2);
/// Maximum wait of a request that retries when it was told to.
const PATIENTLY: Duration = Duration::from_secs(5);
/// Time in which the registry confirms a write. After that, it counts as unavailable.
const WRITTEN: Duration = Duration::from_millis(1_500);
/// A request gets a place in the queue this long before its wait ends.
const EARLY: Duration = Duration::from_millis(500);
/// Interval in which a waiting request asks again.
const MOMENT: Duration = Duration::from_millis(100);
/// Time after which a waiting request is forgotten if it has not asked again when it should.
const GONE: Duration = Duration::from_secs(1);
/// Requests whose cost refills within this time are served by each gateway alone.
const QUICKLY: Duration = Duration::from_secs(1);
/// Time for which the rates stay in the pool after the last request has waited, in milliseconds.
const CALM: u64 = 5_000;

// === impl Stock ===

impl Stock {
    /// Creates a stock without any part. Only the registry assigns parts.
    pub(crate) fn new(now: Now) -> Self {
        Self {
            meter: Meter::new(now),
            part: 0,
            turn: 0,
            is_apart: false,
            was_apart: 0,
            pooled: [0; 2],
            leased: 0,
            window: now.date..now.date,
            elsewhere: 0,
            is_known: false,
            gateways: 0,
            asked: RecentDemand::default(),
            waiting: Vec::new(),
            own: RetryQueue::new(),
            line: RetryQueue::new(),
            came: Vec::new(),
            writing: Writing::default(),
        }
    }

    /// Reserves the cost of a request.
    pub(crate) fn reserve(&mut self, limits: &KeyLimits, call: CapacityRequest, now: Now) -> Result<(), Over> {
        if let Some((limit, most)) = limits.exceeded_by(call.cost) {
            return Err(Over { limit, most, then: Then::Never });
        }
        let number = self.enter(call, now);
        let (here, kept) = (self.here(limits, now), self.kept(limits, number, now));
        let Err(short) = self.meter.reserve(&here, call.cost, kept, now) else {
            self.leave(number);
            return Ok(());
        };
        let then = match short.limit {
            Limit::Budget => self.until_leased(limits, number, short, now),
            _ => self.until_room(limits, number, short, now),
        };
        match then {
            Then::Again(wait) => self.waiting[number].until = now.time + wait + GONE,
            _ => self.leave(number),
        }
        Err(Over { limit: short.limit, most: short.limit.of(limits), then })
    }

    /// Reserves the cost of a waiting request without checking the limits. Used if limits are not enforced.
    pub(crate) fn force(&mut self, call: CapacityRequest) {
        self.waiting.retain(|waiting| waiting.call.ticket != call.ticket);
        self.meter.force(call.cost);
    }

    /// Ends a request that had reserved `cost`. Only `scored` counts as used.
    pub(crate) fn settle(&mut self, limits: &KeyLimits, cost: Cost, scored: Cost, now: Now) {
        let here = self.here(limits, now);
        self.meter.settle(&here, cost, scored, now);
    }

    /// Records the duration of a request.
    pub(crate) fn lasted(&mut self, time: Duration) {
        self.meter.lasted(time);
    }

    /// Returns the state of the limits for conversations and for tokens. For tokens, it is the rate or the budget,
    /// whichever has less left.
    ///
    /// Other gateways are assumed to have used as much of their parts of the rates, unless the pool has these parts.
    pub(crate) fn standing(&mut self, limits: &KeyLimits, now: Now) -> [Option<Standing>; 2] {
        let budget = limits.budget.map(|(budget, every)| (budget.saturating_sub(self.elsewhere), every));
        let [conversations, tokens, budget] =
            self.meter.standing(&KeyLimits { budget, ..rates(limits, self.part) }, now);
        let (all, part) = (u128::from(WHOLE), u128::from(self.part.max(1)));
        let of_all = |standing: Standing| {
            let (limit, here) = (standing.of.of(limits), u128::from(standing.remaining));
            let pool = self.pooled[usize::from(standing.of == Limit::Tokens)];
            let remaining = match self.meter.is_still() {
                true => here + u128::from(limit) * u128::from(pool) / all,
                false => here * all / part,
            };
            Standing { remaining: u64::try_from(remaining).unwrap_or(u64::MAX).min(limit), ..standing }
        };
        let tokens = tokens.map(of_all).into_iter().chain(budget).min_by_key(|standing| standing.remaining);
        [conversations.map(of_all), tokens]
    }

    /// Returns the tokens of the budget that were spent, or are reserved by open requests.
    pub(crate) fn spent(&self) -> u64 {
        self.meter.spent()
    }

    /// Applies the registry's entry for the key.
    pub(crate) fn apply_update(&mut self, limits: &KeyLimits, shares: &Shares, by: Planner<'_>) {
        let (mine, others) = (shares.of(by.name), shares.others(by.name));
        self.rejoin(by.now);
        (self.is_known, self.gateways) = (true, by.alive.len().max(1) as u32);
        // a part that was to be given away, and perhaps was not, comes back without credit
        let credit = if mine.turn == self.turn { [0; 2] } else { mine.took };
        self.resize(limits, mine.part, credit, by.now);
        self.meter.set_still(&self.here(limits, by.now), mine.is_still, by.now);
        (self.turn, self.pooled) = (mine.turn, shares.pool(by.now).credit);
        self.line.clone_from(&shares.line);
        self.came.retain(|place| shares.line.has(*place));
        if let Some((_, every)) = limits.budget {
            let window = by.now.date.window(every);
            let is_now = shares.are_for(window.start);
            self.leased = if is_now { mine.leased } else { 0 };
            self.elsewhere = if is_now { others.leased.saturating_add(shares.spent) } else { 0 };
            self.window = window;
        }
    }

    /// Continues without the registry. Each gateway uses an equal part of the pool until the registry is back.
    pub(crate) fn continue_alone(&mut self, limits: &KeyLimits, shares: &Shares, by: Planner<'_>) {
        if !self.is_known || std::mem::replace(&mut self.is_apart, true) {
            return;
        }
        let part = shares.of(by.name).part.min(self.part) + shares.pool(by.now).part / self.gateways;
        self.meter.set_still(&self.here(limits, by.now), false, by.now);
        self.resize(limits, part.max(self.part), [0; 2], by.now);
    }

    fn rejoin(&mut self, now: Now) {
        if std::mem::take(&mut self.is_apart) {
            self.was_apart = now.millis;
        }
    }

    /// Returns the entry that this gateway wants to write to the registry, or the same entry if a change is not worth a
    /// write. Whatever it gives away is no longer used from now on.
    pub(crate) fn plan(&mut self, limits: &KeyLimits, shares: &Shares, by: Planner<'_>) -> Shares {
        if !self.is_known || self.is_apart {
            self.apply_update(limits, shares, by);
        }
        self.gateways = by.alive.len().max(1) as u32;
        self.meter.pass(&self.here(limits, by.now), by.now);
        self.waiting.retain(|waiting| by.now.time < waiting.until);
        self.writing = Writing { part: self.part, was_still: self.meter.is_still(), ..Writing::default() };
        let mut next = shares.clone();
        next.remove_lost_gateways(by);
        next.drain(self.was_apart);
        for place in &self.came {
            next.line.remove(*place);
        }
        let wants = self.asked.part_of(limits, by.now.time);
        let mine = next.entry(by.name);
        mine.wants = if wants.abs_diff(mine.wants) < ABOUT { mine.wants } else { wants };
        let asks = self.waiting.iter().any(|waiting| waiting.stage == WaitState::Asks);
        let is_busy = asks || !next.line.is_empty() || next.lack(by.name, |share| share.lacks_rate);
        match !self.is_alone() && (is_busy || by.now.millis < next.busy) {
            true => self.pool(limits, &mut next, is_busy, by),
            false => self.divide(limits, &mut next, by),
        }
        self.lease(limits, &mut next, by);
        if next != *shares {
            next.line.pass(true, by.now);
            next.busy = if is_busy { by.now.millis + CALM } else { next.busy };
        }
        next
    }

    /// Applies the result of the last write. If it has failed, this gateway gets back what it would have given away.
    pub(crate) fn written(&mut self, limits: &KeyLimits, is_made: bool, now: Now) {
        let Writing { part, credit, was_still, given, places } = std::mem::take(&mut self.writing);
        if !is_made {
            self.resize(limits, part, credit, now);
            return self.meter.set_still(&self.here(limits, now), was_still, now);
        }
        for waiting in &mut self.waiting {
            let ticket = waiting.call.ticket;
            waiting.is_given |= given.contains(&ticket);
            if let Some((_, due)) = places.iter().find(|(told, _)| *told == ticket) {
                waiting.stage = WaitState::Told(*due);
            }
        }
    }

    /// Changes the part of the rates. `credit` is gained or lost with the difference.
    fn resize(&mut self, limits: &KeyLimits, part: u32, credit: Parts, now: Now) {
        if part != self.part {
            let (before, after) = (rates(limits, self.part), rates(limits, part));
            self.meter.resize(&before, &after, credit_of(limits, credit), now);
            self.part = part;
        }
    }

    /// Returns the limits of this gateway alone.
    fn here(&self, limits: &KeyLimits, now: Now) -> KeyLimits {
        let leased = if self.window.contains(&now.date) { self.leased } else { 0 };
        KeyLimits { budget: limits.budget.map(|(_, every)| (leased, every)), ..rates(limits, self.part) }
    }
}

// === calls that wait ===

impl Stock {
    /// Returns the index of a request in `waiting`, and adds it if it is new. A request that was told to retry gets the
    /// place that was kept for it.
    fn enter(&mut self, call: CapacityRequest, now: Now) -> usize {
        // a single gateway sees every retry; with several, a client may retry elsewhere, and another one comes here in
        // its place
        self.own.pass(self.is_alone(), now);
        self.line.pass(true, now);
        self.waiting.retain(|waiting| waiting.call.ticket == call.ticket || now.time < waiting.until);
        if let Some(number) = self.waiting.iter().position(|waiting| waiting.call.ticket == call.ticket) {
            return number;
        }
        self.asked.add(call.cost, now.time);
        let taken = self.taken(self.waiting.len());
        let claim = [&self.own, &self.line].into_iter().find_map(|line| line.claim(call.cost, &taken, now));
        self.waiting.push(WaitingRequest {
            call,
            since: now.time,
            until: now.time + GONE,
            claim,
            stage: WaitState::Here,
            is_given: false,
        });
        self.waiting.len() - 1
    }

    /// Removes a waiting request, and frees its place in the queue.
    fn leave(&mut self, number: usize) {
        if let Some(place) = self.waiting.remove(number).claim
            && !self.own.remove(place)
        {
            self.came.push(place);
        }
    }

    /// Returns the places whose requests have arrived: those that were admitted, and the first `waiting` of those that
    /// wait.
    fn taken(&self, waiting: usize) -> Vec<RetrySlot> {
        let here = self.waiting.iter().take(waiting).filter_map(|waiting| waiting.claim);
        self.came.iter().copied().chain(here).collect()
    }

    /// Returns the credit that a request has to leave for others: those that came before it, those that were given what
    /// they need, and those that this gateway has told to retry.
    fn kept(&self, limits: &KeyLimits, number: usize, now: Now) -> Credit {
        let others = self.waiting.iter().enumerate().filter(|(other, _)| *other != number);
        let others = others.filter(|(other, it)| it.is_given || (*other < number && it.stage == WaitState::Here));
        let others = others.fold(Credit::default(), |sum, (_, it)| add(sum, credit_for(it.call.cost)));
        if self.own.is_empty() {
            return others;
        }
        add(others, self.own.keeps(&rates(limits, self.part), &self.taken(number + 1), self.waiting[number].claim, now))
    }

    /// Returns when a request may be admitted that exceeds the rates or the tokens in flight.
    fn until_room(&mut self, limits: &KeyLimits, number: usize, short: Short, now: Now) -> Then {
        self.asked.was_short();
        let WaitingRequest { call: CapacityRequest { cost, .. }, since, claim, stage, .. } = self.waiting[number];
        let (waited, patience) = (now.time.since(since), patience(claim));
        if let WaitState::Told(due) = stage {
            return Then::Later(in_seconds(Duration::from_millis(due.saturating_sub(now.millis))));
        }
        if self.is_alone()
            || (stage == WaitState::Here && short.limit != Limit::InFlight && self.serves(limits, cost, claim))
        {
            let time = time_for(&rates(limits, WHOLE / self.gateways.max(1)), credit_for(cost));
            let line = if claim.is_some() { 0 } else { self.own.end().saturating_sub(now.millis) };
            let wait = match self.meter.is_still() && !self.is_alone() {
                // this gateway gets its part back when no request waits for the pool any more
                true => time + Duration::from_millis(line.max(self.line.end().saturating_sub(now.millis) + CALM)),
                false if line > 0 => time + Duration::from_millis(line),
                false => short.wait,
            };
            if waited.saturating_add(wait) <= patience {
                return Then::Again(if short.comes { wait } else { wait.min(MOMENT) });
            }
            self.own.add(cost, wait, now);
            return Then::Later(in_seconds(wait));
        }
        if waited >= patience + WRITTEN {
            // the registry is unavailable
            return Then::Later(in_seconds(time_for(limits, credit_for(cost))));
        }
        self.waiting[number].stage = WaitState::Asks;
        Then::Again(MOMENT)
    }

    /// Returns true if a request is so small that this gateway can serve it soon without the others.
    ///
    /// This is not so if the key was idle, as other gateways then have credit. It is not so either if larger requests
    /// wait, as all of them take turns.
    fn serves(&self, limits: &KeyLimits, cost: Cost, claim: Option<RetrySlot>) -> bool {
        let part = rates(limits, WHOLE / self.gateways.max(1));
        let is_small = |cost: Cost| time_for(&part, credit_for(cost)) <= QUICKLY;
        let is_awaited = claim.is_some_and(|place| self.line.has(place));
        self.asked.has_been_short() && !is_awaited && is_small(cost) && self.line.costs().all(is_small)
    }

    fn is_alone(&self) -> bool {
        self.gateways == 1
    }

    /// Returns when a request may be admitted that exceeds the lease of the budget.
    fn until_leased(&mut self, limits: &KeyLimits, number: usize, short: Short, now: Now) -> Then {
        let WaitingRequest { call: CapacityRequest { cost, .. }, since, .. } = self.waiting[number];
        let budget = limits.budget.map_or(0, |(budget, _)| budget);
        let elsewhere = if self.window.contains(&now.date) { self.elsewhere } else { 0 };
        let open = budget.saturating_sub(elsewhere).saturating_sub(self.meter.spent());
        // the unspent leases of other gateways are smaller than what is not leased
        let may_be = cost.tokens <= open || (!self.is_alone() && cost.tokens / 2 <= open && open > 0);
        if (may_be || !self.is_known) && now.time.since(since) < BRIEFLY {
            self.waiting[number].stage = WaitState::Leases;
            return Then::Again(MOMENT);
        }
        Then::Later(in_seconds(if cost.tokens <= open { Duration::ZERO } else { short.wait }))
    }
}

// === what the registry should say ===

impl Stock {
    /// Puts free credit into the pool, and takes from it what waiting requests need, in order of arrival.
    fn pool(&mut self, limits: &KeyLimits, next: &mut Shares, is_busy: bool, by: Planner<'_>) {
        let now = by.now;
        let here = self.waiting.iter().filter(|waiting| waiting.stage == WaitState::Here || waiting.is_given);
        let here = here.fold(Cost::default(), |sum, waiting| plus(sum, waiting.call.cost));
        let free = less(self.meter.free(&rates(limits, self.part)), credit_for(here));
        let (free, pool) = (parts_of(limits, free, false), next.pool(now));
        let credit = [0, 1].map(|it| pool.credit[it].saturating_add(free[it]));
        let all = Pool { part: self.part.saturating_add(pool.part), credit };
        let (given, lacks) = self.serve(limits, next, (here, all), by);
        next.entry(by.name).lacks_rate = lacks;
        let keeps = self.held(limits, here).min(self.part);
        let gives = self.part - keeps;
        let is_worth = (is_busy && gives >= MUCH) || (next.lack(by.name, |share| share.lacks_rate) && gives > CRUMB);
        if given == Cost::default() && self.writing.places.is_empty() && !is_worth {
            return;
        }
        let free = free.map(|free| free.min(gives));
        let part = self.held(limits, plus(here, given)).max(keeps);
        let takes = parts_of(limits, credit_for(given), true);
        // if no request waits, each gateway takes an equal part of the rest for requests to come
        let rest = [0, 1].map(|it| all.credit[it].saturating_sub(takes[it])).into_iter().min().unwrap_or_default();
        let more = if lacks || !next.line.is_empty() || given == Cost::default() { 0 } else { rest / self.gateways };
        let more = more.min(all.part.saturating_sub(part));
        let takes = takes.map(|takes| takes + more);
        next.divide(by.name, Moved { part: part + more, gives: free, takes, is_still: true }, now);
        self.writing.credit = free;
        self.resize(limits, keeps, free, now);
        self.meter.set_still(&self.here(limits, now), true, now);
    }

    /// Gives waiting requests what they need from `all`, or a place in the queue. Returns the cost that was given, and
    /// true if a request waits for what other gateways have.
    fn serve(
        &mut self,
        limits: &KeyLimits,
        next: &mut Shares,
        (here, all): (Cost, Pool),
        by: Planner<'_>,
    ) -> (Cost, bool) {
        let (now, mut given, mut lacks) = (by.now, Cost::default(), false);
        for WaitingRequest { call, claim, stage, since, is_given, .. } in self.waiting.clone() {
            if stage != WaitState::Asks || is_given {
                continue;
            }
            let with = plus(given, call.cost);
            let keeps = next.line.keeps(limits, claim.as_slice(), claim, now);
            let needs = parts_of(limits, add(credit_for(with), keeps), true);
            let has_part = self.held(limits, plus(here, with)) <= all.part;
            let is_served = has_part && needs[0] <= all.credit[0] && needs[1] <= all.credit[1];
            // other gateways have put everything into the pool, or have had the time to do so
            let is_all = !next.line.is_empty() || next.others(by.name).part < MUCH;
            let is_late = now.time.since(since) + EARLY >= patience(claim);
            if !is_served && !is_late && (claim.is_some() || !is_all) {
                lacks = true;
                continue;
            }
            if let Some(place) = claim {
                next.line.remove(place);
            }
            if is_served {
                given = with;
                self.writing.given.push(call.ticket);
                continue;
            }
            let before = next.line.owes(if claim.is_some() { now.millis } else { u64::MAX });
            let short = less(credit_for(plus(before, with)), credit_of(limits, all.credit));
            let ends = if has_part { Duration::ZERO } else { self.meter.lasts() };
            self.writing.places.push((call.ticket, next.line.add(call.cost, time_for(limits, short).max(ends), now)));
        }
        (given, lacks)
    }

    /// Divides the rates by the recent demand of gateways. A part takes its share of the credit along.
    fn divide(&mut self, limits: &KeyLimits, next: &mut Shares, by: Planner<'_>) {
        next.entry(by.name).lacks_rate = false;
        let (pool, held) = (next.pool(by.now), self.held(limits, Cost::default()));
        // keep what open requests hold
        let part = next.fair(by).max(held).min(self.part.saturating_add(pool.part));
        let is_close = self.part > 0 && part.abs_diff(self.part) < CLOSE && part < WHOLE;
        if !self.meter.is_still() && (part == self.part || is_close) && self.part == next.of(by.name).part {
            return;
        }
        let of =
            |credit: u32, part: u32, all: u32| (u64::from(credit) * u64::from(part) / u64::from(all.max(1))) as u32;
        if part >= self.part {
            let takes = pool.credit.map(|credit| of(credit, part - self.part, pool.part));
            next.divide(by.name, Moved { part, takes, ..Moved::default() }, by.now);
            return;
        }
        let less = self.part - part;
        let free = parts_of(limits, self.meter.free(&rates(limits, self.part)), false);
        let used = free.map(|free| self.part.saturating_sub(free).saturating_sub(held));
        let gives = free.map(|free| of(free, less, self.part).min(less));
        let gives = [0, 1].map(|it| gives[it].max(less.saturating_sub(used[it])).min(free[it]));
        next.divide(by.name, Moved { part, gives, ..Moved::default() }, by.now);
        self.writing.credit = gives;
        self.resize(limits, part, gives, by.now);
    }

    /// Returns the part of the rates that open requests hold, together with another `cost`.
    fn held(&self, limits: &KeyLimits, cost: Cost) -> u32 {
        let Cost { conversations, tokens } = plus(self.meter.reserved(), cost);
        let of = |limit: Option<u64>, count| limit.map_or(0, |limit| millionths(count, limit));
        of(limits.conversations, conversations).max(of(limits.tokens, tokens)).max(of(limits.in_flight, tokens))
    }

    /// Leases a portion of the budget ahead of demand, or as much as a waiting request needs. Returns what is unspent
    /// if a request waits at another gateway, and none here.
    fn lease(&mut self, limits: &KeyLimits, next: &mut Shares, by: Planner<'_>) {
        let Some((budget, every)) = limits.budget else { return };
        next.begin(by.now.date.window(every).start);
        let most = budget.saturating_sub(next.others(by.name).leased).saturating_sub(next.spent);
        let (before, spent) = (next.of(by.name).leased, self.meter.spent());
        let leases = self.waiting.iter().filter(|waiting| waiting.stage == WaitState::Leases);
        let short = leases.map(|waiting| waiting.call.cost.tokens).max().unwrap_or_default();
        let ahead = most.saturating_sub(spent) / (LEASES * by.alive.len().max(1) as u64);
        let (ahead, there) = (ahead.max(short), before.saturating_sub(spent));
        let is_good = (ahead.div_ceil(2).max(short)..=ahead.saturating_mul(2)).contains(&there);
        let leased = match next.lack(by.name, |share| share.lacks_budget) && short == 0 {
            true => spent.min(before),
            false if is_good => before,
            false => spent.saturating_add(ahead).min(most),
        };
        self.leased = self.leased.min(leased);
        let mine = next.entry(by.name);
        (mine.leased, mine.lacks_budget) = (leased, short > leased.saturating_sub(spent));
    }
}

/// Returns the maximum wait of a request.
fn patience(claim: Option<RetrySlot>) -> Duration {
    if claim.is_some() { PATIENTLY } else { BRIEFLY }
}

/// Returns the limits with this part of the rates.
fn rates(limits: &KeyLimits, part: u32) -> KeyLimits {
    let of = |limit: u64| (u128::from(limit) * u128::from(part) / u128::from(WHOLE)) as u64;
    KeyLimits {
        conversations: limits.conversations.map(of),
        tokens: limits.tokens.map(of),
        in_flight: limits.in_flight.map(of),
        budget: limits.budget,
    }
}

// === credit ===

fn plus(one: Cost, other: Cost) -> Cost {
    let conversations = one.conversations.saturating_add(other.conversations);
    Cost { conversations, tokens: one.tokens.saturating_add(other.tokens) }
}

fn credit_for(cost: Cost) -> Credit {
    [cost.conversations, cost.tokens].map(|count| u128::from(count) * MINUTE)
}

fn add(one: Credit, other: Credit) -> Credit {
    [0, 1].map(|number| one[number].saturating_add(other[number]))
}

fn less(one: Credit, other: Credit) -> Credit {
    [0, 1].map(|number| one[number].saturating_sub(other[number]))
}

/// Converts credit to millionths of the limits, rounded up or down. For a rate without a limit, the result is 0 if
/// rounded up, and all if rounded down.
fn parts_of(limits: &KeyLimits, credit: Credit, up: bool) -> Parts {
    let (all, whole) = ([limits.conversations, limits.tokens], u128::from(WHOLE));
    [0, 1].map(|number| {
        let Some(limit) = all[number] else { return if up { 0 } else { WHOLE } };
        let all = u128::from(limit.max(1)) * MINUTE;
        let parts = credit[number].saturating_mul(whole);
        let parts = if up { parts.div_ceil(all) } else { parts / all };
        parts.min(whole) as u32
    })
}

/// Converts millionths of the limits to credit.
fn credit_of(limits: &KeyLimits, parts: Parts) -> Credit {
    let all = [limits.conversations, limits.tokens].map(|limit| u128::from(limit.unwrap_or_default()) * MINUTE);
    [0, 1].map(|number| all[number] * u128::from(parts[number]) / u128::from(WHOLE))
}

/// Returns the time in which this credit refills at these rates.
fn time_for(limits: &KeyLimits, credit: Credit) -> Duration {
    let time = |limit: Option<u64>, credit: u128| limit.map_or(0, |limit| credit.div_ceil(u128::from(limit.max(1))));
    nanos(time(limits.conversations, credit[0]).max(time(limits.tokens, credit[1])))
}

#[cfg(test)]
mod tests;
