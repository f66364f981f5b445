//! The registry's entry for a key, which says how gateways have divided its limits.
//!
//! A gateway changes an entry only if it has read its latest revision. The sum of all parts therefore never exceeds the
//! limits, whichever writes get lost.
//!
//! - Rates: each gateway has a part, and the rest is the pool. A part that changes hands goes through the pool, with
//!   its unused credit. While requests wait for more than their gateway has, the pool holds everything, and each
//!   request takes what it needs.
//! - Budget: each gateway has a lease, in the day or month that its own clock shows. The entry keeps several periods,
//!   so a wrong clock neither ends nor resets the period of the other gateways. A gateway closes its own lease in a
//!   period that it has left, so that the entry has one lease for each gateway.
//!
//! Entries that were stored before 0.10.0 have only the latest period, and some neither credit nor a retry queue. A
//! missing field means none.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::balance::{Balance, Tally};
use crate::budget::BudgetLimit;
use crate::credit::CreditParts;
use crate::leases::{Lease, Leases};
use crate::limit::FULL_PART;
use crate::moment::{Moment, Now};
use crate::retry_queue::RetryQueue;

/// The division of a key's limits among gateways. The default is the entry of a key that was never used.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Shares {
    gateways: BTreeMap<String, GatewayShare>,

    /// The same time as `pool_updated_millis` in whole seconds. Version 1 of the format has only this field.
    #[serde(rename = "freed")]
    pool_updated: Moment,
    /// Time at which the pool had `pool_credit`, in milliseconds since 1970. It has refilled since.
    #[serde(rename = "freed_millis", default)]
    pool_updated_millis: u64,
    #[serde(rename = "credit", default)]
    pool_credit: CreditParts,
    /// Time until which the rates stay in the pool, in milliseconds since 1970.
    #[serde(rename = "busy", default)]
    pub(crate) pooled_until: u64,

    // The fields of the latest period's `Leases`, at the places where an entry with one period has them.
    #[serde(rename = "since")]
    budget_start: Moment,
    #[serde(rename = "spent")]
    spent_by_ended: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    written_off: Option<u64>,
    #[serde(rename = "refused", default, skip_serializing_if = "Option::is_none")]
    refused_tokens: Option<u64>,
    /// The periods before that one, oldest first.
    #[serde(rename = "earlier", default, skip_serializing_if = "Vec::is_empty")]
    earlier_periods: Vec<Leases>,

    /// Requests that were told to retry, at any gateway.
    #[serde(rename = "line", default, skip_serializing_if = "RetryQueue::is_empty")]
    pub(crate) retry_queue: RetryQueue,
}

/// The share of one gateway.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct GatewayShare {
    /// Part of the rates.
    pub(crate) part: u32,
    /// Part of the rates that would meet the recent demand.
    #[serde(rename = "wants")]
    pub(crate) wanted_part: u32,
    /// The lease in the latest period.
    #[serde(flatten)]
    lease: Lease,
    /// Credit that came with the part.
    #[serde(rename = "took", default)]
    pub(crate) initial_credit: CreditParts,
    /// A number that increases with each new part, so that the gateway takes its credit only once.
    #[serde(rename = "turn", default)]
    pub(crate) part_version: u64,
    /// True if the part does not refill at the gateway, but in the pool.
    #[serde(rename = "is_still", default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) refill_paused: bool,
    /// True if requests wait there for the rates that other gateways have.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_rate: bool,
    /// True if requests wait there for a larger lease.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_budget: bool,
}

/// A new part for a gateway, with the credit that moves between the gateway and the pool.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PartChange {
    pub(crate) part: u32,
    pub(crate) to_pool: CreditParts,
    pub(crate) from_pool: CreditParts,
    pub(crate) refill_paused: bool,
}

/// The part of the rates that no gateway has, with its credit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pool {
    pub(crate) part: u32,
    pub(crate) credit: CreditParts,
}

