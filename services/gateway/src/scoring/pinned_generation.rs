//! Serves a pinned key from the loaded generation that its pin names, if that is not the served one.
//!
//! A reward with several models has no single generation, so its pinned keys get only the served weights.

use dispatch::Version;
use reward::RewardIdentity;
use runtime::axum::http::HeaderMap;

use super::ScoringService;
use super::caller::Caller;
use super::named_reward::NamedReward;
use super::options::CallOptions;
use crate::tenants::{Accounts, ApiKey, ServedWeights};

/// The pin of a key, applied to one reward.
pub(crate) struct AppliedPin<'a> {
    pub(super) accounts: &'a Accounts,
    pub(super) key: &'a ApiKey,
    pub(super) reward: &'a NamedReward,
    /// The reward of which it is a part, or else the same one.
    pub(super) whole: &'a NamedReward,
}

// === impl AppliedPin ===

impl AppliedPin<'_> {
    /// Returns the latest loaded generation that fits the pin, unless the served one fits.
    pub(super) fn other_generation(&self) -> Option<u64> {
        if !self.key.is_pinned() {
            return None;
        }
        let serving = self.reward.main_backend()?.runner.serving();
        let served = serving.version.map(|version| version.generation);
        let mut others = serving.loaded.keys().rev().filter(|generation| Some(**generation) != served);
        let other = *others.find(|generation| self.fits(**generation))?;
        if served.is_some_and(|served| self.fits(served)) { None } else { Some(other) }
    }

    /// Returns true if a generation is loaded, and the key accepts its scores.
    pub(crate) fn fits(&self, generation: u64) -> bool {
        let Self { accounts, key, reward, whole } = *self;
        for model in reward.models() {
            let serving = model.backend.runner.serving().with_generation(Some(generation));
            let Some(version) = serving.version_of(&model.adapter) else { return false };
            let weights = ServedWeights::new(&version, &serving);
            if key.check_weights(weights).is_err()
                || accounts.has_got(key, model.charged_name(), weights) == Some(false)
            {
                return false;
            }
        }

        let Some(pinned) = &key.policy.reward_digest else { return reward.loaded_weights(generation).is_some() };
        let mut identities = [whole, reward].into_iter().filter_map(|reward| reward.after_promotion(generation));
        identities.any(|(_, identity)| identity.digest() == pinned.as_str())
    }
}

// === impl ScoringService ===

impl ScoringService {
    pub(crate) fn apply_pin<'a>(&'a self, key: &'a ApiKey, reward: &'a NamedReward) -> AppliedPin<'a> {
        AppliedPin { accounts: &self.accounts, key, reward, whole: self.whole_of(reward) }
    }

    /// Returns the options of a call whose key is pinned to another loaded generation than the served one.
    pub(super) fn pinned_options(&self, caller: &Caller, options: &CallOptions) -> Option<Box<CallOptions>> {
        if options.has_generation() {
            return None;
        }
        let generation = self.apply_pin(&caller.key.as_ref()?.key, &options.reward).other_generation()?;
        (generation >= options.min_generation).then(|| Box::new(options.clone().with_pinned_generation(generation)))
    }

    /// Describes the reward that the key in these headers gets, unless that is the served one.
    pub(crate) fn pinned_version(
        &self,
        headers: &HeaderMap,
        reward: &NamedReward,
    ) -> Option<(Version, Option<RewardIdentity>)> {
        let key = self.accounts.identify(headers).ok()?.key?.key;
        let pin = self.apply_pin(&key, reward);
        if let Some(generation) = pin.other_generation() {
            return reward.after_promotion(generation).map(|(version, identity)| (version, Some(identity)));
        }

        // A client that waits for its weights to be loaded again must not record the served ones, but it needs the
        // parts to prepare its rows.
        let is_unknown = key.is_pinned() && reward.main_backend().is_some() && pin.is_refused();
        let identity = || reward.identity().map(|identity| identity.with_weights(""));
        is_unknown.then(|| (Version { generation: 0, fingerprint: "".into() }, identity()))
    }
}
