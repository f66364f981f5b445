//! `assay models apply`: serves the weights that a file names, however often it runs.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use proto::v1::{ModelVersion, ModelVersions, VersionAction};
use serde::Deserialize;

use super::args::{WaitArgs, WeightsArgs};
use super::client::{Incurable, ModelClient, has_failed};
use super::effects::{note, with_report};
use super::{content, replace};
use crate::args::EndpointArgs;

/// The weights to serve, by the name of the model.
type WeightsByModel = BTreeMap<String, DesiredWeights>;

/// The weights to serve for a model.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DesiredWeights {
    source: String,
    adapter: String,
}

/// Serves the weights in the file. Returns a line for each model. If `replaces` is true, new weights are loaded instead of
/// the served ones, replica by replica.
pub(super) async fn run(gateways: &EndpointArgs, file: &Path, replaces: bool, wait: WaitArgs) -> Result<String> {
    let invalid = |error| Incurable(format!("{:#}", anyhow::Error::new(error)));
    let wanted: WeightsByModel = runtime::config::load(file).map_err(invalid)?;

    if wanted.is_empty() {
        tracing::warn!("{} names no model, so nothing changes", file.display());
    }

    check_no_conflict(gateways, &wanted).await?;

    let mut lines = String::new();
    for (model, desired) in wanted {
        let mut client = ModelClient::connect(gateways, &model).await?.with_wait(wait);
        let outcome = apply(&mut client, &desired, replaces).await.with_context(|| format!("the model {model:?}"))?;
        lines.push_str(&format!("{model}: {outcome}\n"));
    }
    Ok(lines)
}

/// Checks that rewards with the same weights do not ask for different ones, which each run would switch back and forth.
async fn check_no_conflict(gateways: &EndpointArgs, wanted: &WeightsByModel) -> Result<()> {
    let mut by_weights = BTreeMap::new();
    for (name, desired) in wanted {
        // an entry reports its own errors when it is applied
        let Ok(ModelVersions { model, .. }) = ModelClient::connect(gateways, name).await?.versions().await else {
            continue;
        };
        if let Some(other) = by_weights.insert(model.clone(), name)
            && wanted[other] != *desired
        {
            bail!(Incurable(format!(
                "{other} and {name} share the weights {model}, but ask for different ones: remove one"
            )));
        }
    }
    Ok(())
}

/// Serves these weights, and unloads all others except the last ones.
async fn apply(client: &mut ModelClient, desired: &DesiredWeights, replaces: bool) -> Result<String> {
    client.check_may_load().await?;
    let versions = client.versions().await?;

    let mut weights =
        WeightsArgs { source: desired.source.clone(), adapter: desired.adapter.clone(), ..WeightsArgs::default() };
    let mut loaded = content::find_loaded(client, &versions, &weights).await?;
    // an adapter that is served as the file names it stays on its base
    if weights.source.is_empty() && !loaded.is_some_and(|version| is_current(&versions, version)) {
        weights = content::with_base(client, weights).await?;
        loaded = content::find_loaded(client, &versions, &weights).await?;
    }
    if let Some(version) = loaded.filter(|version| is_current(&versions, version)) {
        if has_failed(version) {
            return Err(Incurable(version.problems.join("\n")).into());
        }
        return Ok(format!("generation {} is already served", version.generation));
    }

    // of two runs at the same time, the one that promotes second fails
    let served = versions.versions.iter().find(|version| is_current(&versions, version));
    client.expected = served.map_or(versions.promoted, |version| version.generation);

    if weights.source.is_empty() && weights.adapter.is_empty() {
        // the version of the replicas' settings is loaded again by its number
        weights.generation = versions.unloaded.last().copied().unwrap_or_default();
    }
    let generation = match loaded {
        Some(version) => version.generation,
        None if replaces => {
            return Ok(with_report(client, replace::run(client, &weights)).await?.trim_end().to_owned());
        }
        None => client.start_load(&weights).await?,
    };
    if let Err(error) = client.wait_until_ready(generation).await {
        return Err(client.unload_failed(generation, error).await);
    }
    with_report(client, client.serve(VersionAction::Promote, generation)).await?;

    let previous = unload_others(client, &versions).await?;
    let kept =
        if previous == 0 { String::new() } else { format!(", and generation {previous} is kept for a rollback") };
    Ok(format!("generation {generation} is served now{kept}"))
}

/// Unloads the `earlier` versions, except the served one, those that pinned keys use, and the one for a rollback.
/// Returns the generation of the last.
async fn unload_others(client: &ModelClient, earlier: &ModelVersions) -> Result<u64> {
    let listing = client.listing().await?;
    let ModelVersions { promoted, previous, .. } = listing.versions.unwrap_or_default();
    let is_needless =
        |version: &&ModelVersion| !version.is_unloading && ![promoted, previous].contains(&version.generation);
    for &ModelVersion { generation, .. } in earlier.versions.iter().filter(is_needless) {
        if listing.pinned_keys.iter().any(|key| key.generation == generation) {
            note(&format!("generation {generation} is kept for its pinned keys: unload it when their runs have ended"));
        } else {
            client.unload(generation).await?;
        }
    }
    Ok(previous)
}

/// Returns true if gateways serve this version and no other.
fn is_current(versions: &ModelVersions, version: &ModelVersion) -> bool {
    version.is_served || versions.promoted == version.generation
}
