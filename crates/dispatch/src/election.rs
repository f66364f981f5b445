//! Elects the version of a model to serve while replicas of several versions are running, as in an upgrade.
//!
//! Scores of different versions cannot be compared. So one version is served at a time, and it is the same at all
//! gateways. Gateways do not talk to each other: each decides by the registry's records alone, which all of them see
//! (docs/design/cluster.md).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::Version;

/// The claim of a version to be served. The greatest one wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Votes {
    replicas: usize,
    oldest_epoch: Reverse<u64>,
}

/// Returns the version with the most replicas. Takes the version and the epoch of each serving replica. In a tie, the
/// version with the oldest epoch wins: in an upgrade that is the one that was served before.
pub(crate) fn elect<'a>(replicas: impl Iterator<Item = (&'a Version, u64)>) -> Option<&'a Version> {
    let mut votes_by_version = BTreeMap::new();
    for (version, epoch) in replicas {
        let votes = votes_by_version.entry(version).or_insert(Votes { replicas: 0, oldest_epoch: Reverse(epoch) });
        votes.replicas += 1;
        votes.oldest_epoch = votes.oldest_epoch.max(Reverse(epoch));
    }

    votes_by_version.into_iter().max_by_key(|(_, votes)| *votes).map(|(version, _)| version)
}

#[cfg(test)]
mod tests;
