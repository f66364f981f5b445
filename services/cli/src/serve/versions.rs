//! Opens the versions of a model that are loaded while a shard serves.

use std::sync::Arc;

use anyhow::{Result, ensure};
use model::Device;
use proto::shard::v1::WeightsSource;
use shard::{OpenVersion, WorkerOptions};

use super::memory;
use crate::args::HubArgs;
use crate::opened::{Located, check_available};
use crate::settings::ShardSettings;

/// Number of tokens in the first step of a version with an adapter. The weights of its base have proven themselves, and
/// reading them again takes most of the time of a small step.
const PROBE: usize = 4;

/// Returns a function that opens versions for a shard with these settings.
pub(super) fn opener(settings: &ShardSettings, hub: &HubArgs) -> OpenVersion {
    let (settings, hub) = (settings.clone(), hub.clone());
    Arc::new(move |source| open(&settings, &hub, source).map_err(|error| format!("{error:#}")))
}

/// Locates the weights of a version, and checks that there is memory for them beside those that are loaded.
fn open(settings: &ShardSettings, hub: &HubArgs, source: &WeightsSource) -> Result<WorkerOptions> {
    let mut settings = settings.clone();
    let adapters = settings.adapters.take().filter(|adapters| !adapters.0.is_empty());
    ensure!(
        adapters.is_none(),
        "the adapters in the settings are tied to the configured model: change the settings and restart the shards one \
         by one"
    );
    if !source.model.is_empty() {
        settings.model.clone_from(&source.model);
    }
    let computes = settings.computes()?;
    check_available(&computes)?;
    // on GPUs each version has its own weights, and merged ones are faster
    let is_beside = !source.adapter.is_empty() && computes.iter().all(|compute| compute.device == Device::Cpu);
    if !is_beside {
        settings.adapter = Some(source.adapter.clone()).filter(|adapter| !adapter.is_empty());
    }
    let choice = settings.choice(hub);
    let located = Located::find(&choice)?;
    let options = match is_beside {
        true => adapted(settings.options_for(&located.beside(&source.adapter, &choice)?)?),
        false => settings.options_for(&located)?,
    };
    memory::check(&options.ranks)?;
    Ok(options)
}

/// Turns a model with one adapter beside it into a version that computes everything with the adapter.
fn adapted(mut options: WorkerOptions) -> WorkerOptions {
    options.ranks.is_adapted = true;
    options.probe = PROBE;
    if let Some((_, fingerprint)) = options.fingerprints.adapters.pop_first() {
        options.fingerprint = fingerprint.to_string();
        options.fingerprints.model = fingerprint;
    }
    options
}
