//! Plans the next entry that a gateway writes to the registry for a key.
//!
//! The rates are in one of two modes. Normally they are divided among the gateways by demand. While requests wait for
//! more than their gateway has, they are pooled. The budget is leased in the same way in both modes.
//!
//! A gateway stops using what it gives away before it writes this to the registry. It uses what it takes only after the
//! write has succeeded. So a lost write never lets the gateways use too much.

use std::mem;
use std::time::Duration;

use super::{Limiter, WaitState};
use crate::credit::{Credit, CreditParts};
use crate::leases::Leases;
use crate::limit::{Cost, FULL_PART, KeyLimits, part_of};
use crate::moment::Now;
use crate::retry_queue::MAX_LATE_MILLIS;
use crate::shares::{POOL_LINGER_MILLIS, PartChange, Planner, Pool, Shares};

/// The effects of a plan that depend on the result of its write.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingWrite {
    // Restored if the write fails.
    old_part: u32,
    old_refill_paused: bool,
    credit_to_pool: CreditParts,

    // Applied if the write succeeds.
    granted_tickets: Vec<u64>,
    queued: Vec<QueuedTicket>,
    reports_spent: bool,
}

/// A waiting request that gets a slot in the shared queue.
#[derive(Debug, Clone, Copy)]
struct QueuedTicket {
    ticket: u64,
    /// Time of its retry, in milliseconds since 1970.
    retry_at: u64,
}

/// The result of offering the pool to the waiting requests.
#[derive(Debug, Clone, Copy, Default)]
struct Grants {
    /// Total cost of the requests that get what they need.
    cost: Cost,
    /// True if a request goes on waiting for what other gateways have.
    lacks_rate: bool,
}

/// Minimum change of a gateway's part that is worth a write.
const MIN_PART_CHANGE: u32 = FULL_PART / 32;
/// Minimum change of a gateway's demand that is worth a write.
const MIN_DEMAND_CHANGE: u32 = FULL_PART / 8;
/// Minimum part that is worth putting into the pool.
const MIN_TRANSFER: u32 = FULL_PART / 16;
/// Minimum part that is worth putting into the pool if requests of other gateways wait for it.
const MIN_URGENT_TRANSFER: u32 = FULL_PART / 256;
/// Maximum credit that counts as lost in rounding the parts to whole tokens. It refills in a quarter of a second.
const MAX_ROUNDING_LOSS: u32 = FULL_PART / 256;

/// The largest reserve is the rest of the budget, divided by this and by the number of gateways.
const MAX_RESERVE_DIVISOR: u64 = 4;
/// The reserve for an unused key is the rest of the budget, divided by this.
const MIN_RESERVE_DIVISOR: u64 = 100;
/// Between these bounds, a gateway reserves this many tokens for each one that it has recently used.
const RESERVE_PER_USED_TOKEN: u64 = 2;
/// Minimum time between two writes that only report the spent tokens.
const SPENT_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Time for which an absent gateway keeps its leases. It may only have stood still, or have lost the registry.
const MAX_ABSENCE: Duration = Duration::from_secs(10 * 60);
/// Maximum number of absent gateways that keep their leases, as the registry accepts 16 KiB for a key.
const MAX_ABSENT_GATEWAYS: usize = 32;

/// A request gets a slot this long before its wait ends, to leave time for the write.
const SLOT_LEAD_TIME: Duration = Duration::from_millis(500);

// === impl Limiter ===

