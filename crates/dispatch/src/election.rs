//! Elects the version of a model to serve while replicas of several versions are running, as in an upgrade.
//!
//! Scores of different versions cannot be compared. So one version is served at a time, and it is the same at all
//! gateways. Gateways do not talk to each other: each decides by the registry's records alone, which all of them see
//! (docs/design/cluster.md).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::Version;

/// Returns the version with the most replicas. Takes the version and the epoch of each serving replica. In a tie, the
/// version with the oldest epoch wins: in an upgrade that is the one that was served before.
pub(crate) fn elect<'a>(replicas: impl Iterator<Item = (&'a Version, u64)>) -> Option<&'a Version> {
    let mut versions: BTreeMap<&Version, (usize, Reverse<u64>)> = BTreeMap::new();
    for (version, epoch) in replicas {
        let (count, oldest) = versions.entry(version).or_insert((0, Reverse(u64::MAX)));
        *count += 1;
        *oldest = Reverse(epoch).max(*oldest);
    }
    versions.into_iter().max_by_key(|(_, standing)| *standing).map(|(version, _)| version)
}

#[cfg(test)]
mod tests;