/// The gateway that reads or changes an entry, and what it knows.
#[derive(Debug, Clone, Copy)]
pub struct Planner<'a> {
    /// Name of the gateway.
    pub name: &'a str,
    /// Names of all live gateways, including this one.
    pub live_gateways: &'a BTreeSet<String>,
    /// The current time.
    pub now: Now,
}

/// Part of the rates that is divided regardless of demand, so that the first request of an idle gateway need not wait.
const IDLE_PART: u32 = FULL_PART / 32;

/// Time for which the rates stay in the pool after the last request has waited.
pub(crate) const POOL_LINGER_MILLIS: u64 = 5_000;

/// Maximum number of periods in an entry: the right one, and those of two wrong clocks.
const MAX_PERIODS: usize = 3;

const MILLIS_PER_MINUTE: u64 = 60_000;

// === impl Planner ===

impl Planner<'_> {
    /// Returns true for another gateway that is not live.
    pub(crate) fn is_absent(&self, gateway: &str) -> bool {
        gateway != self.name && !self.live_gateways.contains(gateway)
    }
}

// === impl Shares ===

impl Default for Shares {
    fn default() -> Self {
        Self {
            gateways: BTreeMap::new(),
            pool_updated: Moment::new(0),
            pool_updated_millis: 0,
            pool_credit: CreditParts::ZERO,
            pooled_until: 0,
            budget_start: Moment::new(0),
            spent_by_ended: 0,
            written_off: None,
            refused_tokens: None,
            earlier_periods: Vec::new(),
            retry_queue: RetryQueue::default(),
        }
    }
}

impl Shares {
    /// Returns true if requests at any gateway wait for what other gateways have.
    pub fn has_waiting_requests(&self) -> bool {
        self.gateways.values().any(|share| share.lacks_rate || share.lacks_budget)
    }

    /// Returns the share of a gateway. It is empty if the gateway has none.
    pub(crate) fn share(&self, gateway: &str) -> GatewayShare {
        self.gateways.get(gateway).copied().unwrap_or_default()
    }

    /// Returns the share of a gateway, and adds an empty one if it has none.
    pub(crate) fn share_mut(&mut self, gateway: &str) -> &mut GatewayShare {
        self.gateways.entry(gateway.to_owned()).or_default()
    }

    /// Returns the shares of all gateways except this one.
    pub(crate) fn others(&self, gateway: &str) -> impl Iterator<Item = &GatewayShare> {
        self.gateways.iter().filter(move |(name, _)| *name != gateway).map(|(_, share)| share)
    }

    /// Removes a gateway that has ended. Its part goes to the pool, and `close` ends its lease in each period.
    pub(crate) fn remove_gateway(&mut self, gateway: &str, now: Now, close: impl FnMut(&mut Leases)) {
        if !self.gateways.contains_key(gateway) {
            return;
        }

        let mut periods = self.periods();
        periods.iter_mut().for_each(close);
        self.set_periods(periods);

        self.change_part(gateway, PartChange::default(), now);
        self.gateways.remove(gateway);
    }

    /// Returns the entry without a gateway that no longer enforces these limits. What it has reported stays spent.
    #[must_use]
    pub fn without(&self, gateway: &str, now: Now) -> Self {
        let mut next = self.clone();
        next.remove_gateway(gateway, now, |leases| leases.close(gateway, leases.of(gateway).counted()));
        next
    }

    /// Returns the gateways that have a share, but are not live.
    pub(crate) fn absent_gateways(&self, planner: Planner<'_>) -> Vec<String> {
        self.gateways.keys().filter(|gateway| planner.is_absent(gateway)).cloned().collect()
    }

    /// Takes everything from an absent gateway except its leases. Nobody yields to its requests any more.
    pub(crate) fn suspend_gateway(&mut self, gateway: &str, now: Now) {
        if self.share(gateway).part > 0 {
            self.change_part(gateway, PartChange::default(), now);
        }
        let share = self.share_mut(gateway);
        *share = GatewayShare { lease: share.lease, part_version: share.part_version, ..GatewayShare::default() };
    }
}

// === the rates ===

