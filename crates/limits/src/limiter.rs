//! Enforces the limits of a key at one gateway, within the part of them that the gateway holds.
//!
//! A request is admitted at once if it fits into this part. Otherwise:
//!
//! 1. The request waits briefly. Gateways put their free parts into the pool, and this gateway takes from it what the
//!    request needs.
//! 2. If that is not enough, the request is told when to retry. It keeps a slot in the shared retry queue, at whichever
//!    gateway it retries.
//!
//! Requests that are small enough for one gateway alone have a local retry queue, which needs no writes.
//!
//! `admission` decides requests, and `planning` decides what the gateway writes to the registry. This file has their
//! state, and applies what the gateway reads from the registry.

mod admission;
mod planning;

use std::collections::BTreeMap;
use std::mem;
use std::ops::Range;
use std::time::Duration;

use self::planning::PendingWrite;
use crate::balance::{Balance, Tally};
use crate::budget::BudgetLimit;
use crate::credit::CreditParts;
use crate::demand::RecentDemand;
use crate::leases::Leases;
use crate::limit::{Cost, FULL_PART, KeyLimits, Limit, LimitStatus};
use crate::meter::Meter;
use crate::moment::{Moment, Now};
use crate::recent_use::RecentUse;
use crate::retry_queue::{RetryQueue, RetrySlot};
use crate::shares::{Planner, Shares};

/// One gateway's part of the limits of a key, its usage, and the requests that wait for more.
///
/// The methods take the limits of the whole key, because an operator can change them at any time.
#[derive(Debug, Clone)]
pub struct Limiter {
    meter: Meter,
    demand: RecentDemand,
    recent_use: RecentUse,

    /// This gateway's part of the rates.
    part: u32,
    /// Version of the part, as last read from the registry.
    part_version: u64,
    /// Credit in the pool, as last read from the registry.
    pool_credit: CreditParts,

    /// Tokens of the budget that this gateway has leased.
    leased: u64,
    /// Day or month of the lease.
    lease_window: Range<Moment>,
    /// The spent tokens with which this gateway has closed its leases of other periods, by the start of the period.
    closed_leases: BTreeMap<Moment, u64>,
    /// Tokens of the budget that other gateways have leased, or have spent before they ended.
    budget_of_others: u64,
    /// Of these tokens, those that are spent.
    spent_by_others: u64,
    /// Of these, the most that was read for ended gateways. It is written again if the registry loses it.
    spent_by_ended: u64,
    /// Of these, the tokens that were written off.
    written_off: u64,
    /// Tokens that absent gateways have leased and not reported as spent. It is only shown.
    held_by_absent: u64,
    /// Uptime from which this gateway's spent tokens are worth a write.
    next_report_at: Duration,
    /// Tokens of the largest request that the budget has refused in this period, at any gateway.
    refused_tokens: Option<u64>,

    /// Requests that wait at this gateway, in order of arrival.
    waiting: Vec<WaitingRequest>,
    /// Uptime at which the last request arrived.
    last_arrival: Duration,
    /// Requests that were told to retry, and that this gateway serves alone.
    local_queue: RetryQueue,
    /// Requests of all gateways that were told to retry, as last read from the registry.
    shared_queue: RetryQueue,
    /// Slots of `shared_queue` whose requests have come and gone here. The next write removes them.
    used_slots: Vec<RetrySlot>,

    /// Number of live gateways, including this one.
    gateway_count: u32,
    /// The uptime at which each gateway that still has a lease was first missed.
    absent_since: BTreeMap<String, Duration>,
    /// The time of this gateway's start by the clock that is furthest ahead, in milliseconds since 1970.
    shared_start_millis: u64,
    /// True once the registry's entry for the key was read.
    has_read_shares: bool,
    /// True while the registry does not answer, and this gateway continues without it.
    is_offline: bool,
    /// Time at which the registry last came back, in milliseconds since 1970.
    reconnected_at: u64,
    pending_write: PendingWrite,
}

/// A request that needs capacity in the limits of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CapacityRequest {
    /// The amount to reserve.
    pub cost: Cost,
    /// A number that identifies the request each time that it polls.
    pub ticket: u64,
}

/// The reason why a request is not admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitExceeded {
    /// The limit that the request does not fit into.
    pub limit: Limit,
    /// The next step for the request.
    pub retry: Retry,
}

/// The time at which a request may be admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// Perhaps very soon. The request should wait at this gateway, and poll again after this time with the same ticket.
    Poll(Duration),
    /// After this time, as a new request at any gateway.
    After(Duration),
    /// The request exceeds a limit by itself.
    Never,
}

/// The state of a key's limits over all gateways. A limit that is not set has none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyStatus {
    /// The rate of conversations.
    pub conversations: Option<LimitStatus>,
    /// The rate of tokens or the budget, whichever has less left.
    pub tokens: Option<LimitStatus>,
}

