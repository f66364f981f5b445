//! Compares the files at a source with the generations that were loaded from it. Only replicas can read them.

use anyhow::{Result, bail, ensure};
use proto::v1::{InspectWeightsRequest, InspectWeightsResponse, ModelVersion, ModelVersions};

use super::args::WeightsArgs;
use super::client::{Incurable, ModelClient};

/// Returns the latest version that was loaded from this source and has the files that are there now.
pub(super) async fn find_loaded<'a>(
    client: &ModelClient,
    versions: &'a ModelVersions,
    weights: &WeightsArgs,
) -> Result<Option<&'a ModelVersion>> {
    let WeightsArgs { source, adapter, .. } = weights;
    let has_source =
        |version: &&ModelVersion| !version.is_unloading && (&version.source, &version.adapter) == (source, adapter);
    let candidates: Vec<_> = versions.versions.iter().rev().filter(has_source).collect();
    let Some(latest) = candidates.first() else { return Ok(None) };

    // Without a digest, replicas have not read the files yet, or are of a release that keeps none.
    let has_replicas = versions.asleep || versions.versions.iter().any(|version| version.replicas > 0);
    if latest.digest.is_empty() || !has_replicas {
        return Ok(Some(latest));
    }

    let request =
        InspectWeightsRequest { model: client.model.clone(), source: source.clone(), adapter: adapter.clone() };
    let inspected = client.gateway().inspect_weights(request).await;
    let InspectWeightsResponse { digest, problem } = inspected.map_err(|status| client.error(&status))?;
    ensure!(
        problem.is_empty(),
        Incurable(format!("cannot compare the files with generation {}: {problem}", latest.generation))
    );

    let found = candidates.iter().find(|version| !digest.is_empty() && version.digest == digest).copied();
    if found.is_none() && source.is_empty() && adapter.is_empty() {
        bail!(Incurable(format!(
            "the files of the replicas' settings are no longer those of generation {}: name them as source, or increase \
             generation in the settings and promote that",
            latest.generation
        )));
    }
    Ok(found)
}
