//! The flag with which a command takes its model and its options from a reward file.

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow};
use checkpoint::HubOptions;

use super::limits::LimitArgs;
use super::policy::PolicyArg;
use crate::settings::{Catalog, ModelChoices, RewardFile};

/// The id of the flag.
pub(crate) const REWARD_FLAG: &str = "reward";

/// A reward file in place of a model and its flags.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct RewardArg {
    /// Reward file with the model and its options, as for `assay up`; other flags cannot change what it sets
    #[arg(id = REWARD_FLAG, long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["model", "judge"], conflicts_with_all = ModelChoices::ids())]
    pub(crate) file: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) policy: PolicyArg,
}

impl RewardArg {
    /// Reads the file and the policy, if there are any, and adds their options to the flags. Returns the file's models.
    pub(crate) fn load(&self, limits: &mut LimitArgs, hub: &HubOptions) -> Result<Catalog> {
        self.policy.apply_to(&mut limits.messages.policy_format, hub)?;
        let Some(path) = &self.file else { return Ok(Catalog::default()) };
        let file = RewardFile::load(path)?;
        let mut catalog = Catalog::new(Vec::new());
        catalog.unused_checks.clone_from(&file.reward.checks);
        catalog.add(file.without_checks())?;
        catalog.warn_of_files();
        catalog.learn_policies(hub)?;
        catalog.limit_length(limits.max_length);

        let reward = catalog.rewards.first().context("the file has no reward")?.definition();
        reward.check_call(&limits.reward_options()).map_err(|error| anyhow!(reward.locate(&error)))?;
        *limits = limits.for_reward(reward);
        Ok(catalog)
    }
}