/// A request that waits at this gateway.
#[derive(Debug, Clone, Copy)]
struct WaitingRequest {
    request: CapacityRequest,
    /// Uptime at its arrival.
    arrived_at: Duration,
    /// Uptime at which the request is forgotten, unless it polls again.
    expires_at: Duration,
    /// The slot that was kept for it, if it is a retry.
    slot: Option<RetrySlot>,
    /// True if it has no slot and follows a pause in the key's requests, as a late retry does.
    may_be_late: bool,
    state: WaitState,
    /// True if this gateway has taken from the pool what the request needs.
    is_granted: bool,
}

/// The thing that a request waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitState {
    /// Waits for the part of this gateway to refill.
    LocalRefill,
    /// Waits for credit from the pool, or for a slot in the shared queue.
    Pool,
    /// Waits for a larger lease of the budget.
    Lease,
    /// Has a slot in the shared queue, and is rejected at its next poll.
    Queued {
        /// Time of its retry, in milliseconds since 1970.
        retry_at: u64,
    },
}

/// Maximum wait of a new request.
const MAX_FIRST_WAIT: Duration = Duration::from_secs(2);
/// Maximum wait of a request that retries when it was told to.
const MAX_RETRY_WAIT: Duration = Duration::from_secs(5);

// === impl Limiter ===

impl Limiter {
    /// Creates a limiter without any part. Only the registry assigns parts.
    pub fn new(now: Now) -> Self {
        Self {
            meter: Meter::new(now),
            demand: RecentDemand::default(),
            recent_use: RecentUse::default(),
            part: 0,
            part_version: 0,
            pool_credit: CreditParts::ZERO,
            leased: 0,
            lease_window: now.date..now.date,
            closed_leases: BTreeMap::new(),
            budget_of_others: 0,
            spent_by_others: 0,
            spent_by_ended: 0,
            written_off: 0,
            held_by_absent: 0,
            next_report_at: now.uptime,
            refused_tokens: None,
            waiting: Vec::new(),
            last_arrival: now.uptime,
            local_queue: RetryQueue::default(),
            shared_queue: RetryQueue::default(),
            used_slots: Vec::new(),
            gateway_count: 0,
            absent_since: BTreeMap::new(),
            shared_start_millis: 0,
            has_read_shares: false,
            is_offline: false,
            reconnected_at: 0,
            pending_write: PendingWrite::default(),
        }
    }

    /// Returns the state of the limits, as far as this gateway can estimate it.
    pub fn status(&mut self, limits: &KeyLimits, now: Now) -> KeyStatus {
        let unavailable = self.spent_by_others.saturating_add(self.held_by_absent);
        let budget =
            limits.budget.map(|budget| BudgetLimit { tokens: budget.tokens.saturating_sub(unavailable), ..budget });
        let local = self.meter.status(&KeyLimits { budget, ..limits.scaled(self.part) }, now);

        let conversations =
            local.conversations.map(|status| self.extrapolate(limits, status, self.pool_credit.conversations));
        let token_rate = local.tokens.map(|status| self.extrapolate(limits, status, self.pool_credit.tokens));
        let tokens = token_rate.into_iter().chain(local.budget).min_by_key(|status| status.remaining);

        KeyStatus { conversations, tokens }
    }

    /// Returns the balance of the budget, if there is one. The tokens of other gateways count as last reported.
    pub fn balance(&mut self, limits: &KeyLimits, now: Now) -> Option<Balance> {
        let budget = limits.budget?;
        self.meter.advance(&self.local_limits(limits, now), now);

        let spent = self.meter.budget_spent();
        if !self.lease_window.contains(&now.date) {
            return Some(Balance::new(budget, Tally { spent, ..Tally::default() }, now.date));
        }
        let tally = Tally {
            spent: spent.saturating_add(self.spent_by_others),
            written_off: self.written_off,
            held_by_absent: self.held_by_absent,
            refused: self.refused_tokens,
        };
        Some(Balance::new(budget, tally, now.date))
    }

    /// Estimates the state of a rate over all gateways from its state at this one.
    fn extrapolate(&self, limits: &KeyLimits, local: LimitStatus, pool_credit: u32) -> LimitStatus {
        let rate = limits.get(local.limit).unwrap_or_default();
        let local_remaining = u128::from(local.remaining);

        let remaining = if self.meter.is_refill_paused() {
            // The other gateways have put their credit into the pool.
            local_remaining + u128::from(rate) * u128::from(pool_credit) / u128::from(FULL_PART)
        } else {
            // The other gateways are assumed to have used as much of their parts as this one.
            local_remaining * u128::from(FULL_PART) / u128::from(self.part.max(1))
        };

        LimitStatus { remaining: u64::try_from(remaining).unwrap_or(u64::MAX).min(rate), ..local }
    }

