//! `assay models apply`: serves the weights that a file names, however often it runs.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result};
use proto::v1::{ModelVersion, ModelVersions, VersionAction};
use serde::Deserialize;

use super::args::WeightsArgs;
use super::{ModelClient, connect, replace};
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
pub(super) async fn run(gateways: &EndpointArgs, file: &Path, replaces: bool) -> Result<String> {
    let wanted: WeightsByModel = runtime::config::load(file)?;

    let mut lines = String::new();
    for (model, desired) in wanted {
        let client = ModelClient { gateway: connect(gateways).await?, model: model.clone() };
        let outcome = apply(&client, &desired, replaces).await.with_context(|| format!("the model {model:?}"))?;
        lines.push_str(&format!("{model}: {outcome}\n"));
    }
    Ok(lines)
}

/// Serves these weights, and unloads all others except the last ones.
async fn apply(client: &ModelClient, desired: &DesiredWeights, replaces: bool) -> Result<String> {
    let versions = client.versions().await?;
    let loaded = versions.versions.iter().rev().find(|version| desired.matches(version));
    if let Some(version) = loaded.filter(|version| is_current(&versions, version)) {
        return Ok(format!("generation {} is already served", version.generation));
    }

    let weights = WeightsArgs { source: desired.source.clone(), adapter: desired.adapter.clone(), generation: 0 };
    let generation = match loaded {
        Some(version) => {
            client.wait_until_ready(version.generation).await?;
            version.generation
        }
        None if replaces => return Ok(replace::run(client, &weights).await?.trim_end().to_owned()),
        None => client.load(&weights).await?,
    };
    client.change(VersionAction::Promote, generation).await?;

    let versions = client.versions().await?;
    let needed = [versions.promoted, versions.previous];
    for version in versions.versions.iter().filter(|version| !needed.contains(&version.generation)) {
        client.unload(version.generation).await?;
    }
    Ok(format!("generation {generation} is served now, and generation {} is kept for a rollback", versions.previous))
}

/// Returns true if gateways serve this version and no other.
fn is_current(versions: &ModelVersions, version: &ModelVersion) -> bool {
    version.is_served || versions.promoted == version.generation
}

// === impl DesiredWeights ===

impl DesiredWeights {
    fn matches(&self, version: &ModelVersion) -> bool {
        (&self.source, &self.adapter) == (&version.source, &version.adapter)
    }
}
