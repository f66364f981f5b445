//! Compares the pin of a key with the loaded generations of one reward.
//!
//! A reward with several models has no single generation, so its pinned keys get only the served weights.

use super::digest::DigestMatch;
use crate::scoring::named_reward::NamedReward;
use crate::tenants::{Accounts, ApiKey, ServedWeights};

/// The pin of a key, applied to one reward.
pub(crate) struct AppliedPin<'a> {
    pub(super) accounts: &'a Accounts,
    pub(super) key: &'a ApiKey,
    pub(super) reward: &'a NamedReward,
    /// The reward of which it is a part, or else the same one.
    pub(super) whole: &'a NamedReward,
}

/// The result of a call with a pinned key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PinFit {
    /// It gets scores, or waits for the first replica.
    Fits,
    /// It is refused, but the key may be meant for another reward.
    Misses,
    /// It is refused, and the key has had scores of this model.
    Lost,
}

// === impl AppliedPin ===

impl AppliedPin<'_> {
    /// Returns the generation that the key gets: the served one if that fits, or else the latest loaded one that does.
    pub(super) fn generation(&self) -> Option<u64> {
        if !self.key.is_pinned() {
            return None;
        }
        let serving = self.reward.main_backend()?.runner.serving();
        let served = serving.version.map(|version| version.generation);
        served.into_iter().chain(serving.loaded.keys().rev().copied()).find(|generation| self.fits(*generation))
    }

    /// Returns all loaded generations that fit.
    pub(crate) fn fitting_generations(&self) -> Vec<u64> {
        let Some(backend) = self.reward.main_backend() else { return Vec::new() };
        backend.runner.serving().loaded.keys().copied().filter(|generation| self.fits(*generation)).collect()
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

    /// Returns the result that a call with the key has now.
    pub(super) fn fit(&self) -> PinFit {
        if self.generation().is_some() {
            return PinFit::Fits;
        }

        let Self { accounts, key, reward, whole } = *self;
        let mut fit = PinFit::Fits;
        if let Some(pinned) = &key.policy.reward_digest
            && let DigestMatch::Other(_) = DigestMatch::new(pinned.as_str(), reward, whole)
        {
            fit = PinFit::Misses;
        }

        for model in reward.models() {
            let serving = model.backend.runner.serving();
            let Some(version) = serving.version_of(&model.adapter) else { continue };
            let served = ServedWeights::new(&version, &serving);
            let is_accepted = key.check_weights(served).is_ok();
            fit = fit.max(match accounts.has_got(key, model.charged_name(), served) {
                // until a replica has answered, its other fingerprints are not known
                _ if is_accepted && serving.fingerprints.is_none() => PinFit::Fits,
                None | Some(true) if is_accepted => PinFit::Fits,
                None => PinFit::Misses,
                Some(_) => PinFit::Lost,
            });
        }
        fit
    }
}
