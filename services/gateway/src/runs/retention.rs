//! Decides which shares of runs the registry no longer keeps.
//!
//! Runs with and without a name each have the limits to themselves, so that names never push out a run without one.

use std::collections::{BTreeMap, BTreeSet};

use super::names::{MAX_RUN_NAMES, RUN_IDLE_TIMEOUT};
use super::statistics::{MAX_RUN_PAUSE, ShareAge};

pub(super) const MAX_SHARES: usize = 2048;
const MAX_STORED_BYTES: usize = 16 << 20;
pub(super) const MAX_IDLE_SECONDS: f64 = 7.0 * 24.0 * 3600.0;

/// Returns the shares whose run has ended a week ago. A pause ends a run, although its tenant may start another.
pub(super) fn expired<'a>(shares: &[ShareAge<'a>], now: f64) -> Vec<ShareAge<'a>> {
    let mut by_run = BTreeMap::<_, Vec<_>>::new();
    for share in shares {
        by_run.entry(share.run).or_default().push(*share);
    }

    let mut expired = Vec::new();
    for mut shares in by_run.into_values() {
        shares.sort_by(|a, b| a.started_at.total_cmp(&b.started_at));
        let mut ended = 0;
        let mut last_call = f64::MIN;
        for (index, share) in shares.iter().enumerate() {
            last_call = last_call.max(share.updated_at);
            let next_start = shares.get(index + 1).map_or(f64::MAX, |next| next.started_at);
            if next_start - last_call >= MAX_RUN_PAUSE.as_secs_f64() && now - last_call > MAX_IDLE_SECONDS {
                ended = index + 1;
            }
        }
        expired.extend(&shares[..ended]);
    }
    expired
}

/// Returns the shares of the idle runs whose names are not among the latest of their tenant.
pub(super) fn beyond_names<'a>(shares: &[ShareAge<'a>], now: f64) -> Vec<ShareAge<'a>> {
    let mut latest_first =
        Vec::from_iter(shares.iter().filter(|share| share.run.name.is_some() && !share.run.mixes_names()));
    latest_first.sort_by(|a, b| b.updated_at.total_cmp(&a.updated_at));

    let mut kept = BTreeMap::<&str, BTreeSet<_>>::new();
    let mut removed = Vec::new();
    for share in latest_first {
        let names = kept.entry(&share.run.tenant).or_default();
        // each gateway admits names of its own, and would write an active run again
        let is_active = now - share.updated_at < RUN_IDLE_TIMEOUT.as_secs_f64();
        if names.len() < MAX_RUN_NAMES || is_active {
            names.insert(&share.run.name);
        } else if !names.contains(&share.run.name) {
            removed.push(*share);
        }
    }
    removed
}

/// Returns the index of the share that makes room, if the shares exceed a limit: the oldest of the largest tenant.
pub(super) fn find_excess(shares: &[ShareAge<'_>]) -> Option<usize> {
    find_excess_among(shares, |share| share.run.name.is_none())
        .or_else(|| find_excess_among(shares, |share| share.run.name.is_some()))
}

fn find_excess_among(all: &[ShareAge<'_>], is_selected: fn(&ShareAge<'_>) -> bool) -> Option<usize> {
    let shares = Vec::from_iter(all.iter().enumerate().filter(|(_, share)| is_selected(share)));
    let exceeds_bytes = shares.iter().map(|(_, share)| share.bytes).sum::<usize>() > MAX_STORED_BYTES;
    if !exceeds_bytes && shares.len() <= MAX_SHARES {
        return None;
    }

    let mut sizes = BTreeMap::<&str, usize>::new();
    for (_, share) in &shares {
        *sizes.entry(&share.run.tenant).or_default() += if exceeds_bytes { share.bytes } else { 1 };
    }
    let largest = sizes.values().max()?;
    let candidates = shares.into_iter().filter(|(_, share)| sizes[&*share.run.tenant] == *largest);
    candidates.min_by(|(_, a), (_, b)| a.updated_at.total_cmp(&b.updated_at)).map(|(index, _)| index)
}

#[cfg(test)]
mod tests;
