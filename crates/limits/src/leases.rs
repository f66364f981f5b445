//! The division of a budget among gateways, for one day or month.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::moment::Moment;

/// The leases of one period, and the tokens that no lease holds any more.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Leases {
    /// Start of the day or month.
    #[serde(rename = "since")]
    pub(crate) start: Moment,
    #[serde(rename = "gateways")]
    pub(crate) by_gateway: BTreeMap<String, Lease>,
    /// Tokens of gateways that have ended or have left the period, including those that are written off.
    #[serde(rename = "spent")]
    pub(crate) spent_by_ended: u64,
    /// Tokens that lost gateways had leased, and not reported as spent. It is only shown.
    pub(crate) written_off: u64,
    /// Tokens of a request that the budget has refused. It is only shown, and decides no request.
    #[serde(rename = "refused")]
    pub(crate) refused_tokens: Option<u64>,
}

/// The tokens that one gateway may spend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Lease {
    /// Tokens that are leased, including those that were spent.
    pub(crate) leased: u64,
    /// Tokens that were spent, as last reported. It is only shown, and decides no request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spent: Option<u64>,
}

// === impl Leases ===

impl Leases {
    /// Begins a period.
    pub(crate) fn new(start: Moment) -> Self {
        Self { start, by_gateway: BTreeMap::new(), spent_by_ended: 0, written_off: 0, refused_tokens: None }
    }

    /// Returns the lease of a gateway. It is empty if the gateway has none.
    pub(crate) fn of(&self, gateway: &str) -> Lease {
        self.by_gateway.get(gateway).copied().unwrap_or_default()
    }

    /// Ends the lease of a gateway. `spent` tokens of it stay spent.
    pub(crate) fn close(&mut self, gateway: &str, spent: u64) {
        let lease = self.by_gateway.remove(gateway).unwrap_or_default();
        self.spent_by_ended = self.spent_by_ended.saturating_add(spent.min(lease.leased));
    }

    /// Returns true if a gateway has a lease that is not closed, even one without tokens.
    pub(crate) fn is_open(&self, gateway: &str) -> bool {
        self.by_gateway.contains_key(gateway)
    }

    /// Counts the whole lease of a lost gateway as spent, because nobody knows what it has used.
    pub(crate) fn write_off(&mut self, gateway: &str) {
        let lease = self.of(gateway);
        self.written_off = self.written_off.saturating_add(lease.leased.saturating_sub(lease.spent.unwrap_or(0)));
        self.close(gateway, lease.leased);
    }

    /// Returns the tokens that count as spent.
    pub(crate) fn spent(&self) -> u64 {
        self.by_gateway.values().map(Lease::counted).fold(self.spent_by_ended, u64::saturating_add)
    }

    /// Returns the tokens that absent gateways have leased, and that do not count as spent.
    pub(crate) fn held_by_absent(&self, is_absent: impl Fn(&str) -> bool) -> u64 {
        let absent = self.by_gateway.iter().filter(|(gateway, _)| is_absent(gateway));
        absent.map(|(_, lease)| lease.leased.saturating_sub(lease.counted())).fold(0, u64::saturating_add)
    }

    /// Returns the tokens that are leased, or were spent by gateways that have ended.
    pub(crate) fn taken(&self) -> u64 {
        self.by_gateway.values().map(|lease| lease.leased).fold(self.spent_by_ended, u64::saturating_add)
    }
}

// === impl Lease ===

impl Lease {
    /// Returns the tokens that count as spent. A lease without a report counts as a whole.
    pub(crate) fn counted(&self) -> u64 {
        self.spent.unwrap_or(self.leased)
    }
}
