//! Pinned keys. A pin only chooses among the loaded generations: `dispatch` queues and routes calls for all of them.
//!
//! | module | job |
//! |---|---|
//! | `applied` | choose the generation that fits a pin |
//! | `digest` | check a pin to the digest of a reward |
//! | `stopped` | find the keys whose pin fits nothing |

mod applied;
mod digest;
mod stopped;

use dispatch::Version;
use reward::RewardIdentity;
use runtime::axum::http::HeaderMap;

use self::applied::{AppliedPin, PinFit};
pub(crate) use self::stopped::{StoppedKey, stopped_keys};
use super::ScoringService;
use super::backend::Backend;
use super::caller::Caller;
use super::named_reward::NamedReward;
use super::options::CallOptions;
use crate::tenants::ApiKey;

// === impl ScoringService ===

impl ScoringService {
    pub(crate) fn apply_pin<'a>(&'a self, key: &'a ApiKey, reward: &'a NamedReward) -> AppliedPin<'a> {
        AppliedPin { accounts: &self.accounts, key, reward, whole: self.whole_of(reward) }
    }

    /// Returns the digest of the files that keys have got under their pin to a generation of these weights.
    pub(crate) fn pinned_digest(&self, backend: &Backend, generation: u64) -> Option<String> {
        let models = self.rewards.values().flat_map(|reward| reward.models());
        let mut of_weights = models.filter(|model| model.backend.name == backend.name);
        of_weights.find_map(|model| self.accounts.pinned_digest(model.charged_name(), generation))
    }

    /// Returns the options of a call with a pinned key. They name even the served generation, because a promotion may
    /// come while the call waits.
    pub(super) fn pinned_options(&self, caller: &Caller, options: &CallOptions) -> Option<Box<CallOptions>> {
        if options.has_generation() {
            return None;
        }
        let generation = self.apply_pin(&caller.key.as_ref()?.key, &options.reward).generation()?;
        (generation >= options.min_generation).then(|| Box::new(options.clone().with_pinned_generation(generation)))
    }

    /// Describes the reward that the key in these headers gets, if its pin decides that.
    pub(crate) fn pinned_version(
        &self,
        headers: &HeaderMap,
        reward: &NamedReward,
    ) -> Option<(Version, Option<RewardIdentity>)> {
        let key = self.accounts.identify(headers).ok()?.key?.key;
        let pin = self.apply_pin(&key, reward);
        if let Some(generation) = pin.generation() {
            return reward.after_promotion(generation).map(|(version, identity)| (version, Some(identity)));
        }

        // A client that waits for its weights to be loaded again must not record the served ones, but it needs the
        // parts to prepare its rows.
        let is_unknown = key.is_pinned() && reward.main_backend().is_some() && pin.fit() != PinFit::Fits;
        let identity = || reward.identity().map(|identity| identity.with_weights(""));
        is_unknown.then(|| (Version { generation: 0, fingerprint: "".into() }, identity()))
    }
}
