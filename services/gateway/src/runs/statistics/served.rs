//! The generations that are served now. A fall of a check says nothing about other weights than those that have scored.

use std::collections::BTreeMap;

/// The generations of one reward and of its checks. Those that are not known yet are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ServedGenerations {
    pub(crate) reward: Option<u64>,
    pub(crate) checks: BTreeMap<String, u64>,
}

/// The generations of each reward, by its name.
pub(crate) type ServedRewards = BTreeMap<String, ServedGenerations>;

impl ServedGenerations {
    /// Returns true if a promotion has replaced the weights with which a reward or its check has scored.
    pub(super) fn replaces(&self, check: &str, of_reward: u64, of_check: u64) -> bool {
        self.reward.is_some_and(|served| served != of_reward)
            || self.checks.get(check).is_some_and(|served| *served != of_check)
    }
}
