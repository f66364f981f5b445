//! Decides a request: admits it, lets it wait at this gateway, or tells it when to retry.

use std::time::Duration;

use super::{CapacityRequest, LimitExceeded, Limiter, MAX_FIRST_WAIT, Retry, WaitState, WaitingRequest};
use crate::credit::Credit;
use crate::limit::{Cost, FULL_PART, KeyLimits, Limit};
use crate::meter::{Shortage, Wait};
use crate::moment::Now;
use crate::retry_queue::{MAX_LATE_MILLIS, RetrySlot, round_up_to_seconds};
use crate::shares::POOL_LINGER_MILLIS;

/// Interval in which a waiting request polls, if its wait is not known.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time by which a waiting request may miss its poll, before it is forgotten.
const POLL_GRACE: Duration = Duration::from_secs(1);

/// Time in which the registry confirms a write. After that, it counts as unavailable.
const MAX_WRITE_LATENCY: Duration = Duration::from_millis(1_500);
/// Time for which a request waits for a lease that the budget covers. Many gateways may write to the entry at once.
const MAX_LEASE_WAIT: Duration = Duration::from_secs(10);
/// A request is small if its cost refills within this time at one gateway.
const MAX_SMALL_REFILL_TIME: Duration = Duration::from_secs(1);

// === impl Limiter ===

impl Limiter {
    /// Reserves the cost of a request, until [`Self::settle`].
    ///
    /// # Errors
    /// The limit that the request does not fit into now, and the time at which it may.
    pub fn reserve(&mut self, limits: &KeyLimits, request: CapacityRequest, now: Now) -> Result<(), LimitExceeded> {
        if let Some(limit) = limits.exceeded_by(request.cost) {
            return Err(LimitExceeded { limit, retry: Retry::Never });
        }

        let now = self.shared_time(now);
        self.remove_expired(request.ticket, now);
        let index = self.find_or_add_waiting(request, now);

        let local_limits = self.local_limits(limits, now);
        let set_aside = self.credit_for_others(limits, index, now);
        let Err(shortage) = self.meter.reserve(&local_limits, request.cost, set_aside, now) else {
            self.remove_waiting(index);
            return Ok(());
        };

        let retry = match shortage.limit {
            Limit::Budget => self.wait_for_lease(limits, index, shortage, now),
            Limit::Conversations | Limit::Tokens | Limit::InFlight => self.wait_for_part(limits, index, shortage, now),
        };
        match retry {
            Retry::Poll(delay) => self.waiting[index].expires_at = now.uptime + delay + POLL_GRACE,
            Retry::After(_) | Retry::Never => self.remove_waiting(index),
        }
        Err(LimitExceeded { limit: shortage.limit, retry })
    }

    /// Reserves the cost of a waiting request without checking the limits, for gateways that do not enforce them.
    pub fn force_reserve(&mut self, request: CapacityRequest) {
        self.waiting.retain(|waiting| waiting.request.ticket != request.ticket);
        self.meter.force_reserve(request.cost);
    }

    /// Ends a request that had reserved `cost`. Only `scored` counts as used.
    pub fn settle(&mut self, limits: &KeyLimits, cost: Cost, scored: Cost, now: Now) {
        let local_limits = self.local_limits(limits, now);
        self.meter.settle(&local_limits, cost, scored, now);
        self.recent_use.record(scored.tokens, now.uptime);
    }

    /// Records the duration of a request. It predicts the wait of requests that need open ones to end.
    pub fn record_duration(&mut self, duration: Duration) {
        self.meter.record_duration(duration);
    }
}

// === the list of waiting requests ===

impl Limiter {
    /// Removes the slots and waiting requests whose clients have not come back. Keeps the request that polls now.
    fn remove_expired(&mut self, polling_ticket: u64, now: Now) {
        // A single gateway sees every retry. With several, a client may retry elsewhere, so a late one is not awaited.
        let local_grace = if self.is_only_gateway() { MAX_LATE_MILLIS } else { 0 };
        self.local_queue.remove_overdue(local_grace, now);
        self.shared_queue.remove_overdue(MAX_LATE_MILLIS, now);

        self.waiting.retain(|waiting| waiting.request.ticket == polling_ticket || now.uptime < waiting.expires_at);
    }