impl Shares {
    /// Returns the pool, with the credit that has refilled up to `now`.
    pub(crate) fn pool(&self, now: Now) -> Pool {
        let assigned = self.gateways.values().map(|share| share.part).fold(0, u32::saturating_add);
        let part = FULL_PART.saturating_sub(assigned);

        let paused = self.gateways.values().filter(|share| share.refill_paused);
        let refilling_part = u64::from(part) + paused.map(|share| u64::from(share.part)).sum::<u64>();

        let updated_millis = self.pool_updated_millis.max(self.pool_updated.unix_millis());
        let elapsed_millis = now.unix_millis.saturating_sub(updated_millis).min(MILLIS_PER_MINUTE);
        let refilled = (refilling_part * elapsed_millis / MILLIS_PER_MINUTE) as u32;

        Pool { part, credit: self.pool_credit.map(|credit| credit.saturating_add(refilled).min(part)) }
    }

    /// Gives a gateway a new part, and moves credit between the gateway and the pool.
    pub(crate) fn change_part(&mut self, gateway: &str, change: PartChange, now: Now) {
        let old_credit = self.pool(now).credit;

        let share = self.share_mut(gateway);
        share.part = change.part;
        share.initial_credit = change.from_pool;
        share.refill_paused = change.refill_paused;
        share.part_version += 1;

        // The clocks of gateways differ. With the latest of them, nothing refills twice.
        self.pool_updated = self.pool_updated.max(now.date);
        self.pool_updated_millis = self.pool_updated_millis.max(self.pool_updated.unix_millis()).max(now.unix_millis);

        let pool_part = self.pool(now).part;
        let new_credit = old_credit.saturating_add(change.to_pool).saturating_sub(change.from_pool);
        self.pool_credit = new_credit.map(|credit| credit.min(pool_part));
    }

    /// Returns the latest time that a gateway has written, in milliseconds since 1970.
    pub(crate) fn latest_millis(&self) -> u64 {
        self.pool_updated_millis.max(self.pooled_until.saturating_sub(POOL_LINGER_MILLIS))
    }

    /// Counts all credit that the pool had at this time as used, unless the pool was updated later.
    pub(crate) fn empty_pool_at(&mut self, unix_millis: u64) {
        if self.pool_updated_millis < unix_millis {
            self.pool_updated_millis = unix_millis;
            self.pool_credit = CreditParts::ZERO;
        }
    }

    /// Returns the max-min fair part of the planner.
    ///
    /// Each gateway gets its demand and a margin. If the rates do not suffice, those that want the most get equal
    /// parts. Anything that is left is divided evenly.
    pub(crate) fn fair_part(&self, planner: Planner<'_>) -> u32 {
        let gateway_count = u32::try_from(planner.live_gateways.len()).unwrap_or(u32::MAX).max(1);
        let need_of = |gateway: &str| {
            let wanted = self.share(gateway).wanted_part;
            let margin = wanted / 4 + IDLE_PART / gateway_count;
            (wanted + margin).min(FULL_PART)
        };

        let planner_need = need_of(planner.name);
        let mut needs: Vec<u32> = planner.live_gateways.iter().map(|gateway| need_of(gateway)).collect();
        needs.sort_unstable();

        let mut unassigned = FULL_PART;
        let mut planner_part = 0;
        for (need, gateways_left) in needs.into_iter().zip((1..=gateway_count).rev()) {
            let part = need.min(unassigned / gateways_left);
            unassigned -= part;
            if need <= planner_need {
                planner_part = part;
            }
        }

        planner_part + unassigned / gateway_count
    }

    /// Returns the total part of all gateways except this one.
    pub(crate) fn part_of_others(&self, gateway: &str) -> u32 {
        self.others(gateway).map(|share| share.part).fold(0, u32::saturating_add)
    }
}

// === the budget ===

impl Shares {
    /// Returns the leases of a day or month. Those of a day go on if the budget becomes a monthly one.
    pub(crate) fn leases(&self, window: &Range<Moment>) -> Option<Leases> {
        self.periods().into_iter().rfind(|leases| window.contains(&leases.start))
    }

