//! Tells which rewards a generation changes, and chooses the name under which it is tested.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};

use anyhow::{Result, ensure};
use gateway::name_keys;
use proto::v1::{ListVersionsRequest, ListVersionsResponse, ModelVersions, PinnedKey, RewardEffect, VersionComparison};

use super::args::ServedModel;
use super::client::{ModelClient, find_version};
use crate::screen::visible;

/// The way to compare a generation with the served one.
pub(super) struct Trial {
    /// The name whose scores show the generation.
    pub(super) scored_as: String,
    /// The served generation of the weights, if the caller may list it.
    pub(super) served: Option<u64>,
    /// The dtype of each generation, as far as the caller may see it.
    dtypes: BTreeMap<u64, String>,
}

/// Returns the generation that is served, or will be after a sleep.
pub(super) fn served_generation(versions: &ModelVersions) -> u64 {
    versions.versions.iter().find(|version| version.is_served).map_or(versions.promoted, |version| version.generation)
}

/// Makes a change whose result is served, and reports its effects.
pub(super) async fn with_report<T>(client: &ModelClient, change: impl Future<Output = Result<T>>) -> Result<T> {
    // the change itself explains a refusal, and the audit log records it
    let before = client.listing().await;
    let result = change.await?;
    if let (Ok(before), Ok(after)) = (before, client.listing().await) {
        let [baseline, generation] =
            [&before, &after].map(|listing| listing.versions.as_ref().map_or(0, served_generation));
        let effects = report(client, baseline, generation).await;
        if baseline != generation {
            report_runs(&effects.unwrap_or_default().changed_runs, &after, generation);
            warn_of_consequences(&before, &after, generation);
        }
    }
    Ok(result)
}

/// Names the running trainings that get other rewards from now on, and the pinned keys that do not.
fn report_runs(changed_runs: &[String], after: &ListVersionsResponse, served: u64) {
    if !changed_runs.is_empty() {
        tracing::warn!(
            "these runs have had scores in the last ten minutes without a pinned key, and get other rewards now: {}",
            visible(&changed_runs.join("; "))
        );
    }

    let mut staying = BTreeMap::<u64, Vec<String>>::new();
    for PinnedKey { id, generation } in &after.pinned_keys {
        if *generation != served && !after.stopped_keys.contains(id) {
            staying.entry(*generation).or_default().push(id.clone());
        }
    }
    for (generation, ids) in staying {
        note(&format!("these pinned keys stay with generation {generation}: {}", name_keys(&ids)));
    }
}

/// Warns of what the operator may not expect of a generation that is served now.
fn warn_of_consequences(before: &ListVersionsResponse, after: &ListVersionsResponse, generation: u64) {
    if before.edited_generations.contains(&generation) {
        tracing::warn!(
            "generation {generation} has other weights than the reward file or the settings named at the last promotion: it \
             has those that they name now"
        );
    }

    // the keys of other tenants all have the same empty id
    let mut stopped = after.stopped_keys.clone();
    for earlier in &before.stopped_keys {
        if let Some(index) = stopped.iter().position(|id| id == earlier) {
            stopped.remove(index);
        }
    }
    if !stopped.is_empty() {
        tracing::warn!(
            "these keys are pinned to the earlier weights, and get no more scores: {}; to let their runs continue, serve \
             those weights again, or change the pins with `assay keys update`",
            visible(&name_keys(&stopped))
        );
    }

    let served = after.versions.as_ref().and_then(|versions| find_version(versions, generation));
    let is_loaded = served.is_some_and(|version| !version.source.is_empty() || !version.adapter.is_empty());
    if after.is_volatile && is_loaded {
        note(
            "this server has no etcd, so a restart undoes the promotion: to keep it, name these weights at the next start",
        );
    }
}

