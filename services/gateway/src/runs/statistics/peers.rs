//! The shares of runs that the registry holds, and the gateways that are alive.

use std::collections::{BTreeSet, HashMap};

use super::stored::StoredShare;
use super::view::RunShare;
use crate::metrics::Owner;

/// This gateway's copy of them.
#[derive(Default)]
pub(crate) struct PeerShares {
    /// The shares by their id, also those of this gateway.
    pub(crate) shares: HashMap<String, StoredShare>,
    /// The name and the address of this gateway, and those of all that are registered.
    pub(crate) own_gateway: String,
    pub(crate) live_gateways: BTreeSet<String>,
}

impl PeerShares {
    /// Returns the shares of a run, except for the one that this gateway has in a newer state.
    pub(super) fn of_run(&self, run: &Owner, own_id: Option<&String>) -> Vec<RunShare<'_>> {
        let mut found = Vec::new();
        for (id, StoredShare { head, sealed, .. }) in &self.shares {
            if head.run == *run && Some(id) != own_id {
                found.push(RunShare {
                    gateway: &head.gateway,
                    is_unreachable: !head.is_closed && !self.live_gateways.contains(&head.gateway),
                    totals: &head.totals,
                    points: sealed.points.iter().chain(&head.tail.points).collect(),
                });
            }
        }
        found
    }

    /// Returns the id of each share with the time of its run's last call. Those that matter most come first.
    pub(crate) fn newest_first(&self) -> Vec<(&str, f64)> {
        let mut shares = Vec::from_iter(&self.shares);
        shares.sort_by(|(_, a), (_, b)| b.head.totals.updated_at.total_cmp(&a.head.totals.updated_at));

        let mut last_calls = HashMap::new();
        let mut ordered = Vec::new();
        for (id, StoredShare { head, .. }) in shares {
            ordered.push((id.as_str(), *last_calls.entry(&head.run).or_insert(head.totals.updated_at)));
        }
        ordered.sort_by(|a, b| b.1.total_cmp(&a.1));
        ordered
    }
}
