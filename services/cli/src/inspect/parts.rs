//! The description of a reward with several parts: that of each model, and the identity of the whole.

use std::collections::BTreeMap;
use std::fmt;

use reward::{Combination, PartModel, Reward, RewardIdentity, RewardOptions};
use serde::Serialize;

use super::description::Description;
use super::external::AnyDescription;

/// The output of `assay inspect` for such a reward.
#[derive(Serialize)]
pub(super) struct CombinedDescription {
    parts: BTreeMap<String, AnyDescription>,
    /// None if the fingerprint of a part is not known here.
    reward: Option<RewardIdentity>,
}

/// Returns the line above the output for a part.
pub(super) fn heading(part: &str) -> String {
    format!("== part {part}\n")
}

impl CombinedDescription {
    pub(super) fn new(reward: &Reward, combination: &Combination, flags: &RewardOptions) -> Self {
        let identity = RewardIdentity::new(&reward.complete(flags).or_built_in(), None, None);
        Self { parts: BTreeMap::new(), reward: Some(identity.with_formula(combination)) }
    }

    /// Adds the parts that are models.
    pub(super) fn add(
        &mut self,
        combination: &Combination,
        mut models: Vec<(PartModel, AnyDescription)>,
    ) -> Option<()> {
        let identities: Option<Vec<_>> = models.iter_mut().map(|(_, description)| description.take_reward()).collect();
        let (models, descriptions): (Vec<_>, Vec<_>) = models.into_iter().unzip();
        self.parts = combination.model_parts().map(|part| part.name.clone()).zip(descriptions).collect();

        let whole = self.reward.take()?.with_parts(combination, models.into_iter().zip(&identities?));
        let known = self.parts.iter().filter_map(|(name, part)| Some((name.as_str(), part.reward_fingerprint()?)));
        self.reward = Some(whole.with_part_weights(&Vec::from_iter(known)));
        Some(())
    }
}

impl fmt::Display for CombinedDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, description) in &self.parts {
            writeln!(f, "{}{description}", heading(name))?;
        }
        self.reward.iter().try_for_each(|reward| Description::write_identity(f, reward))
    }
}