impl Limiter {
    /// Returns the entry that this gateway wants to write to the registry. It equals `shares` if no change is worth a
    /// write. Anything that the gateway gives away is no longer used from now on.
    pub fn plan(&mut self, limits: &KeyLimits, shares: &Shares, planner: Planner<'_>) -> Shares {
        if !self.has_read_shares || self.is_offline {
            self.apply_update(limits, shares, planner);
        }
        let now = self.shared_time(planner.now);
        let planner = Planner { now, ..planner };

        self.gateway_count = planner.live_gateways.len().max(1) as u32;
        self.meter.advance(&self.local_limits(limits, now), now);
        self.waiting.retain(|waiting| now.uptime < waiting.expires_at);
        self.begin_write();

        // Overdue slots must not count in the plan. Otherwise a late client would queue behind its own slot.
        let mut current = shares.clone();
        current.retry_queue.remove_overdue(MAX_LATE_MILLIS, now);

        let mut next = current.clone();
        self.plan_absent_gateways(&mut next, planner);
        // Gateways have used the pool while the registry was away.
        next.empty_pool_at(self.reconnected_at);
        for slot in &self.used_slots {
            next.retry_queue.remove(*slot);
        }
        self.report_demand(limits, &mut next, planner);

        let is_contended = self.waiting.iter().any(|waiting| waiting.state == WaitState::Pool)
            || !next.retry_queue.is_empty()
            || next.others(planner.name).any(|share| share.lacks_rate);
        if !self.is_only_gateway() && (is_contended || now.unix_millis < next.pooled_until) {
            self.plan_pooled_rates(limits, &mut next, is_contended, planner);
        } else {
            self.plan_divided_rates(limits, &mut next, planner);
        }
        self.close_old_leases(limits, &mut next, planner);
        self.plan_lease(limits, &mut next, planner);

        // Neither overdue slots nor a longer time in the pool are worth a write by themselves.
        if next == current {
            return shares.clone();
        }
        if is_contended {
            next.pooled_until = now.unix_millis + POOL_LINGER_MILLIS;
        }
        next
    }

    /// Gives up the last plan, which is too large for the registry, and returns an entry that only closes old leases.
    ///
    /// The first write after midnight copies the names of all gateways that still have yesterday's leases. So each
    /// gateway makes room for that write, even if it cannot make it itself.
    pub fn plan_smaller(&mut self, limits: &KeyLimits, shares: &Shares, planner: Planner<'_>) -> Shares {
        self.finish_write(limits, false, planner.now);
        self.apply_update(limits, shares, planner);
        self.begin_write();

        let mut next = shares.clone();
        self.close_old_leases(limits, &mut next, planner);
        next
    }

    fn begin_write(&mut self) {
        self.pending_write = PendingWrite {
            old_part: self.part,
            old_refill_paused: self.meter.is_refill_paused(),
            ..PendingWrite::default()
        };
    }

    /// Applies the result of writing the last plan. If it has failed, this gateway gets back what it gave away.
    pub fn finish_write(&mut self, limits: &KeyLimits, succeeded: bool, now: Now) {
        let write = mem::take(&mut self.pending_write);
        if !succeeded {
            self.resize(limits, write.old_part, write.credit_to_pool, now);
            self.set_refill_paused(limits, write.old_refill_paused, now);
            return;
        }

        if write.reports_spent {
            self.next_report_at = now.uptime + SPENT_REPORT_INTERVAL;
        }
        for waiting in &mut self.waiting {
            let ticket = waiting.request.ticket;
            waiting.is_granted |= write.granted_tickets.contains(&ticket);
            if let Some(queued) = write.queued.iter().find(|queued| queued.ticket == ticket) {
                waiting.state = WaitState::Queued { retry_at: queued.retry_at };
            }
        }
    }

    /// Returns the entry to write when this gateway shuts down. It gives back its part and the rest of its lease.
    pub fn plan_leave(&self, shares: &Shares, gateway: &str, now: Now) -> Shares {
        let mut next = shares.clone();
        next.remove_gateway(gateway, now, |leases| leases.close(gateway, self.meter.used_in_period(leases.start)));
        next
    }

    /// Frees the rates of absent gateways at once, and writes off their leases if they stay away.
    fn plan_absent_gateways(&mut self, next: &mut Shares, planner: Planner<'_>) {
        let now = planner.now;
        let absent = next.absent_gateways(planner);
        self.absent_since.retain(|gateway, _| absent.contains(gateway));

        for (index, gateway) in absent.iter().enumerate() {
            let since = *self.absent_since.entry(gateway.clone()).or_insert(now.uptime);
            if index < MAX_ABSENT_GATEWAYS && now.uptime < since + MAX_ABSENCE && next.has_lease(gateway) {
                next.suspend_gateway(gateway, now);
            } else {
                next.remove_gateway(gateway, now, |leases| leases.write_off(gateway));
            }
        }
    }

    /// Updates this gateway's demand in the entry, if it has changed enough.
    fn report_demand(&mut self, limits: &KeyLimits, next: &mut Shares, planner: Planner<'_>) {
        let wanted_part = self.demand.wanted_part(limits, planner.now.uptime);
        let share = next.share_mut(planner.name);
        if wanted_part.abs_diff(share.wanted_part) >= MIN_DEMAND_CHANGE {
            share.wanted_part = wanted_part;
        }
    }