    /// Applies the registry's entry for the key.
    pub fn apply_update(&mut self, limits: &KeyLimits, shares: &Shares, planner: Planner<'_>) {
        let start_millis = shares.latest_millis().saturating_sub(planner.now.uptime_millis());
        self.shared_start_millis = self.shared_start_millis.max(start_millis);
        let now = self.shared_time(planner.now);
        let share = shares.share(planner.name);

        if mem::take(&mut self.is_offline) {
            self.reconnected_at = now.unix_millis;
        }
        self.has_read_shares = true;
        self.gateway_count = planner.live_gateways.len().max(1) as u32;

        // A part that was to be given away, and perhaps was not, comes back without credit.
        let credit = if share.part_version == self.part_version { CreditParts::ZERO } else { share.initial_credit };
        self.resize(limits, share.part, credit, now);
        self.set_refill_paused(limits, share.refill_paused, now);
        self.part_version = share.part_version;
        self.pool_credit = shares.pool(now).credit;

        self.shared_queue.clone_from(&shares.retry_queue);
        self.used_slots.retain(|slot| shares.retry_queue.contains(*slot));

        if let Some(budget) = limits.budget {
            let window = now.date.window(budget.period);
            let leases = shares.leases(&window).unwrap_or_else(|| Leases::new(window.start));
            self.apply_leases(window, &leases, planner);
        }
    }

    /// Returns the time by which all gateways count the rates: that of the clock that is furthest ahead. It goes on from
    /// there if that clock is set back or its gateway ends, so nothing refills twice, and the refill never stops.
    fn shared_time(&self, now: Now) -> Now {
        now.not_before(self.shared_start_millis.saturating_add(now.uptime_millis()))
    }

    fn apply_leases(&mut self, window: Range<Moment>, leases: &Leases, planner: Planner<'_>) {
        let lease = leases.of(planner.name);
        let newly_ended = leases.spent_by_ended.saturating_sub(self.spent_by_ended);
        if window != self.lease_window {
            self.lease_window = window.clone();
            self.spent_by_ended = 0;
            self.refused_tokens = None;
        } else if lease.leased == 0 && (1..=newly_ended).contains(&self.leased) {
            // The others have written off this gateway's lease, so its tokens are booked already. A registry that has
            // merely lost the lease does not show them as spent.
            self.meter.forget_spent(window.clone(), self.leased);
        }

        // The clock has returned to a period whose lease this gateway has closed, so those tokens are booked too.
        if !leases.is_open(planner.name)
            && let Some(booked) = self.closed_leases.remove(&leases.start)
            && booked <= leases.spent_by_ended
        {
            self.meter.forget_spent(window, booked);
        }

        self.leased = lease.leased;
        self.budget_of_others = leases.taken() - lease.leased;
        self.spent_by_others = leases.spent() - lease.counted();
        self.spent_by_ended = self.spent_by_ended.max(leases.spent_by_ended);
        self.written_off = leases.written_off;
        self.held_by_absent = leases.held_by_absent(|gateway| planner.is_absent(gateway));
        self.refused_tokens = self.refused_tokens.max(leases.refused_tokens);
    }

    /// Continues without the registry. Each gateway uses an equal part of the pool until the registry is back.
    pub fn go_offline(&mut self, limits: &KeyLimits, shares: &Shares, planner: Planner<'_>) {
        if !self.has_read_shares || self.is_offline {
            return;
        }
        self.is_offline = true;

        let certain_part = shares.share(planner.name).part.min(self.part);
        let part_of_pool = shares.pool(planner.now).part / self.gateway_count;
        let part = (certain_part + part_of_pool).max(self.part);

        self.set_refill_paused(limits, false, planner.now);
        self.resize(limits, part, CreditParts::ZERO, planner.now);
    }

    /// Changes this gateway's part of the rates. It gains or loses `credit` with the difference.
    fn resize(&mut self, limits: &KeyLimits, part: u32, credit: CreditParts, now: Now) {
        if part != self.part {
            self.meter.resize(&limits.scaled(self.part), &limits.scaled(part), credit.to_credit(limits), now);
            self.part = part;
        }
    }

    fn set_refill_paused(&mut self, limits: &KeyLimits, paused: bool, now: Now) {
        self.meter.set_refill_paused(&self.local_limits(limits, now), paused, now);
    }

    /// Returns the limits of this gateway alone: its part of the rates, and its lease.
    fn local_limits(&self, limits: &KeyLimits, now: Now) -> KeyLimits {
        let leased = if self.lease_window.contains(&now.date) { self.leased } else { 0 };
        let budget = limits.budget.map(|budget| BudgetLimit { tokens: leased, ..budget });
        KeyLimits { budget, ..limits.scaled(self.part) }
    }

    fn is_only_gateway(&self) -> bool {
        self.gateway_count == 1
    }
}

// === impl WaitingRequest ===

impl WaitingRequest {
    fn waited(&self, now: Now) -> Duration {
        now.uptime.saturating_sub(self.arrived_at)
    }

    fn max_wait(&self) -> Duration {
        if self.slot.is_some() { MAX_RETRY_WAIT } else { MAX_FIRST_WAIT }
    }
}

#[cfg(test)]
mod tests;
