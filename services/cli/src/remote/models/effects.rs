//! Tells which rewards a generation changes, and chooses the name under which it is tested.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use anyhow::{Result, ensure};
use proto::v1::{ListVersionsRequest, ListVersionsResponse, ModelVersions, RewardEffect};

use super::args::ServedModel;
use super::client::{ModelClient, find_version};
use crate::screen::visible;

/// The way to compare a generation with the served one.
pub(super) struct Trial {
    /// The name whose scores show the generation.
    pub(super) scored_as: String,
    /// The served generation of the weights, if the caller may list it.
    pub(super) served: Option<u64>,
}

/// Returns the generation that is served, or will be after a sleep.
pub(super) fn served_generation(versions: &ModelVersions) -> u64 {
    versions.versions.iter().find(|version| version.is_served).map_or(versions.promoted, |version| version.generation)
}

/// Makes a change whose result is served, and reports its effects.
pub(super) async fn with_report<T>(client: &ModelClient, change: impl Future<Output = Result<T>>) -> Result<T> {
    // the change itself explains a refusal, and the audit log records it
    let before = client.versions().await;
    let result = change.await?;
    if let (Ok(before), Ok(after)) = (before, client.versions().await) {
        report(client, served_generation(&before), served_generation(&after)).await;
    }
    Ok(result)
}

/// Prints the effect on each reward to standard error, because scripts read the output. Returns the name to score with.
pub(super) async fn report(client: &ModelClient, baseline: u64, generation: u64) -> Option<String> {
    let request = ListVersionsRequest { model: client.model.clone(), generation, baseline };
    let ListVersionsResponse { versions, effects, scored_as } = client.gateway().effects(request).await.ok()?;
    let model = versions?.model;

    let is_bare_model = effects.keys().eq([&model]);
    if baseline != generation && !is_bare_model {
        for (reward, effect) in BTreeMap::from_iter(effects) {
            let text = match RewardEffect::try_from(effect).unwrap_or_default() {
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
            let _ = writeln!(io::stderr(), "{}", visible(&format!("{reward} {text}")));
        }
    }
    Some(scored_as).filter(|name| !name.is_empty())
}

impl Trial {
    /// Checks that a generation is loaded.
    pub(super) async fn prepare(target: &ServedModel, generation: u64) -> Result<Self> {
        let client = ModelClient::connect(&target.gateways, &target.model).await?;
        // scoring needs neither etcd nor replicas with versions, and it explains a wrong name
        let Ok(versions) = client.versions().await else { return Ok(Self { scored_as: client.model, served: None }) };

        let served = served_generation(&versions);
        let loaded = Vec::from_iter(versions.versions.iter().map(|version| version.generation.to_string()));
        ensure!(
            [0, served].contains(&generation) || loaded.is_empty() || find_version(&versions, generation).is_some(),
            "generation {generation} of {} is not loaded: name one of {}, or run `assay models load`",
            versions.model,
            loaded.join(", ")
        );
        let scored_as = report(&client, served, generation).await.unwrap_or(client.model);
        Ok(Self { scored_as, served: (served > 0).then_some(served) })
    }
}