    /// Returns the part that this gateway needs for its open requests and for an `additional` cost.
    fn needed_part(&self, limits: &KeyLimits, additional: Cost) -> u32 {
        let cost = self.meter.reserved().saturating_add(additional);
        part_of(cost.conversations, limits.conversations)
            .max(part_of(cost.tokens, limits.tokens))
            .max(part_of(cost.tokens, limits.in_flight))
    }
}

// === divided rates ===

impl Limiter {
    /// Moves this gateway's part towards its fair part. A part that moves takes its share of the credit along.
    fn plan_divided_rates(&mut self, limits: &KeyLimits, next: &mut Shares, planner: Planner<'_>) {
        let now = planner.now;
        next.share_mut(planner.name).lacks_rate = false;

        let pool = next.pool(now);
        let min_part = self.needed_part(limits, Cost::default());
        let max_part = self.part.saturating_add(pool.part);
        let part = next.fair_part(planner).max(min_part).min(max_part);

        let is_small_change = self.part > 0 && part.abs_diff(self.part) < MIN_PART_CHANGE && part < FULL_PART;
        let is_entry_current = self.part == next.share(planner.name).part && !self.meter.is_refill_paused();
        if is_entry_current && (part == self.part || is_small_change) {
            return;
        }

        if part >= self.part {
            let from_pool = pool.credit.map(|credit| prorate(credit, part - self.part, pool.part));
            next.change_part(planner.name, PartChange { part, from_pool, ..PartChange::default() }, now);
            return;
        }

        let released_part = self.part - part;
        let free_credit = self.meter.free_credit(&limits.scaled(self.part)).to_available_parts(limits);
        let to_pool = free_credit.map(|free| {
            let proportional = prorate(free, released_part, self.part).min(released_part);
            // The released part cannot take more usage along than there is. The rest of it is credit.
            let used = self.part.saturating_sub(free).saturating_sub(min_part);
            proportional.max(released_part.saturating_sub(used)).min(free)
        });

        next.change_part(planner.name, PartChange { part, to_pool, ..PartChange::default() }, now);
        self.pending_write.credit_to_pool = to_pool;
        self.resize(limits, part, to_pool, now);
    }
}

/// Returns the credit that belongs to `part`, if `credit` is spread evenly over `total_part`.
fn prorate(credit: u32, part: u32, total_part: u32) -> u32 {
    (u64::from(credit) * u64::from(part) / u64::from(total_part.max(1))) as u32
}

// === pooled rates ===

impl Limiter {
    /// Puts this gateway's free credit into the pool, and takes from it what waiting requests need.
    fn plan_pooled_rates(&mut self, limits: &KeyLimits, next: &mut Shares, is_contended: bool, planner: Planner<'_>) {
        let now = planner.now;
        let promised = self.promised_cost();
        let free_credit = self.meter.free_credit(&limits.scaled(self.part));
        let free_credit = free_credit.saturating_sub(promised.into()).to_available_parts(limits);

        // Requests can have what is in the pool, and what this gateway is about to put there.
        let pool = next.pool(now);
        let available =
            Pool { part: self.part.saturating_add(pool.part), credit: pool.credit.saturating_add(free_credit) };
        let grants = self.grant_or_queue_waiting(limits, next, available, planner);
        next.share_mut(planner.name).lacks_rate = grants.lacks_rate;

        let retained_part = self.needed_part(limits, promised).min(self.part);
        let released_part = self.part - retained_part;
        let has_grants = grants.cost != Cost::default();
        let others_lack_rate = next.others(planner.name).any(|share| share.lacks_rate);
        let is_worth_releasing = (is_contended && released_part >= MIN_TRANSFER)
            || (others_lack_rate && released_part > MIN_URGENT_TRANSFER);
        if !has_grants && self.pending_write.queued.is_empty() && !is_worth_releasing {
            return;
        }

        // Open requests can need more than is available, for example after the limits were lowered.
        let needed_part = self.needed_part(limits, promised.saturating_add(grants.cost)).min(available.part);
        let needed_credit = Credit::from(grants.cost).to_needed_parts(limits);

        // If no request is left waiting, this gateway also takes an equal part of the rest, for requests to come.
        let spare = if has_grants && !grants.lacks_rate && next.retry_queue.is_empty() {
            let rest = available.credit.saturating_sub(needed_credit).smallest();
            (rest / self.gateway_count).min(available.part.saturating_sub(needed_part))
        } else {
            0
        };

        let to_pool = free_credit.map(|free| free.min(released_part));
        let from_pool = needed_credit.map(|needed| needed + spare);
        let change = PartChange { part: needed_part + spare, to_pool, from_pool, refill_paused: true };
        next.change_part(planner.name, change, now);

        self.pending_write.credit_to_pool = to_pool;
        self.resize(limits, retained_part, to_pool, now);
        self.set_refill_paused(limits, true, now);
    }

