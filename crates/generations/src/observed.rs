//! A gateway's view of the versions that the replicas of a model hold.

use std::collections::BTreeMap;

use dispatch::{FileCheck, ReplacementState, ReplicaRole, ReplicaView};

use crate::record::ModelRecord;

/// A gateway's view of the versions that replicas hold.
#[derive(Debug, Clone, Default)]
pub struct Observed {
    /// The generation that the gateway serves; None if there is none.
    pub(crate) served: Option<u64>,
    /// The versions, by generation.
    pub versions: BTreeMap<u64, ObservedVersion>,
    /// The generations that the gateway counts as loaded, also without replicas.
    pub loaded: Vec<u64>,
    /// The versions of each replica, by its name in the settings.
    pub(crate) replicas: BTreeMap<String, BTreeMap<u64, HeldVersion>>,
}

/// A version at one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HeldVersion {
    /// True if it accepts work.
    pub(crate) is_ready: bool,
    /// The reason why it cannot be loaded or served.
    pub(crate) problem: Option<String>,
    pub(crate) check: FileCheck,
    /// True if its ranks have loaded it, and wait for one that is missing.
    pub(crate) lacks_rank: bool,
}

/// A version that replicas hold or load.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ObservedVersion {
    pub(crate) fingerprint: String,
    /// The dtype of the replicas with that fingerprint; empty if it is not known.
    pub dtype: String,
    /// Number of replicas that hold or load it.
    pub replicas: u32,
    /// Number of those that accept work.
    pub ready: u32,
    /// True if a replica is registered as serving it, but this gateway has no link to it now.
    pub lacks_link: bool,
    /// True if no replica has it from its settings.
    pub(crate) is_loaded_later: bool,
    /// The reasons why replicas cannot load or serve it.
    pub problems: Vec<String>,
}

// === impl Observed ===

impl Observed {
    /// Sums up the replicas of a model.
    pub fn new<'a>(served: Option<u64>, replicas: impl IntoIterator<Item = &'a ReplicaView>) -> Self {
        let mut versions = BTreeMap::<u64, ObservedVersion>::new();
        let mut by_replica = BTreeMap::<String, BTreeMap<u64, HeldVersion>>::new();

        for replica in replicas {
            let Some(first_rank) = replica.ranks.values().next() else { continue };
            let generation = first_rank.version.generation;
            let is_ready = matches!(replica.role, ReplicaRole::Ready | ReplicaRole::Standby);

            let version = versions.entry(generation).or_default();
            version.is_loaded_later = replica.is_loaded_later() && (version.replicas == 0 || version.is_loaded_later);
            version.lacks_link |= matches!(replica.role, ReplicaRole::Dialing | ReplicaRole::Lost(_));
            version.replicas += 1;
            version.ready += u32::from(is_ready);
            // a replica that stands by may have other weights
            if version.fingerprint.is_empty() || matches!(replica.role, ReplicaRole::Ready) {
                version.fingerprint = first_rank.version.fingerprint.to_string();
                first_rank.dtype().clone_into(&mut version.dtype);
            }

            let problems = replica.ranks.values().map(|rank| &rank.problem).filter(|problem| !problem.is_empty());
            let refusal = match &replica.role {
                ReplicaRole::Refused(reason) => Some(reason),
                _ => None,
            };
            let problems: Vec<_> = problems.chain(refusal).cloned().collect();
            version.problems.extend(problems.iter().map(|problem| format!("{}: {problem}", replica.name)));

            let problem = problems.into_iter().next();
            let lacks_rank =
                problem.is_none() && !replica.is_loading() && replica.ranks.len() < replica.world_size as usize;
            let held = HeldVersion { is_ready, problem, check: file_check(replica), lacks_rank };
            by_replica.entry(first_rank.configured_replica.clone()).or_default().insert(generation, held);
        }
        Self { served, versions, loaded: Vec::new(), replicas: by_replica }
    }

    /// Returns true if no replica holds or loads weights.
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// Returns true if the record no longer wants a generation that replicas have, or have in their settings.
    pub(crate) fn is_unloading(&self, record: &ModelRecord, generation: u64) -> bool {
        let is_in_record = record.source_of(generation).is_some();
        let is_loaded_later = self.versions.get(&generation).is_some_and(|version| version.is_loaded_later);
        !is_in_record && (is_loaded_later || record.unloaded.contains(&generation))
    }

    /// Returns true if a replica holds only this generation, and cannot serve it because a rank is missing.
    pub(crate) fn lacks_rank(&self, replica: &str, generation: u64) -> bool {
        let is_incomplete = |(held, version): (&u64, &HeldVersion)| *held == generation && version.lacks_rank;
        self.replicas.get(replica).is_some_and(|versions| versions.iter().all(is_incomplete))
    }

    pub(crate) fn is_ready(&self, generation: u64) -> bool {
        self.versions.get(&generation).is_some_and(|version| version.ready > 0)
    }
}

/// Returns how far a replica has read the files of its version. A rank has a fingerprint once it has.
fn file_check(replica: &ReplicaView) -> FileCheck {
    if replica.ranks.values().any(|rank| rank.version.fingerprint.is_empty()) {
        FileCheck::Running
    } else if replica.ranks.len() == replica.world_size as usize {
        FileCheck::Passed
    } else {
        FileCheck::Silent
    }
}

/// Returns the state of each replica while `generation` replaces `replaced`.
pub(crate) fn replacement_states(
    generation: u64,
    replaced: u64,
    observed: &Observed,
) -> BTreeMap<String, ReplacementState> {
    let mut states = BTreeMap::new();
    for (name, versions) in &observed.replicas {
        let has_old = versions.get(&replaced).is_some_and(|held| held.is_ready);
        let HeldVersion { is_ready, problem, check, .. } = versions.get(&generation).cloned().unwrap_or_default();
        states.insert(name.clone(), ReplacementState { has_old, has_new: is_ready, problem, check });
    }
    states
}
