//! The queue of requests that were told to retry.
//!
//! Each request has a slot. Credit is set aside for the slots, so that the first rejected request is admitted first. A
//! retry carries no id: it is recognized by its cost and its time.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::credit::Credit;
use crate::limit::{Cost, KeyLimits};
use crate::moment::Now;

/// Slots, sorted by the time of the retry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(transparent)]
pub(crate) struct RetryQueue {
    slots: Vec<RetrySlot>,
}

/// The slot of one request. The registry stores it as four numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "[u64; 4]", into = "[u64; 4]")]
pub(crate) struct RetrySlot {
    /// Time at which there is enough credit, in milliseconds since 1970.
    ready_at: u64,
    /// Time of the retry, in milliseconds since 1970. It is after `ready_at`, because clients are told whole seconds.
    retry_at: u64,
    cost: Cost,
}

/// Maximum number of slots, as the registry accepts 16 KiB for a key. Further requests get none.
const MAX_SLOTS: usize = 100;

/// Time by which a retry may come too early, because the clocks of gateways differ.
const MAX_EARLY_MILLIS: u64 = 50;
/// Time by which a retry may come too late, before it loses its slot.
pub(crate) const MAX_LATE_MILLIS: u64 = 2_000;

const NANOS_PER_MILLI: u128 = 1_000_000;

// === impl RetryQueue ===

impl RetryQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(crate) fn contains(&self, slot: RetrySlot) -> bool {
        self.slots.contains(&slot)
    }

    /// Adds a slot for a request that fits after `wait`. Returns the time of its retry, in milliseconds since 1970.
    pub(crate) fn insert(&mut self, cost: Cost, wait: Duration, now: Now) -> u64 {
        let ready_at = now.unix_millis_after(wait);
        let retry_at = now.unix_millis_after(round_up_to_seconds(wait));

        if self.slots.len() < MAX_SLOTS {
            let index = self.slots.partition_point(|slot| slot.retry_at <= retry_at);
            self.slots.insert(index, RetrySlot { ready_at, retry_at, cost });
        }
        retry_at
    }

    /// Removes a slot. Returns false if it is not in the queue.
    pub(crate) fn remove(&mut self, slot: RetrySlot) -> bool {
        let Some(index) = self.slots.iter().position(|other| *other == slot) else { return false };
        self.slots.remove(index);
        true
    }

    /// Removes the slots of requests that are more than `grace_millis` late.
    pub(crate) fn remove_overdue(&mut self, grace_millis: u64, now: Now) {
        self.slots.retain(|slot| now.unix_millis <= slot.retry_at.saturating_add(grace_millis));
    }

    /// Returns a slot with this cost that is due now. Skips the slots that other requests have `claimed`.
    pub(crate) fn find_due(&self, cost: Cost, claimed: &[RetrySlot], now: Now) -> Option<RetrySlot> {
        self.slots
            .iter()
            .take_while(|slot| slot.retry_at <= now.unix_millis + MAX_EARLY_MILLIS)
            .find(|slot| slot.cost == cost && !claimed.contains(slot))
            .copied()
    }

    /// Returns the milliseconds until there is enough credit for all slots.
    pub(crate) fn millis_until_ready(&self, now: Now) -> u64 {
        let last_ready_at = self.slots.iter().map(|slot| slot.ready_at).max().unwrap_or_default();
        last_ready_at.saturating_sub(now.unix_millis)
    }

    /// Returns the cost of each slot.
    pub(crate) fn costs(&self) -> impl Iterator<Item = Cost> {
        self.slots.iter().map(|slot| slot.cost)
    }

    /// Returns the total cost of the slots that are due by this time.
    pub(crate) fn cost_due_by(&self, unix_millis: u64) -> Cost {
        self.slots.iter().filter(|slot| slot.retry_at <= unix_millis).map(|slot| slot.cost).sum()
    }

    /// Returns the credit that a request must leave now, so that each slot has enough when it is due.
    ///
    /// Slots in `claimed` do not count. If the request has a slot itself, only earlier ones count.
    pub(crate) fn credit_to_set_aside(
        &self,
        limits: &KeyLimits,
        claimed: &[RetrySlot],
        request_slot: Option<RetrySlot>,
        now: Now,
    ) -> Credit {
        let is_ahead = |slot: &RetrySlot| request_slot.is_none_or(|request| slot.retry_at < request.retry_at);
        let slots_ahead = self.slots.iter().filter(|slot| !claimed.contains(slot) && is_ahead(slot));

        let mut needed = Credit::default();
        let mut max_deficit = Credit::default();
        for slot in slots_ahead {
            needed = needed.saturating_add(slot.cost.into());

            let nanos_left = u128::from(slot.retry_at.saturating_sub(now.unix_millis)) * NANOS_PER_MILLI;
            let deficit = needed.saturating_sub(Credit::refilled_in(nanos_left, limits));
            max_deficit = max_deficit.zip_with(deficit, u128::max);
        }
        max_deficit
    }
}

// === impl RetrySlot ===

impl From<[u64; 4]> for RetrySlot {
    fn from([ready_at, retry_at, conversations, tokens]: [u64; 4]) -> Self {
        Self { ready_at, retry_at, cost: Cost { conversations, tokens } }
    }
}

impl From<RetrySlot> for [u64; 4] {
    fn from(slot: RetrySlot) -> Self {
        [slot.ready_at, slot.retry_at, slot.cost.conversations, slot.cost.tokens]
    }
}

/// Rounds a wait up to whole seconds, and to at least one, as clients are told it.
pub(crate) fn round_up_to_seconds(wait: Duration) -> Duration {
    let seconds = wait.as_secs().saturating_add(u64::from(wait.subsec_nanos() > 0));
    Duration::from_secs(seconds.max(1))
}
