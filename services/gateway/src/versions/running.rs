//! Finds the running trainings that a change of weights affects: pinned keys need their generation, and other runs get
//! other rewards. The statistics of runs tell both, for all gateways and also after a restart.

use std::collections::BTreeSet;
use std::iter;

use generations::ModelRecord;
use proto::v1::{self, ProblemCode, VersionAction};

use super::Versions;
use crate::problem::Problem;
use crate::runs::UsedPin;
use crate::scoring::{Backend, NamedReward};
use crate::tenants::Account;

impl Versions {
    /// Returns the pinned keys that have lately had scores of these weights, and still need their generation.
    pub(super) fn pinned_keys(&self, backend: &Backend) -> Vec<v1::PinnedKey> {
        let keys = self.scoring.accounts.pinned_keys();
        let served = backend.runner.serving().version.map(|version| version.generation);
        let mut found = BTreeSet::new();
        for (run, pin) in self.scoring.runs.statistics.recent_callers() {
            let Some(UsedPin { key: id, generations }) = pin else { continue };
            let Some(key) = keys.iter().find(|key| key.id.as_str() == id) else { continue };
            let Some(reward) = self.scoring.rewards.get(&run.model) else { continue };

            for (model, generation) in iter::zip(reward.models(), generations) {
                // its pin was changed, or fits both generations
                let has_moved_on = served
                    .is_some_and(|served| served != generation && self.scoring.apply_pin(key, reward).fits(served));
                if model.backend.name == backend.name && !has_moved_on {
                    found.insert((id.clone(), generation));
                }
            }
        }
        found.into_iter().map(|(id, generation)| v1::PinnedKey { id, generation }).collect()
    }

    /// Refuses a change that removes the generation of such a key. `record` and `generation` are the change's result.
    pub(super) fn check_keeps_pins(
        &self,
        backend: &Backend,
        action: VersionAction,
        record: &ModelRecord,
        generation: u64,
    ) -> Result<(), Problem> {
        let removed = match (action, &record.replacement) {
            (VersionAction::Unload, _) => generation,
            (VersionAction::Load, Some(replacement)) => replacement.replaced,
            _ => return Ok(()),
        };
        let stopped = self.pinned_keys(backend).into_iter().filter(|key| key.generation == removed);
        let keys = Vec::from_iter(stopped.map(|key| key.id)).join(", ");
        if keys.is_empty() {
            return Ok(());
        }

        let message = format!(
            "generation {removed} has scored for these pinned keys in the last ten minutes, which would get no more \
             scores: {keys}; wait until their runs have ended, or pass --force to `unload` or `load --replace`"
        );
        Err(Problem::new(ProblemCode::BadRequest, message))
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
