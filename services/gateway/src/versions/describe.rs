//! Describes the record of a model and the state of its replicas in the messages of the public API.

use std::collections::BTreeMap;

use proto::shard::v1::{ModelChange, ModelRecord, VersionReplacement, WeightsSource};
use proto::v1;

use super::observed::{Observed, ObservedVersion, replacement_states};

/// Describes the versions of a model to clients.
pub(super) fn describe_versions(record: &ModelRecord, observed: &Observed) -> v1::ModelVersions {
    let mut versions: BTreeMap<u64, v1::ModelVersion> = BTreeMap::new();
    for WeightsSource { generation, model, adapter } in &record.versions {
        let version =
            v1::ModelVersion { source: model.clone(), adapter: adapter.clone(), ..v1::ModelVersion::default() };
        versions.insert(*generation, version);
    }
    for (generation, ObservedVersion { fingerprint, replicas, ready, problems }) in &observed.versions {
        let version = versions.entry(*generation).or_default();
        version.fingerprint.clone_from(fingerprint);
        version.replicas = *replicas;
        version.replicas_ready = *ready;
        version.problems.clone_from(problems);
    }
    for (generation, version) in &mut versions {
        version.generation = *generation;
        version.is_served = observed.served == Some(*generation) && version.replicas_ready > 0;
    }

    let describe_change = |change: &ModelChange| v1::VersionChange {
        time: change.time,
        key: change.key.clone(),
        change: change.change.clone(),
        action: change.action,
        generation: change.generation,
    };
    v1::ModelVersions {
        model: record.model.clone(),
        versions: versions.into_values().collect(),
        promoted: record.promoted,
        previous: record.previous,
        asleep: record.asleep,
        changes: record.changes.iter().map(describe_change).collect(),
        replacement: record.replacement.as_ref().map(|replacement| describe_replacement(replacement, observed)),
    }
}

/// Describes a replacement to clients.
pub(super) fn describe_replacement(replacement: &VersionReplacement, observed: &Observed) -> v1::ReplacementProgress {
    let VersionReplacement { generation, replaced, ref replicas } = *replacement;
    let states = replacement_states(replacement, observed);
    let (ready, changing) =
        replicas.iter().cloned().partition(|name| states.get(name).is_some_and(|state| state.has_new));
    let waiting = states.into_keys().filter(|name| !replicas.contains(name)).collect();
    v1::ReplacementProgress { generation, replaced, ready, changing, waiting }
}