    /// Stores the leases of a period. A new period may take the place of the oldest other one.
    pub(crate) fn set_leases(&mut self, leases: Leases) {
        let mut periods = self.periods();
        periods.retain(|other| other.start != leases.start && *other != Leases::new(other.start));
        periods.drain(..periods.len().saturating_sub(MAX_PERIODS - 1));

        periods.insert(periods.partition_point(|other| other.start < leases.start), leases);
        self.set_periods(periods);
    }

    /// Returns true if a gateway has a lease in any period.
    pub(crate) fn has_lease(&self, gateway: &str) -> bool {
        self.periods().iter().any(|leases| leases.of(gateway).leased > 0)
    }

    /// Returns the balance of a budget, as the gateways have reported it.
    pub fn balance(&self, budget: BudgetLimit, live_gateways: &BTreeSet<String>, date: Moment) -> Balance {
        let leases = self.leases(&date.window(budget.period)).unwrap_or_else(|| Leases::new(date));
        let tally = Tally {
            spent: leases.spent(),
            written_off: leases.written_off,
            held_by_absent: leases.held_by_absent(|gateway| !live_gateways.contains(gateway)),
            refused: leases.refused_tokens,
        };
        Balance::new(budget, tally, date)
    }

    /// Returns all periods, oldest first.
    pub(crate) fn periods(&self) -> Vec<Leases> {
        let with_lease = self.gateways.iter().filter(|(_, share)| share.lease != Lease::default());
        let latest = Leases {
            start: self.budget_start,
            by_gateway: with_lease.map(|(name, share)| (name.clone(), share.lease)).collect(),
            spent_by_ended: self.spent_by_ended,
            written_off: self.written_off.unwrap_or(0),
            refused_tokens: self.refused_tokens,
        };
        self.earlier_periods.iter().cloned().chain([latest]).collect()
    }

    /// Replaces all periods, oldest first.
    pub(crate) fn set_periods(&mut self, mut periods: Vec<Leases>) {
        let Some(latest) = periods.pop() else { return };

        for (name, share) in &mut self.gateways {
            share.lease = latest.of(name);
        }
        self.budget_start = latest.start;
        self.spent_by_ended = latest.spent_by_ended;
        self.written_off = (latest.written_off > 0).then_some(latest.written_off);
        self.refused_tokens = latest.refused_tokens;
        self.earlier_periods = periods;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_written_as_other_releases_read_it() {
        let stored = concat!(
            r#"{"gateways":{"a":{"part":1,"wants":2,"leased":3,"took":[4,5],"turn":6,"#,
            r#""is_still":true,"lacks_rate":true,"lacks_budget":true}},"#,
            r#""freed":"2027-01-31T12:00:00Z","freed_millis":7,"credit":[8,9],"busy":10,"#,
            r#""since":"2027-01-31T00:00:00Z","spent":11,"line":[[12,13,14,15]]}"#,
        );

        let shares: Shares = serde_json::from_str(stored).unwrap();

        assert_eq!(shares.pool_credit, CreditParts { conversations: 8, tokens: 9 });
        assert_eq!(serde_json::to_string(&shares).unwrap(), stored);
    }

    #[test]
    fn the_three_periods_of_a_release_are_read_and_written_again() {
        let stored = include_str!("../../../tests/stored/0.10.0/budget.json");
        let budget = "100000/day".parse::<crate::Budget>().unwrap().into();

        let shares: Shares = serde_json::from_str(stored).unwrap();

        let spent = [29, 30, 31]
            .map(|day| shares.balance(budget, &BTreeSet::new(), format!("2027-01-{day}").parse().unwrap()).spent);
        assert_eq!(spent, [29, 30, 31]);
        assert_eq!(serde_json::to_string(&shares).unwrap(), stored);
    }

    #[test]
    fn fields_that_a_stored_entry_lacks_are_empty() {
        let stored = r#"{"gateways":{},"freed":"1970-01-01T00:00:00Z","since":"1970-01-01T00:00:00Z","spent":0}"#;

        assert_eq!(serde_json::from_str::<Shares>(stored).unwrap(), Shares::default());
    }
}
