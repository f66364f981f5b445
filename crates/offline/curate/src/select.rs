//! Selects pairs: the best of each category, a maximum number of each domain, or one of several identical pairs.

use std::collections::{BTreeMap, HashSet};

use serde::Deserialize;

use crate::PairSummary;

/// Keeps the pairs with the highest rewards, with a separate share for each category. This follows the Skywork report
/// for Magpie. Details that the report does not specify can be set.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Select {
    /// The reward that pairs are compared by.
    #[serde(default)]
    pub by: RewardKind,
    /// Value added to the rewards of each source.
    #[serde(default)]
    pub offsets: BTreeMap<String, f64>,
    /// Share of the pairs that is kept, by category.
    #[serde(default)]
    pub shares: BTreeMap<String, f64>,
    /// Share of the pairs that is kept in all other categories.
    pub rest: f64,
    /// The pairs that compete with each other in the other categories.
    #[serde(default)]
    pub among: Competition,
}

/// The reward of a pair.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RewardKind {
    /// Mean reward of all responses in the row.
    #[default]
    Mean,
    /// Mean reward of the pair's two responses.
    Pair,
    /// Reward of the chosen response.
    Chosen,
}

/// The pairs that compete with each other, in categories without their own share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Competition {
    /// Pairs of all these categories.
    #[default]
    All,
    /// Pairs of the same category.
    Category,
}

/// Keeps a limited number of random pairs of each domain, so that none dominates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Balance {
    /// Definition of a domain.
    pub by: Domain,
    /// Maximum number of pairs of each domain.
    pub most: usize,
}

/// The definition of a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Domain {
    /// The data set.
    Source,
    /// The category of the prompt. Pairs without a category form one domain.
    Category,
}

/// The definition of identical pairs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Duplicates {
    /// Pairs with the same prompt, chosen and rejected response.
    Pair,
    /// Pairs with the same prompt.
    Prompt,
}

// === impl Select ===

impl Select {
    /// Returns true for each pair that is kept. The number for each category is rounded down. If rewards are equal,
    /// earlier pairs are kept first.
    ///
    /// # Errors
    /// If a pair has no reward.
    pub fn keep(&self, pairs: &[&PairSummary]) -> Result<Vec<bool>, String> {
        let mut pools = BTreeMap::<Option<&str>, Vec<(f64, usize)>>::new();
        for (index, pair) in pairs.iter().enumerate() {
            let reward =
                self.reward(pair).ok_or_else(|| format!("pairs of {} have no rewards to select by", pair.source))?;
            let category = pair.category.as_deref().unwrap_or_default();
            let has_own_pool = self.shares.contains_key(category) || self.among == Competition::Category;
            pools.entry(has_own_pool.then_some(category)).or_default().push((reward, index));
        }

        let mut keep = vec![false; pairs.len()];
        for (category, mut pool) in pools {
            let share = category.and_then(|category| self.shares.get(category)).unwrap_or(&self.rest);
            pool.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
            let count = (pool.len() as f64 * share) as usize;
            for &(_, index) in pool.iter().take(count) {
                keep[index] = true;
            }
        }
        Ok(keep)
    }

    fn reward(&self, pair: &PairSummary) -> Option<f64> {
        let rewards = pair.rewards?;
        let reward = match self.by {
            RewardKind::Mean => rewards.mean,
            RewardKind::Pair => (rewards.chosen + rewards.rejected) / 2.0,
            RewardKind::Chosen => rewards.chosen,
        };
        Some(reward + self.offsets.get(&*pair.source).unwrap_or(&0.0))
    }
}

// === impl Balance ===

impl Balance {
    /// Returns true for each pair that is kept: those with the lowest ids. Ids are hashes, so the choice is random but
    /// always the same.
    pub fn keep(self, pairs: &[&PairSummary]) -> Vec<bool> {
        let mut domains = BTreeMap::<Option<&str>, Vec<(u128, usize)>>::new();
        for (index, pair) in pairs.iter().enumerate() {
            let domain = match self.by {
                Domain::Source => Some(&*pair.source),
                Domain::Category => pair.category.as_deref(),
            };
            domains.entry(domain).or_default().push((pair.id, index));
        }

        let mut keep = vec![false; pairs.len()];
        for mut domain in domains.into_values() {
            domain.sort_unstable();
            for &(_, index) in domain.iter().take(self.most) {
                keep[index] = true;
            }
        }
        keep
    }
}

// === impl Duplicates ===

impl Duplicates {
    /// Returns true for each pair that is kept: the first of several identical ones.
    pub fn keep(self, pairs: &[&PairSummary]) -> Vec<bool> {
        let mut seen = HashSet::new();
        let hash = |pair: &&PairSummary| if self == Self::Pair { pair.id } else { pair.prompt };
        pairs.iter().map(|pair| seen.insert(hash(pair))).collect()
    }
}

#[cfg(test)]
mod tests;
