//! Asks replicas about the files at a source, which only they can read: their generation, and the base of an adapter.

use anyhow::{Result, bail, ensure};
use proto::v1::{InspectWeightsRequest, InspectWeightsResponse, ModelVersion, ModelVersions};

use super::args::WeightsArgs;
use super::client::{Incurable, ModelClient, find_version};
use super::effects::served_generation;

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
    if latest.digest.is_empty() || !has_replicas(versions) {
        return Ok(Some(latest));
    }

    let InspectWeightsResponse { digest, problem, .. } = inspect(client, weights, false).await?;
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

/// Completes an adapter without a source with the base that it was trained on.
pub(super) async fn with_base(client: &ModelClient, weights: WeightsArgs) -> Result<WeightsArgs> {
    if !weights.source.is_empty() || weights.adapter.is_empty() {
        return Ok(weights);
    }
    let versions = client.versions().await?;
    let adapter = &weights.adapter;
    let named = if has_replicas(&versions) { inspect(client, &weights, true).await?.base } else { None };
    let served = find_version(&versions, served_generation(&versions)).map_or("", |version| &version.source);

    let source = match named {
        Some(source) => source,
        None if served.is_empty() => String::new(),
        None => bail!(Incurable(format!(
            "the served base {served} is not that of the settings, and {adapter} names no base that the replicas have, so \
             nothing is loaded: name the base as the source, as in `assay models load {served} --adapter {adapter}`"
        ))),
    };
    if source != served {
        let base = if source.is_empty() { "the model of the settings" } else { &source };
        tracing::warn!("{adapter} goes on {base}, which its adapter_config.json names, in place of the served base");
    }
    Ok(WeightsArgs { source, ..weights })
}

async fn inspect(client: &ModelClient, weights: &WeightsArgs, wants_base: bool) -> Result<InspectWeightsResponse> {
    let WeightsArgs { source, adapter, .. } = weights.clone();
    let request = InspectWeightsRequest { model: client.model.clone(), source, adapter, wants_base };
    client.gateway().inspect_weights(request).await.map_err(|status| client.error(&status))
}

fn has_replicas(versions: &ModelVersions) -> bool {
    versions.asleep || versions.versions.iter().any(|version| version.replicas > 0)
}