    /// Returns the index of a request in `waiting`, and adds it if it is new. A retry claims the slot that was kept for
    /// it.
    fn find_or_add_waiting(&mut self, request: CapacityRequest, now: Now) -> usize {
        if let Some(index) = self.waiting.iter().position(|waiting| waiting.request.ticket == request.ticket) {
            return index;
        }
        self.demand.record_request(request.cost, now.uptime);

        let claimed = self.claimed_slots(&self.waiting);
        let slot = self
            .local_queue
            .find_due(request.cost, &claimed, now)
            .or_else(|| self.shared_queue.find_due(request.cost, &claimed, now));

        let pause = now.uptime.saturating_sub(self.last_arrival);
        self.last_arrival = now.uptime;

        self.waiting.push(WaitingRequest {
            request,
            arrived_at: now.uptime,
            expires_at: now.uptime + POLL_GRACE,
            slot,
            may_be_late: slot.is_none() && pause > Duration::from_millis(MAX_LATE_MILLIS),
            state: WaitState::LocalRefill,
            is_granted: false,
        });
        self.waiting.len() - 1
    }

    /// Removes a waiting request, and frees its slot.
    fn remove_waiting(&mut self, index: usize) {
        let Some(slot) = self.waiting.remove(index).slot else { return };

        let was_local = self.local_queue.remove(slot);
        if !was_local {
            self.used_slots.push(slot);
        }
    }

    /// Returns the slots that were used, and those that these `waiting` requests have claimed.
    fn claimed_slots(&self, waiting: &[WaitingRequest]) -> Vec<RetrySlot> {
        let of_waiting = waiting.iter().filter_map(|waiting| waiting.slot);
        self.used_slots.iter().copied().chain(of_waiting).collect()
    }

    /// Returns the credit that the waiting request at `index` has to leave for:
    /// - requests that came before it and wait for this gateway's part,
    /// - requests for which this gateway has taken credit from the pool,
    /// - requests in the local retry queue.
    fn credit_for_others(&self, limits: &KeyLimits, index: usize, now: Now) -> Credit {
        let mut credit = Credit::default();
        for (other_index, other) in self.waiting.iter().enumerate() {
            let is_ahead = other_index < index && other.state == WaitState::LocalRefill;
            if is_ahead || (other.is_granted && other_index != index) {
                credit = credit.saturating_add(other.request.cost.into());
            }
        }
        if self.local_queue.is_empty() {
            return credit;
        }

        let claimed = self.claimed_slots(&self.waiting[..=index]);
        let slot = self.waiting[index].slot;
        credit.saturating_add(self.local_queue.credit_to_set_aside(&limits.scaled(self.part), &claimed, slot, now))
    }
}

// === requests that do not fit ===

impl Limiter {
    /// Decides a request that exceeds this gateway's part of the rates or of the tokens in flight.
    fn wait_for_part(&mut self, limits: &KeyLimits, index: usize, shortage: Shortage, now: Now) -> Retry {
        self.demand.record_shortage();
        let waiting = self.waiting[index];

        if let WaitState::Queued { retry_at } = waiting.state {
            let delay = Duration::from_millis(retry_at.saturating_sub(now.unix_millis));
            return Retry::After(round_up_to_seconds(delay));
        }

        let waits_for_refill = waiting.state == WaitState::LocalRefill && shortage.limit != Limit::InFlight;
        let is_local = self.is_only_gateway() || (waits_for_refill && self.can_serve_locally(limits, &waiting));
        if is_local && self.has_usual_part() {
            return self.wait_for_local_refill(limits, &waiting, shortage, now);
        }

        // By now a write would have granted credit or a slot, so the registry is unavailable.
        if waiting.waited(now) >= waiting.max_wait() + MAX_WRITE_LATENCY {
            let refill_time = Credit::from(waiting.request.cost).refill_time(limits);
            return Retry::After(round_up_to_seconds(refill_time));
        }

        self.waiting[index].state = WaitState::Pool;
        Retry::Poll(POLL_INTERVAL)
    }

