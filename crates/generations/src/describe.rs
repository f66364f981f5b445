//! Describes the record of a model and the state of its replicas in the messages of the public API.

use std::collections::BTreeMap;

use proto::shard::v1::{ModelChange, VersionReplacement};
use proto::v1;

use crate::observed::{Observed, ObservedVersion, replacement_states};
use crate::record::{ModelRecord, VersionSource, WeightsContent};

/// Describes the versions of a model to clients.
pub fn describe_versions(record: &ModelRecord, observed: &Observed) -> v1::ModelVersions {
    let mut versions: BTreeMap<u64, v1::ModelVersion> = BTreeMap::new();
    for VersionSource { generation, weights } in &record.versions {
        let version = versions.entry(*generation).or_default();
        version.source = weights.model.clone().unwrap_or_default();
        version.adapter = weights.adapter.clone().unwrap_or_default();
    }
    // no replica tells of the version of the settings then
    if record.asleep {
        let configured = record.expected_generations().by_settings;
        for generation in observed.loaded.iter().filter(|loaded| configured.contains(loaded)) {
            versions.entry(*generation).or_default();
        }
    }
    for (generation, ObservedVersion { fingerprint, dtype, replicas, ready, problems, .. }) in &observed.versions {
        let version = versions.entry(*generation).or_default();
        version.fingerprint.clone_from(fingerprint);
        version.dtype.clone_from(dtype);
        version.replicas = *replicas;
        version.replicas_ready = *ready;
        version.problems.clone_from(problems);
    }
    for (generation, version) in &mut versions {
        version.is_unloading = observed.is_unloading(record, *generation);
        version.generation = *generation;
        if let Some(content) = only_content(record, *generation) {
            version.digest.clone_from(&content.digest);
            version.commit = content.commit.clone().unwrap_or_default();
        }
        version.is_served = observed.served == Some(*generation) && version.replicas_ready > 0;
    }

    v1::ModelVersions {
        model: record.model.clone().unwrap_or_default(),
        versions: versions.into_values().collect(),
        promoted: record.promoted.unwrap_or_default(),
        previous: record.previous.unwrap_or_default(),
        asleep: record.asleep,
        unloaded: record.unloaded.clone(),
        fallback: record.fallback.as_ref().map_or(0, |fallback| fallback.generation),
        lagging_gateways: Vec::new(),
        changes: record.changes.iter().map(describe_change).collect(),
        replacement: record.replacement.as_ref().map(|replacement| describe_replacement(replacement, observed)),
    }
}

fn describe_change(change: &ModelChange) -> v1::VersionChange {
    v1::VersionChange {
        time: change.time,
        key: change.key.clone(),
        change: change.change.clone(),
        action: change.action,
        generation: change.generation,
        is_failure: change.is_failure,
    }
}

/// Returns the content of a generation; None if it is not known, or if settings have used the number for different files.
fn only_content(record: &ModelRecord, generation: u64) -> Option<&WeightsContent> {
    let mut contents = record.contents.iter().filter(|content| content.generation == generation);
    contents.next().filter(|first| contents.all(|other| other.digest == first.digest))
}

/// Describes a replacement to clients.
pub(crate) fn describe_replacement(replacement: &VersionReplacement, observed: &Observed) -> v1::ReplacementProgress {
    let VersionReplacement { generation, replaced, ref replicas, .. } = *replacement;
    let states = replacement_states(generation, replaced, observed);
    let (ready, changing) =
        replicas.iter().cloned().partition(|name| states.get(name).is_some_and(|state| state.has_new));
    let waiting = states.into_keys().filter(|name| !replicas.contains(name)).collect();
    v1::ReplacementProgress { generation, replaced, ready, changing, waiting }
}