    /// Returns the cost of the waiting requests that this gateway's own part is to serve.
    fn promised_cost(&self) -> Cost {
        self.waiting
            .iter()
            .filter(|waiting| waiting.state == WaitState::LocalRefill || waiting.is_granted)
            .map(|waiting| waiting.request.cost)
            .sum()
    }

    /// Decides the requests that wait for the pool, in order of arrival. Each one is granted what it needs of
    /// `available`, goes on waiting, or gets a slot in the shared queue.
    fn grant_or_queue_waiting(
        &mut self,
        limits: &KeyLimits,
        next: &mut Shares,
        available: Pool,
        planner: Planner<'_>,
    ) -> Grants {
        let now = planner.now;
        let promised = self.promised_cost();
        let mut grants = Grants::default();

        for waiting in self.waiting.iter().filter(|waiting| waiting.state == WaitState::Pool && !waiting.is_granted) {
            let request = waiting.request;
            let total_cost = grants.cost.saturating_add(request.cost);

            let set_aside = next.retry_queue.credit_to_set_aside(limits, waiting.slot.as_slice(), waiting.slot, now);
            let needed_credit = Credit::from(total_cost).saturating_add(set_aside).to_needed_parts(limits);
            let has_part = self.needed_part(limits, promised.saturating_add(total_cost)) <= available.part;
            let fits = has_part && available.credit.covers(needed_credit);

            // Other gateways have put everything into the pool, or have had the time to do so.
            let part_of_others = next.part_of_others(planner.name);
            let is_pool_complete = !next.retry_queue.is_empty()
                || (part_of_others < MIN_TRANSFER && !almost_covers(available, part_of_others, needed_credit));
            let has_time = waiting.waited(now) + SLOT_LEAD_TIME < waiting.max_wait();
            if !fits && has_time && (waiting.slot.is_some() || !is_pool_complete) {
                grants.lacks_rate = true;
                continue;
            }

            if let Some(slot) = waiting.slot {
                next.retry_queue.remove(slot);
            }
            if fits {
                grants.cost = total_cost;
                self.pending_write.granted_tickets.push(request.ticket);
                continue;
            }

            // A retry queues behind the slots that are due already, and a new request behind all of them.
            let due_by = if waiting.slot.is_some() { now.unix_millis } else { u64::MAX };
            let cost_with_queue = next.retry_queue.cost_due_by(due_by).saturating_add(total_cost);
            let missing = Credit::from(cost_with_queue).saturating_sub(available.credit.to_credit(limits));
            let until_requests_end = if has_part { Duration::ZERO } else { self.meter.mean_duration() };
            let delay = missing.refill_time(limits).max(until_requests_end);

            let retry_at = next.retry_queue.insert(request.cost, delay, now);
            self.pending_write.queued.push(QueuedTicket { ticket: request.ticket, retry_at });
        }
        grants
    }
}

/// Returns true if a large request lacks only the small parts of other gateways, or credit that was lost in rounding.
fn almost_covers(available: Pool, part_of_others: u32, needed: CreditParts) -> bool {
    let expected = available.credit.map(|credit| credit.saturating_add(part_of_others + MAX_ROUNDING_LOSS));
    needed.conversations.max(needed.tokens) > MIN_TRANSFER && expected.covers(needed)
}

// === the budget ===