    /// Returns true if this gateway's part tells how long a request waits. After a start it has none yet, and a wait at
    /// that rate would last for hours.
    fn has_usual_part(&self) -> bool {
        if self.is_only_gateway() {
            return self.part == FULL_PART;
        }
        self.meter.is_refill_paused() || self.part >= FULL_PART / (2 * self.gateway_count.max(1))
    }

    /// Returns true if a request is so small that this gateway can serve it soon without the others.
    ///
    /// This is not so if the key was idle, as other gateways then have credit. It is not so either if larger requests
    /// wait, as all of them take turns. Nor is it so for a late retry whose credit has refilled in the pool.
    fn can_serve_locally(&self, limits: &KeyLimits, waiting: &WaitingRequest) -> bool {
        let is_small = |cost: Cost| self.refill_time_at_equal_part(limits, cost) <= MAX_SMALL_REFILL_TIME;
        let has_shared_slot = waiting.slot.is_some_and(|slot| self.shared_queue.contains(slot));
        let has_credit_in_pool = waiting.may_be_late && self.meter.is_refill_paused();

        self.demand.had_shortage_before()
            && !has_shared_slot
            && !has_credit_in_pool
            && is_small(waiting.request.cost)
            && self.shared_queue.costs().all(is_small)
    }

    /// Lets a request wait for this gateway's part to refill. If that takes too long, gives it a local slot.
    fn wait_for_local_refill(
        &mut self,
        limits: &KeyLimits,
        waiting: &WaitingRequest,
        shortage: Shortage,
        now: Now,
    ) -> Retry {
        let cost = waiting.request.cost;
        let refill_time = self.refill_time_at_equal_part(limits, cost);
        let queue_millis = if waiting.slot.is_some() { 0 } else { self.local_queue.millis_until_ready(now) };

        let delay = if self.meter.is_refill_paused() && !self.is_only_gateway() {
            // This gateway gets its part back when no request waits for the pool any more.
            let pooled_millis = self.shared_queue.millis_until_ready(now) + POOL_LINGER_MILLIS;
            refill_time + Duration::from_millis(queue_millis.max(pooled_millis))
        } else if queue_millis > 0 {
            refill_time + Duration::from_millis(queue_millis)
        } else {
            shortage.wait.duration()
        };

        if waiting.waited(now).saturating_add(delay) > waiting.max_wait() {
            self.local_queue.insert(cost, delay, now);
            return Retry::After(round_up_to_seconds(delay));
        }
        match shortage.wait {
            Wait::Exact(_) => Retry::Poll(delay),
            Wait::Estimated(_) => Retry::Poll(delay.min(POLL_INTERVAL)),
        }
    }

    /// Returns the time in which a cost refills at one gateway, if all gateways have equal parts.
    fn refill_time_at_equal_part(&self, limits: &KeyLimits, cost: Cost) -> Duration {
        let equal_part = FULL_PART / self.gateway_count.max(1);
        Credit::from(cost).refill_time(&limits.scaled(equal_part))
    }

    /// Decides a request that exceeds this gateway's lease of the budget.
    fn wait_for_lease(&mut self, limits: &KeyLimits, index: usize, shortage: Shortage, now: Now) -> Retry {
        let waiting = self.waiting[index];
        let tokens = waiting.request.cost.tokens;

        let budget = limits.get(Limit::Budget).unwrap_or_default();
        let budget_of_others = if self.lease_window.contains(&now.date) { self.budget_of_others } else { 0 };
        let available = budget.saturating_sub(budget_of_others).saturating_sub(self.meter.budget_used());

        let fits = tokens <= available;
        // Other gateways can return their unspent leases. Together these are smaller than what is available.
        let may_fit_later = !self.is_only_gateway() && available > 0 && tokens / 2 <= available;
        let max_wait = if fits && self.has_read_shares && !self.is_offline { MAX_LEASE_WAIT } else { MAX_FIRST_WAIT };
        if (fits || may_fit_later || !self.has_read_shares) && waiting.waited(now) < max_wait {
            self.waiting[index].state = WaitState::Lease;
            return Retry::Poll(POLL_INTERVAL);
        }

        if !fits {
            self.refused_tokens = self.refused_tokens.max(Some(tokens));
        }
        let delay = if fits { Duration::ZERO } else { shortage.wait.duration() };
        Retry::After(round_up_to_seconds(delay))
    }
}
