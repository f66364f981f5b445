//! `assay models apply`: serves the weights that a file names, however often it runs.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result};
use proto::v1::{ModelVersion, ModelVersions, VersionAction};
use serde::Deserialize;

use super::args::WeightsArgs;
use super::{Served, connect, replace};
use crate::args::EndpointArgs;

/// The weights to serve, by the name of the model.
type Wanted = BTreeMap<String, Wish>;

/// The weights to serve for a model.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Wish {
    source: String,
    adapter: String,
}

/// Serves the weights in the file. Returns a line for each model. If `replaces` is true, new weights are loaded instead of
/// the served ones, replica by replica.
pub(super) async fn run(gateways: &EndpointArgs, file: &Path, replaces: bool) -> Result<String> {
    let wanted: Wanted = runtime::config::load(file)?;
    let mut lines = String::new();
    for (model, wish) in wanted {
        let served = Served { gateway: connect(gateways).await?, model: model.clone() };
        let done = apply(&served, &wish, replaces).await.with_context(|| format!("the model {model:?}"))?;
        lines.push_str(&format!("{model}: {done}\n"));
    }
    Ok(lines)
}

/// Serves these weights, and unloads all others except the last ones.
async fn apply(served: &Served, wish: &Wish, replaces: bool) -> Result<String> {
    let now = served.versions().await?;
    let found = now.versions.iter().rev().find(|version| wish.is(version));
    if let Some(version) = found.filter(|version| is_current(&now, version)) {
        return Ok(format!("generation {} is already served", version.generation));
    }
    let weights = WeightsArgs { source: wish.source.clone(), adapter: wish.adapter.clone(), generation: 0 };
    let generation = match found {
        Some(version) => {
            served.until_ready(version.generation).await?;
            version.generation
        }
        None if replaces => return Ok(replace::run(served, &weights).await?.trim_end().to_owned()),
        None => served.load(&weights).await?,
    };
    served.change(VersionAction::Promote, generation).await?;
    let now = served.versions().await?;
    for version in now.versions.iter().filter(|it| ![now.promoted, now.previous].contains(&it.generation)) {
        served.unload(version.generation).await?;
    }
    Ok(format!("generation {generation} is served now, and generation {} is kept for a rollback", now.previous))
}

/// Returns true if gateways serve this version and no other.
fn is_current(versions: &ModelVersions, version: &ModelVersion) -> bool {
    version.is_served || versions.promoted == version.generation
}

// === impl Wish ===

impl Wish {
    fn is(&self, version: &ModelVersion) -> bool {
        (&self.source, &self.adapter) == (&version.source, &version.adapter)
    }
}
