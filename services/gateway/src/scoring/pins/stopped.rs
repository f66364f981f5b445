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

use super::applied::{AppliedPin, PinFit};
use crate::scoring::named_reward::NamedReward;
use crate::tenants::{Accounts, ApiKey};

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
            let fit = AppliedPin { accounts, key: &key, reward, whole }.fit();
            by_fit.entry(fit).or_default().push(reward.name.clone());
        }

        if let Some((worst, rewards)) = by_fit.pop_last()
            && (worst == PinFit::Lost || (worst == PinFit::Misses && by_fit.is_empty()))
        {
            stopped.push(StoppedKey { key, rewards });
        }
    }
    stopped
}
