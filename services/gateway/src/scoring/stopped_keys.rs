//! Finds the pinned keys that get no scores with the weights that are loaded and the rewards that are served now.
//!
//! A pin does not name its model, and a gateway may serve several:
//!
//! | key | is stopped if |
//! |---|---|
//! | pinned to a generation, and has scored with a model | that model no longer has those weights |
//! | any other | its pin fits no reward that it may use |

use std::collections::BTreeMap;
use std::sync::Arc;

use super::named_reward::NamedReward;
use super::pinned_generation::AppliedPin;
use super::reward_pin::DigestMatch;
use crate::tenants::{Accounts, ApiKey, ServedWeights};

/// The result of a call with a pinned key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PinFit {
    /// It gets scores, or waits for the first replica.
    Fits,
    /// It is refused, but the key may be meant for another reward.
    Misses,
    /// It is refused, and the key has had scores of this model.
    Lost,
}

/// A key whose calls are refused because of its pin.
pub(crate) struct StoppedKey {
    pub(crate) key: Arc<ApiKey>,
    /// The rewards that refuse it.
    pub(crate) rewards: Vec<String>,
}

/// Returns the keys that are stopped.
pub(crate) fn stopped_keys(accounts: &Accounts, rewards: &[Arc<NamedReward>]) -> Vec<StoppedKey> {
    let mut stopped = Vec::new();
    let by_name = BTreeMap::from_iter(rewards.iter().map(|reward| (&reward.name, reward)));
    for key in accounts.pinned_keys() {
        let mut by_fit = BTreeMap::<PinFit, Vec<String>>::new();
        for reward in rewards.iter().filter(|reward| key.check_model(&reward.name).is_ok()) {
            let whole = reward.whole.as_ref().and_then(|name| by_name.get(name)).unwrap_or(&reward);
            by_fit.entry(fit_of(accounts, &key, reward, whole)).or_default().push(reward.name.clone());
        }

        if let Some((worst, rewards)) = by_fit.pop_last()
            && (worst == PinFit::Lost || (worst == PinFit::Misses && by_fit.is_empty()))
        {
            stopped.push(StoppedKey { key, rewards });
        }
    }
    stopped
}

impl AppliedPin<'_> {
    /// Returns true if a call with the key is refused now.
    pub(super) fn is_refused(&self) -> bool {
        fit_of(self.accounts, self.key, self.reward, self.whole) != PinFit::Fits
    }
}

fn fit_of(accounts: &Accounts, key: &ApiKey, reward: &NamedReward, whole: &NamedReward) -> PinFit {
    if (AppliedPin { accounts, key, reward, whole }).other_generation().is_some() {
        return PinFit::Fits;
    }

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
