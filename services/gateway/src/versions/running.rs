//! Finds the running trainings that a change of weights affects: pinned keys need their generation, and other runs get
//! other rewards. The statistics of runs tell both, for all gateways and also after a restart.

use std::collections::BTreeMap;
use std::iter;
use std::sync::Arc;

use generations::ModelRecord;
use proto::v1::{self, ProblemCode, VersionAction};

use super::Versions;
use crate::problem::Problem;
use crate::runs::UsedPin;
use crate::scoring::{Backend, NamedReward};
use crate::tenants::{Account, ApiKey};

/// Returns the id of a key; empty if the account may not see its tenant.
pub(super) fn visible_id(account: &Account, key: &ApiKey) -> String {
    if account.may_see(key.tenant.as_str()) { key.id.to_string() } else { String::new() }
}

/// Lists the ids of keys for people, and counts the empty ones, which are of other tenants.
pub fn name_keys(ids: &[String]) -> String {
    let mut names = Vec::from_iter(ids.iter().filter(|id| !id.is_empty()).cloned());
    let hidden = ids.len() - names.len();
    if hidden > 0 {
        names.push(format!("{hidden} of other tenants"));
    }
    names.join(", ")
}

/// Returns the generation that a change removes. `record` and `generation` are its result.
pub(super) fn removed_generation(action: VersionAction, record: &ModelRecord, generation: u64) -> Option<u64> {
    match (action, &record.replacement) {
        (VersionAction::Unload, _) => Some(generation),
        (VersionAction::Load, Some(replacement)) => Some(replacement.replaced),
        _ => None,
    }
}

impl Versions {
    /// Returns the pinned keys that have lately had scores of these weights, and still need their generation.
    pub(super) fn pinned_keys(&self, account: &Account, backend: &Backend) -> Vec<v1::PinnedKey> {
        let served = backend.runner.serving().version.map(|version| version.generation);
        self.keys_in_use(account, backend, served.as_slice())
    }

    /// Returns those keys, unless their pin also fits one of these generations.
    fn keys_in_use(&self, account: &Account, backend: &Backend, alternatives: &[u64]) -> Vec<v1::PinnedKey> {
        let keys = self.scoring.accounts.pinned_keys();
        let mut found = BTreeMap::new();
        for (run, pin) in self.scoring.runs.statistics.recent_callers() {
            let Some(UsedPin { key: id, generations }) = pin else { continue };
            let Some(key) = keys.iter().find(|key| key.id.as_str() == id) else { continue };
            let Some(reward) = self.scoring.rewards.get(&run.model) else { continue };

            for (model, generation) in iter::zip(reward.models(), generations) {
                // its pin was changed, or fits both generations
                let has_moved_on = alternatives
                    .iter()
                    .any(|other| *other != generation && self.scoring.apply_pin(key, reward).fits(*other));
                if model.backend.name == backend.name && !has_moved_on {
                    found.insert((id.clone(), generation), visible_id(account, key));
                }
            }
        }
        found.into_iter().map(|((_, generation), id)| v1::PinnedKey { id, generation }).collect()
    }

    /// Refuses to remove the generation of such a key.
    pub(super) fn check_keeps_pins(&self, account: &Account, backend: &Backend, removed: u64) -> Result<(), Problem> {
        // its keys get no scores as it is, for example after a load of the wrong files
        let serving = backend.runner.serving();
        if serving.ready > 0 && !serving.loaded.contains_key(&removed) {
            return Ok(());
        }

        let loaded = Vec::from_iter(serving.loaded.keys().copied());
        let stopped = self.keys_in_use(account, backend, &loaded).into_iter().filter(|key| key.generation == removed);
        let keys = name_keys(&Vec::from_iter(stopped.map(|key| key.id)));
        if keys.is_empty() {
            return Ok(());
        }

        let message = format!(
            "generation {removed} has scored for these pinned keys in the last ten minutes, which would get no more \
             scores: {keys}; wait until their runs have ended, or pass --force to `unload` or `load --replace`"
        );
        Err(Problem::new(ProblemCode::BadRequest, message))
    }

    /// Returns the ids of all keys whose pin fits this generation and no other, whether or not they are in use.
    pub(super) fn keys_needing(&self, account: &Account, backend: &Backend, generation: u64) -> Vec<String> {
        let has_weights =
            |reward: &&Arc<NamedReward>| reward.main_backend().is_some_and(|main| main.name == backend.name);
        let rewards = Vec::from_iter(self.scoring.rewards.values().filter(has_weights));

        let mut keys = self.scoring.accounts.pinned_keys();
        keys.retain(|key| {
            let mut permitted = rewards.iter().filter(|reward| key.check_model(&reward.name).is_ok());
            permitted.any(|reward| self.scoring.apply_pin(key, reward).fitting_generations() == [generation])
        });
        keys.sort_by(|first, second| first.id.as_str().cmp(second.id.as_str()));
        keys.iter().map(|key| visible_id(account, key)).collect()
    }

    /// Describes the runs that have lately had scores without a pin, from a reward that changes.
    pub(super) fn changed_runs(&self, account: &Account, changes: impl Fn(&NamedReward) -> bool) -> Vec<String> {
        let mut runs = Vec::new();
        let mut hidden = 0;
        for (run, pin) in self.scoring.runs.statistics.recent_callers() {
            if pin.is_some() || !self.scoring.rewards.get(&run.model).is_some_and(|reward| changes(reward)) {
                continue;
            }
            if account.may_see(&run.tenant) {
                runs.push(format!(
                    "{} of the tenant {} with {}",
                    run.name().unwrap_or("the run"),
                    run.tenant,
                    run.model
                ));
            } else {
                hidden += 1;
            }
        }
        if hidden > 0 {
            runs.push(format!("{hidden} of other tenants, which a key with --sees-all can list"));
        }
        runs
    }
}
