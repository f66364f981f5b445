//! The shares of runs that the registry holds, and the gateways that are alive.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use proto::shard::v1::{GatewayRecord, VanishedProcess};
use tokio::time::Instant;

use super::stored::StoredShare;
use super::view::RunShare;
use crate::runs::id::RunId;

/// This gateway's copy of them.
#[derive(Default)]
pub(crate) struct PeerShares {
    /// The shares by their id, also those of this gateway.
    pub(crate) shares: HashMap<String, StoredShare>,
    /// The name and the address of this gateway.
    pub(crate) own_gateway: String,
    /// The incarnation of this process, and those of all registered gateways. A restart keeps only the name.
    pub(crate) own_process: String,
    pub(crate) live_processes: HashSet<String>,
    /// Those of all that are registered, each with the [minutes](crate::clocks) of its clock.
    pub(crate) live_gateways: BTreeMap<String, u64>,
    /// Those whose record has ended without a shutdown, each with the time until which it is listed.
    vanished_gateways: BTreeMap<String, Instant>,
}

/// The owner, the times and the size of a stored share.
#[derive(Clone, Copy)]
pub(crate) struct ShareAge<'a> {
    pub(crate) id: &'a str,
    pub(crate) run: &'a RunId,
    pub(crate) started_at: f64,
    pub(crate) updated_at: f64,
    pub(crate) bytes: usize,
}

/// Time for which a gateway that has vanished is listed. Its successor may have another name.
const VANISHED_MAX_AGE: Duration = Duration::from_secs(3600);
/// Time for which the records of others may still list a gateway that has shut down since. They are ignored meanwhile.
const MAX_RECORD_LAG: Duration = Duration::from_secs(60);

impl PeerShares {
    /// Takes the records of all gateways, and the one that has just ended.
    pub(crate) fn set_gateways(&mut self, records: impl Iterator<Item = GatewayRecord>, ended: Option<GatewayRecord>) {
        let now = Instant::now();
        self.live_gateways.clear();
        for record in records {
            self.live_gateways.insert(record.name, record.clock_minutes);
            for VanishedProcess { name, minutes_left, .. } in record.vanished_gateways {
                let time_left = Duration::from_secs(minutes_left.saturating_mul(60)).min(VANISHED_MAX_AGE);
                self.vanished_gateways.entry(name).or_insert(now + time_left);
            }
        }
        if let Some(GatewayRecord { name, is_leaving: Some(is_leaving), .. }) = ended {
            self.vanished_gateways.insert(name, if is_leaving { now } else { now + VANISHED_MAX_AGE });
        }
        self.vanished_gateways
            .retain(|name, until| !self.live_gateways.contains_key(name) && now < *until + MAX_RECORD_LAG);
    }

    /// Returns the other gateways that have left without a shutdown, each with the time for which it stays listed.
    pub(crate) fn vanished_gateways(&self) -> BTreeMap<String, Duration> {
        let now = Instant::now();
        let listed = self.vanished_gateways.iter().filter(|(name, until)| now < **until && **name != self.own_gateway);
        listed.map(|(name, until)| (name.clone(), *until - now)).collect()
    }

    /// Returns the shares of a run, except for the one that this gateway has in a newer state.
    pub(super) fn of_run(&self, run: &RunId, own_id: Option<&String>) -> Vec<RunShare<'_>> {
        let mut found = Vec::new();
        for (id, StoredShare { head, sealed, .. }) in &self.shares {
            if head.run == *run && Some(id) != own_id {
                let is_live = match &head.process {
                    Some(process) => self.live_processes.contains(process),
                    None => !head.is_closed && self.live_gateways.contains_key(&head.gateway),
                };
                found.push(RunShare {
                    gateway: &head.gateway,
                    is_live,
                    is_unreachable: !head.is_closed && !is_live,
                    totals: &head.totals,
                    points: sealed.points.iter().chain(&head.tail.points).collect(),
                });
            }
        }
        found
    }

    /// Returns the facts that decide which shares the registry keeps. `bytes` measures a share by its id.
    pub(crate) fn ages(&self, bytes: impl Fn(&str) -> usize) -> Vec<ShareAge<'_>> {
        let ages = self.shares.iter().map(|(id, StoredShare { head, .. })| ShareAge {
            id,
            run: &head.run,
            started_at: head.totals.started_at,
            updated_at: head.totals.updated_at,
            bytes: bytes(id),
        });
        ages.collect()
    }
}
