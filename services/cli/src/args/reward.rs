//! The flag with which a command takes its model and its options from a reward file.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow};
use checkpoint::HubOptions;

use super::limits::LimitArgs;
use super::policy::PolicyArg;
use crate::settings::{ServedSettings, add_rewards};

/// The id of the flag.
pub(crate) const REWARD_FLAG: &str = "reward";

/// A reward file in place of a model and its flags.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct RewardArg {
    /// Reward file with the model and its options, as for `assay up`; other flags cannot change what it sets
    #[arg(id = REWARD_FLAG, long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["model", "judge", "adapter", "chat_template", "reward_head", "score_label", "bos"])]
    file: Option<PathBuf>,

    #[command(flatten)]
    policy: PolicyArg,
}

impl RewardArg {
    /// Reads the file and the policy, if there are any, and adds their options to the flags. Returns the model of the file.
    pub(crate) fn load(&self, limits: &mut LimitArgs, hub: &HubOptions) -> Result<Option<ServedSettings>> {
        self.policy.apply_to(&mut limits.messages.policy_format, hub)?;
        let mut models = Vec::new();
        add_rewards(&mut models, self.file.as_slice())?;
        let Some(mut served) = models.pop() else { return Ok(None) };
        served.learn_policies(hub)?;

        let reward = served.file_rewards.first().context("the file has no reward")?;
        let flags = limits.reward_options();
        reward.check_call(&flags).map_err(|error| anyhow!(reward.locate(&error)))?;

        let options = reward.complete(&flags);
        let max_length = limits.max_length;
        *limits = LimitArgs {
            max_length: options.max_length.and_then(NonZeroUsize::new),
            truncate: options.truncation,
            messages: options.messages,
        };
        Ok(Some(ServedSettings { max_length, ..served }))
    }
}