impl Limiter {
    /// Closes this gateway's leases in the periods that its clock does not show. Those of others stay, because their
    /// clocks may be the right ones.
    fn close_old_leases(&mut self, limits: &KeyLimits, next: &mut Shares, planner: Planner<'_>) {
        let Some(budget) = limits.budget else { return };
        let current_start = next.leases(&planner.now.date.window(budget.period)).map(|leases| leases.start);

        let mut periods = next.periods();
        self.closed_leases.retain(|start, _| periods.iter().any(|leases| leases.start == *start));
        for leases in &mut periods {
            if Some(leases.start) != current_start && leases.is_open(planner.name) {
                let spent = self.meter.used_in_period(leases.start).min(leases.of(planner.name).leased);
                leases.close(planner.name, spent);
                self.closed_leases.insert(leases.start, spent);
            }
        }
        next.set_periods(periods);
    }

    /// Leases a portion of the budget ahead of demand, or as much as a waiting request needs. Gives back what is
    /// unspent if a request waits at another gateway, and none here.
    fn plan_lease(&mut self, limits: &KeyLimits, next: &mut Shares, planner: Planner<'_>) {
        let Some(budget) = limits.budget else { return };
        let window = planner.now.date.window(budget.period);
        let mut leases = next.leases(&window).unwrap_or_else(|| Leases::new(window.start));
        if window != self.lease_window {
            self.apply_leases(window, &leases, planner);
        }
        // A gateway can vanish or return without a change of the entry.
        self.held_by_absent = leases.held_by_absent(|gateway| planner.is_absent(gateway));
        leases.spent_by_ended = leases.spent_by_ended.max(self.spent_by_ended);
        leases.refused_tokens = leases.refused_tokens.max(self.refused_tokens);

        let mut lease = leases.of(planner.name);
        let old_lease = lease.leased;
        let max_lease = budget.tokens.saturating_sub(leases.taken() - old_lease);
        let used = self.meter.budget_used();

        let waiting = self.waiting.iter().filter(|waiting| waiting.state == WaitState::Lease);
        let needed = waiting.map(|waiting| waiting.request.cost.tokens).max().unwrap_or_default();
        let target_unspent = self.wanted_reserve(max_lease.saturating_sub(used), planner.now).max(needed);

        // A reserve within a factor of two of the target is not worth a write. A report is written anyway, so it fills
        // the reserve for an outage of the registry.
        let spent = Some(self.meter.budget_spent());
        let is_report_due = lease.spent != spent && planner.now.uptime >= self.next_report_at;
        let min_unspent = if is_report_due { target_unspent } else { target_unspent.div_ceil(2).max(needed) };
        let tolerated_unspent = min_unspent..=target_unspent.saturating_mul(2);
        let others_lack_budget = next.others(planner.name).any(|share| share.lacks_budget);
        let new_lease = if others_lack_budget && needed == 0 {
            used.min(old_lease)
        } else if tolerated_unspent.contains(&old_lease.saturating_sub(used)) {
            old_lease
        } else {
            // Used tokens stay leased if the budget is lowered, or other gateways would spend them again.
            used.saturating_add(target_unspent).min(max_lease.max(used.min(old_lease)))
        };

        self.leased = self.leased.min(new_lease);
        lease.leased = new_lease;
        next.share_mut(planner.name).lacks_budget = needed > new_lease.saturating_sub(used);

        if is_report_due || (lease.spent != spent && new_lease != old_lease) {
            lease.spent = spent;
            self.pending_write.reports_spent = true;
        }

        leases.by_gateway.insert(planner.name.to_owned(), lease);
        next.set_leases(leases);
    }

    /// Returns the tokens to lease ahead of demand, out of the `rest` of the budget.
    ///
    /// A crash loses the reserve, so it grows only with this gateway's use of the key. Waiting requests count as use,
    /// whatever they wait for. So one write serves a burst, and a request keeps its tokens while it waits for the rates.
    fn wanted_reserve(&mut self, rest: u64, now: Now) -> u64 {
        let waiting: Cost = self.waiting.iter().map(|waiting| waiting.request.cost).sum();
        let unfinished = self.meter.reserved().saturating_add(waiting).tokens;
        let used = self.recent_use.tokens(now.uptime).saturating_add(unfinished);

        let min_reserve = rest / MIN_RESERVE_DIVISOR;
        let max_reserve = rest / (MAX_RESERVE_DIVISOR * u64::from(self.gateway_count));
        used.saturating_mul(RESERVE_PER_USED_TOKEN).max(min_reserve).min(max_reserve)
    }
}