/// Prints the effect on each reward. Returns the gateway's answer, if it has given one.
pub(super) async fn report(client: &ModelClient, baseline: u64, generation: u64) -> Option<ListVersionsResponse> {
    let request = ListVersionsRequest { model: client.model.clone(), generation, baseline };
    let listing = client.gateway().effects(request).await.ok()?;
    let effects = &listing.effects;
    let model = &listing.versions.as_ref()?.model;

    let is_bare_model = effects.keys().eq([model]);
    if baseline != generation && !is_bare_model {
        for (reward, effect) in BTreeMap::from_iter(effects) {
            let text = match RewardEffect::try_from(*effect).unwrap_or_default() {
                RewardEffect::Changed => format!("changes with generation {generation}"),
                RewardEffect::SameWeights => "does not change: the weights are the same".to_owned(),
                RewardEffect::OtherModel => "does not change: it has another model".to_owned(),
                RewardEffect::OwnAdapter => format!(
                    "does not change: it keeps its own adapter and head. Generation {generation} scores under the name \
                     {model}. To change {reward}, edit its adapter and restart"
                ),
                RewardEffect::Unspecified => {
                    "keeps its own adapter and head, so it changes only if the layers below them do".to_owned()
                }
            };
            note(&format!("{reward} {text}"));
        }
    }
    Some(listing)
}

/// Prints a line to standard error, because scripts read the output.
pub(super) fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", visible(text));
}

/// Says which reward scores a file. Without `--model`, several rewards with one model leave only the bare model.
fn report_scoring(named: &str, listing: &ListVersionsResponse) {
    let ListVersionsResponse { versions, effects, scored_as, .. } = listing;
    let is_model = versions.as_ref().is_some_and(|versions| versions.model == *scored_as);
    note(&format!("scoring with the {} {scored_as}", if is_model { "model" } else { "reward" }));

    let uses_weights = |effect: i32| effect != i32::from(RewardEffect::OtherModel);
    let rewards = effects.iter().filter(|(name, effect)| *name != scored_as && uses_weights(**effect));
    let rewards = Vec::from_iter(BTreeSet::from_iter(rewards.map(|(name, _)| name.as_str())));
    if named.is_empty() && is_model && rewards.len() > 1 {
        tracing::warn!(
            "several rewards use these weights, and the options of none apply: pass --model with one of {}",
            visible(&rewards.join(", "))
        );
    }
}

impl Trial {
    /// Checks that a generation is loaded.
    pub(super) async fn prepare(target: &ServedModel, generation: u64) -> Result<Self> {
        let client = ModelClient::connect(&target.gateways, &target.model).await?;
        // scoring needs neither etcd nor replicas with versions, and it explains a wrong name
        let Ok(versions) = client.versions().await else {
            let mut models = client.gateway().status().await.unwrap_or_default().models;
            if models.len() > 1 {
                models.retain(|model| model.name == client.model);
            }
            let dtypes = models.into_iter().map(|model| (model.generation, model.dtype));
            return Ok(Self { dtypes: dtypes.collect(), scored_as: client.model, served: None });
        };

        let served = served_generation(&versions);
        let loaded = Vec::from_iter(versions.versions.iter().map(|version| version.generation.to_string()));
        ensure!(
            [0, served].contains(&generation) || loaded.is_empty() || find_version(&versions, generation).is_some(),
            "generation {generation} of {} is not loaded: name one of {}, or run `assay models load`",
            versions.model,
            loaded.join(", ")
        );
        let scored_as = match report(&client, served, generation).await {
            Some(listing) => {
                report_scoring(&client.model, &listing);
                listing.scored_as
            }
            None => client.model,
        };
        let dtypes = versions.versions.into_iter().map(|version| (version.generation, version.dtype));
        Ok(Self { scored_as, served: (served > 0).then_some(served), dtypes: dtypes.collect() })
    }

    /// Adds the dtypes of its generations to a comparison.
    pub(super) fn with_dtypes(&self, comparison: VersionComparison) -> VersionComparison {
        let dtype = |generation| self.dtypes.get(&generation).cloned().unwrap_or_default();
        VersionComparison { dtype: dtype(comparison.generation), served_dtype: dtype(comparison.served), ..comparison }
    }
}
