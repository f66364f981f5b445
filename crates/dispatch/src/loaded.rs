//! Decides which generations count as loaded, and which version each of them stands for.
//!
//! A generation stays loaded as long as the registry expects it, also while no replica has it, as in a sleep. Calls for it
//! then wait. Like the election, this depends on the registry's records, and not on this gateway's links. Links only
//! tell the fingerprints of a version, so the [`Hold`] stores them for gateways that start without a replica.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use protocol::Fingerprints;

use crate::election::Offer;
use crate::{ExpectedGenerations, Hold, LoadedVersion, LoadedVersions, ReplicaView, Version};

/// The loaded generations of a model.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    /// None until the registry has a record of the model.
    pub(crate) expected: Option<ExpectedGenerations>,
    /// It includes the generations that replicas fail to load at present.
    versions: LoadedVersions,
    /// Those of `versions` that the hold has room for.
    to_store: Arc<LoadedVersions>,
}

/// A registered replica of the model.
pub(crate) struct KnownReplica<'a> {
    pub(crate) view: &'a ReplicaView,
    pub(crate) offer: Option<Offer<'a>>,
    /// Its fingerprints, if this gateway has a link to it.
    pub(crate) fingerprints: Option<&'a Arc<Fingerprints>>,
}

/// The room for loaded versions in a hold. The registry limits an entry to 16 KiB.
const MAX_STORED_BYTES: usize = 12 * 1024;
/// An upper bound of the bytes that the encoding adds to a string.
const FIELD_BYTES: usize = 8;

// === impl Loaded ===

impl Loaded {
    /// Follows the registry, and returns the versions that calls may name.
    pub(crate) fn update(
        &mut self,
        all: &[KnownReplica<'_>],
        hold: Option<&Hold>,
        served: Option<&Version>,
    ) -> LoadedVersions {
        let replicas = without_odd_processes(all, hold);
        let offers = replicas.iter().filter_map(|replica| replica.offer);
        let serving: HashSet<&Version> =
            offers.filter(|offer| offer.epoch.is_some()).map(|offer| offer.version).collect();

        let stored = hold.iter().flat_map(|hold| hold.loaded.values());
        let mut candidates = Vec::from_iter(stored.chain(self.versions.values()).cloned());
        candidates.retain(|known| serving.contains(&known.version) || self.expects(known.version.generation, all));
        candidates.extend(replicas.iter().filter_map(|replica| replica.served_version()));

        // An absent version with the held numerics is waited for. Among equals the first stays, so gateways agree.
        let held_numerics = hold.and_then(|hold| hold.details.as_ref()).map(|details| &details.numerics);
        let rank = |known: &LoadedVersion| {
            (Some(&known.version) == served, Some(&known.numerics) == held_numerics, serving.contains(&known.version))
        };
        let mut versions = LoadedVersions::new();
        for candidate in candidates {
            let best = versions.get(&candidate.version.generation);
            if best.is_none_or(|best| best.version == candidate.version || rank(&candidate) > rank(best)) {
                versions.insert(candidate.version.generation, candidate);
            }
        }

        self.versions.clone_from(&versions);
        versions.retain(|generation, _| !has_failed(*generation, &replicas));
        versions
    }

    /// Returns true if replicas will hold a generation when they are back.
    fn expects(&self, generation: u64, replicas: &[KnownReplica<'_>]) -> bool {
        // the record also keeps the generations of earlier settings
        let is_superseded = replicas.iter().any(|replica| !replica.view.is_loaded_later())
            && replicas.iter().all(|replica| !replica.has(generation));
        match &self.expected {
            Some(expected) if expected.by_commands.contains(&generation) => true,
            Some(expected) => expected.by_settings.contains(&generation) && !is_superseded,
            None => !is_superseded,
        }
    }

    /// Chooses the versions to store with the hold: the latest ones that fit.
    pub(crate) fn choose_stored(&mut self, hold: Option<&Hold>) {
        let mut room = MAX_STORED_BYTES;
        let mut chosen = BTreeMap::new();
        for (generation, own) in self.versions.iter().rev() {
            let stored = hold.and_then(|hold| hold.loaded.get(generation));
            // the replicas of two releases may describe one version differently
            let loaded = stored.filter(|stored| stored.version == own.version).unwrap_or(own);
            if let Some(rest) = room.checked_sub(stored_bytes(loaded)) {
                room = rest;
                chosen.insert(*generation, loaded.clone());
            }
        }
        self.to_store = Arc::new(chosen);
    }

    pub(crate) fn to_store(&self) -> Arc<LoadedVersions> {
        Arc::clone(&self.to_store)
    }
}

/// Leaves out the processes that stand by because they compute the held generation with other numerics.
fn without_odd_processes<'r, 'a>(replicas: &'r [KnownReplica<'a>], hold: Option<&Hold>) -> Vec<&'r KnownReplica<'a>> {
    let offers = replicas.iter().filter_map(|replica| replica.offer);
    let is_odd =
        |offer: &Offer<'_>| hold.is_some_and(|hold| offer.is_kept_idle_by(hold) && !offer.has_numerics_of(hold));
    let odd: BTreeSet<&str> = offers.filter(is_odd).map(|offer| offer.replica).collect();

    let is_in_odd_process =
        |view: &ReplicaView| view.ranks.values().any(|rank| odd.contains(&*rank.configured_replica));
    replicas.iter().filter(|replica| !is_in_odd_process(replica.view)).collect()
}

/// Returns true if replicas have tried to load a generation, and all have failed.
fn has_failed(generation: u64, replicas: &[&KnownReplica<'_>]) -> bool {
    let mut holders = replicas.iter().filter(|replica| replica.has(generation)).peekable();
    holders.peek().is_some() && holders.all(|replica| replica.view.has_failed())
}

fn stored_bytes(loaded: &LoadedVersion) -> usize {
    let Fingerprints { model, adapters, earlier, .. } = &*loaded.fingerprints;
    let of_adapters = adapters.iter().flat_map(|(name, fingerprint)| [name, fingerprint]);
    // the digest has the length of a fingerprint
    let others = [&loaded.version.fingerprint, &loaded.numerics, model, model];
    of_adapters.chain(earlier.values().flatten()).chain(others).map(|text| text.len() + FIELD_BYTES).sum()
}

// === impl KnownReplica ===

impl KnownReplica<'_> {
    fn has(&self, generation: u64) -> bool {
        self.view.ranks.values().any(|rank| rank.version.generation == generation)
    }

    /// Returns the version that it serves, if this gateway knows its fingerprints.
    fn served_version(&self) -> Option<LoadedVersion> {
        let offer = self.offer.filter(|offer| offer.epoch.is_some())?;
        Some(LoadedVersion {
            version: offer.version.clone(),
            numerics: offer.details.map(|details| Arc::clone(&details.numerics)).unwrap_or_default(),
            fingerprints: Arc::clone(self.fingerprints?),
        })
    }
}

#[cfg(test)]
mod tests;
