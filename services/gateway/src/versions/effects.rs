//! Finds out which rewards get other scores from another generation.
//!
//! A reward's own adapter can replace just what differs, such as the head. No fingerprint shows that, so both generations
//! score a few tokens with that adapter.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dispatch::Item;
use futures_util::future::join_all;
use proto::v1::{self, RewardEffect};
use protocol::{Outputs, Readout, ReadoutKind};
use reward::RewardKind;
use tokio::time::timeout;

use super::Versions;
use super::comparing::trial_request;
use super::running::visible_id;
use crate::problem::Problem;
use crate::scoring::{Backend, NamedReward, WeightsTarget, stopped_keys};
use crate::tenants::Account;

const PROBE_IDS: [u32; 8] = [10, 11, 12, 13, 14, 15, 16, 17];
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

impl Versions {
    /// Adds the effects of the request's generation to a list of versions.
    pub(super) async fn with_effects(
        &self,
        account: &Account,
        request: &v1::ListVersionsRequest,
        listing: v1::ListVersionsResponse,
    ) -> Result<v1::ListVersionsResponse, Problem> {
        let WeightsTarget { backend, reward } = self.scoring.weights_target(&request.model)?;
        let generations = [request.baseline, request.generation];
        let [before, after] = generations.map(|generation| {
            listing
                .versions
                .iter()
                .flat_map(|listed| &listed.versions)
                .find(|version| version.generation == generation)
                .map(|version| &version.fingerprint)
        });
        let is_same = before.is_some() && before == after;

        let visible = Vec::from_iter(
            self.listed_rewards()
                .filter(|other| other.models().iter().any(|model| account.may_manage(&model.backend.name))),
        );
        let found = join_all(visible.iter().map(|other| effect_on(other, &backend, generations, is_same))).await;
        let mut effects = BTreeMap::from_iter(visible.iter().map(|other| other.name.clone()).zip(found));

        let own = match effects.get(&reward.name) {
            Some(effect) => *effect,
            None => effect_on(&reward, &backend, generations, is_same).await,
        };
        if reward.definition.kind == RewardKind::Part {
            effects.insert(reward.name.clone(), own);
        }
        let changes = |other: &NamedReward| {
            let keeps_adapter = effects.get(&other.name) == Some(&RewardEffect::OwnAdapter);
            !is_same && !keeps_adapter && !adapters_of(other, &backend).is_empty()
        };
        Ok(v1::ListVersionsResponse {
            changed_runs: self.changed_runs(account, changes),
            scored_as: if own == RewardEffect::OwnAdapter { &backend.name } else { &reward.name }.clone(),
            effects: effects.into_iter().map(|(name, effect)| (name, effect.into())).collect(),
            ..listing
        })
    }

    /// Returns the ids of the keys that may use these weights, and whose pin gets them no scores.
    pub(super) fn stopped_keys(&self, account: &Account, backend: &Backend) -> Vec<String> {
        let rewards = Vec::from_iter(self.scoring.rewards.values().cloned());
        let affected = Vec::from_iter(rewards.iter().filter(|reward| !adapters_of(reward, backend).is_empty()));

        let mut stopped = stopped_keys(&self.scoring.accounts, &rewards);
        stopped.retain(|stop| affected.iter().any(|reward| stop.rewards.contains(&reward.name)));
        stopped.iter().map(|stop| visible_id(account, &stop.key)).collect()
    }

    /// Refuses an adapter for a reward that keeps its own, if it would change other rewards instead.
    pub(super) fn check_adapter_reaches(&self, name: &str) -> Result<(), Problem> {
        let WeightsTarget { backend, reward } = self.scoring.weights_target(name)?;
        let is_reached = |reward: &NamedReward| adapters_of(reward, &backend).iter().any(|adapter| adapter.is_empty());
        match self.listed_rewards().find(|other| is_reached(other)) {
            Some(other) if !name.is_empty() && !is_reached(&reward) => Err(Problem::bad_request(
                "model",
                format!(
                    "{name} is a named adapter: change it in the settings or in its reward file, and restart; a loaded \
                     adapter would change {} instead",
                    other.name
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Iterates over what the operator has chosen to serve, and the checks.
    fn listed_rewards(&self) -> impl Iterator<Item = &Arc<NamedReward>> {
        let rewards = self.scoring.rewards.values();
        rewards.filter(|reward| !matches!(reward.definition.kind, RewardKind::ModelOfFiles | RewardKind::Part))
    }
}

/// Returns the adapter of each model with which a reward uses these weights. It is empty for one without.
fn adapters_of(reward: &NamedReward, backend: &Backend) -> Vec<Arc<str>> {
    let models = reward.models().iter().filter(|model| model.backend.name == backend.name);
    models.map(|model| Arc::clone(&model.adapter)).collect()
}

/// `is_same` is true if both generations have one fingerprint.
async fn effect_on(reward: &NamedReward, backend: &Backend, generations: [u64; 2], is_same: bool) -> RewardEffect {
    let adapters = adapters_of(reward, backend);
    if adapters.is_empty() {
        return RewardEffect::OtherModel;
    }
    if is_same {
        return RewardEffect::SameWeights;
    }
    if adapters.iter().any(|adapter| adapter.is_empty()) {
        return RewardEffect::Changed;
    }
    for adapter in &adapters {
        match &join_all(generations.map(|generation| probe(backend, adapter, generation))).await[..] {
            [Some(before), Some(after)] if before == after => {}
            [Some(_), Some(_)] => return RewardEffect::Changed,
            _ => return RewardEffect::Unspecified,
        }
    }
    RewardEffect::OwnAdapter
}

async fn probe(backend: &Backend, adapter: &Arc<str>, generation: u64) -> Option<Outputs> {
    // it would wait for a wake
    if backend.runner.serving().ready == 0 {
        return None;
    }
    let kind = *backend.offered_kinds().first()?;
    let labels = if kind == ReadoutKind::Labels { PROBE_IDS[..2].into() } else { Arc::default() };
    let item = Item::new(&[PROBE_IDS], 0).with_readouts(vec![Readout { kind, labels, ..Readout::default() }]);

    let request = trial_request(backend, generation, Arc::clone(adapter), item);
    let mut outcomes = timeout(PROBE_TIMEOUT, backend.runner.score_uncounted(request)).await.ok()?.ok()?;
    Some(outcomes.pop()?.result.ok()?.outputs)
}
