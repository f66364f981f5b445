//! `assay models load --replace`: changes one replica after another to new weights. Gateways carry it out, so it goes on if
//! the command is interrupted.

use anyhow::Result;
use proto::v1::{ChangeVersionsRequest, ModelVersions, VersionAction, VersionChange};

use super::args::WeightsArgs;
use super::client::{Incurable, ModelClient, Progress, find_version, loading_progress};

/// Advice for a model with one replica whose memory holds only one version.
const SINGLE_REPLICA_ADVICE: &str = "the model has one replica, which cannot serve while its weights change: run \
    `assay models sleep`, then `load --replace` and `wake` (calls wait meanwhile), or restart the replica with new \
    settings";

/// Replaces the served version, and waits until all replicas have the new one. Returns the result for people.
pub(super) async fn run(client: &ModelClient, weights: &WeightsArgs) -> Result<String> {
    let versions = client.versions().await?;
    let has_one_replica =
        versions.replacement.is_none() && versions.versions.iter().all(|version| version.replicas <= 1);
    if !versions.asleep && has_one_replica {
        let generation = load_beside(client, weights).await?;
        return Ok(format!("generation {generation} is served\n"));
    }

    let request = ChangeVersionsRequest { replace: true, ..weights.request() };
    let generation = client.request(VersionAction::Load, request).await?.generation;

    let versions =
        client.wait("replicas are switching to the new weights", async |versions| progress(versions)).await?;
    if versions.promoted != generation {
        let explanation = explain_failure(&versions, generation);
        let is_cancelled = last_unload(&versions, generation).is_none_or(|change| !change.is_failure);
        return Err(if is_cancelled { anyhow::anyhow!(explanation) } else { Incurable(explanation).into() });
    }
    if versions.asleep {
        return Ok(format!("generation {generation} is served after `assay models wake`\n"));
    }

    client.wait_until_settled(generation).await?;
    Ok(format!("generation {generation} is served\n"))
}

/// Loads the weights beside the served ones, as the only replica cannot stop to serve. Fails if memory holds only one
/// version.
async fn load_beside(client: &ModelClient, weights: &WeightsArgs) -> Result<u64> {
    let generation = client.load(weights).await.map_err(|error| match error.downcast() {
        Ok(Incurable(problems)) => Incurable(format!("{problems}\n{SINGLE_REPLICA_ADVICE}")).into(),
        Err(error) => error,
    })?;
    Ok(client.serve(VersionAction::Promote, generation).await?.generation)
}

/// Returns the progress of a replacement. It is done when all replicas have the new version or have gone back, or when
/// they sleep and have checked the files.
fn progress(versions: &ModelVersions) -> Result<Progress> {
    if let Some(progress) = &versions.replacement {
        let done = progress.ready.len();
        return Ok(Progress::Replicas { done, total: done + progress.changing.len() + progress.waiting.len() });
    }
    if versions.fallback == 0 || versions.asleep {
        return Ok(Progress::Done);
    }

    let total = versions.versions.iter().map(|version| version.replicas as usize).sum();
    Ok(match loading_progress(versions, versions.promoted) {
        // gateways have yet to confirm it
        Progress::Done => Progress::Replicas { done: total, total },
        progress => progress,
    })
}

/// Returns the last change that has unloaded a generation.
fn last_unload(versions: &ModelVersions, generation: u64) -> Option<&VersionChange> {
    versions
        .changes
        .iter()
        .rev()
        .find(|change| change.action() == VersionAction::Unload && change.generation == generation)
}

/// Returns the reason why the replacement has ended, and what is served.
pub(super) fn explain_failure(versions: &ModelVersions, generation: u64) -> String {
    let reason = last_unload(versions, generation).map_or("the replacement was cancelled", |change| &change.change);
    // without a promotion, gateways serve the version of the settings
    let served = match versions.versions.iter().find(|version| !version.is_unloading) {
        Some(version) if versions.promoted == 0 => version.generation,
        _ => versions.promoted,
    };
    let ready = find_version(versions, served).map_or(0, |version| version.replicas_ready);
    let state =
        if versions.asleep { "after `assay models wake`".to_owned() } else { format!("by {ready} replicas now") };
    format!("{reason}\ngeneration {served} is served as before, {state}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_line_of_explanation(changes: Vec<VersionChange>, generation: u64) -> String {
        let versions = ModelVersions { changes, promoted: 1, ..ModelVersions::default() };
        explain_failure(&versions, generation).lines().next().unwrap().to_owned()
    }

    fn change(action: VersionAction, generation: u64, text: &str) -> VersionChange {
        VersionChange { action: action.into(), generation, change: text.to_owned(), ..VersionChange::default() }
    }

    #[test]
    fn the_end_of_a_replacement_is_found_by_its_fields() {
        let changes = vec![
            change(VersionAction::Unload, 2, "any words"),
            change(VersionAction::Unload, 20, "unload 20"),
            change(VersionAction::Load, 2, "unload 2"),
        ];
        assert_eq!(first_line_of_explanation(changes.clone(), 2), "any words");
        assert_eq!(first_line_of_explanation(changes, 3), "the replacement was cancelled");
    }

    #[test]
    fn the_json_of_a_change_has_only_time_key_and_text() {
        let json = serde_json::to_string(&change(VersionAction::Unload, 2, "unload 2")).unwrap();
        assert_eq!(json, r#"{"time":0,"key":"","change":"unload 2"}"#);
    }
}
