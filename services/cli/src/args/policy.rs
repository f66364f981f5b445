//! The flag that names the policy.

use anyhow::{Context as _, Result};
use checkpoint::HubOptions;
use conversation::PolicyFormat;

/// A policy in place of `--policy-format`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct PolicyArg {
    /// Model that writes the responses; its chat template shows how prompts and responses become messages
    ///
    /// Only the policy's tokenizer and generation_config.json are read. Add ,turns for episodes, and ,end=TOKEN or
    /// ,pad=TOKEN for further tokens. `assay inspect` shows how the rollouts reach the reward model.
    #[arg(long, value_name = "DIR|OWNER/NAME", conflicts_with = "policy_format")]
    policy: Option<String>,
}

impl PolicyArg {
    /// Learns the policy, if one is named, and makes it the format.
    pub(crate) fn apply_to(&self, format: &mut Option<PolicyFormat>, hub: &HubOptions) -> Result<()> {
        if let Some(name) = &self.policy {
            *format = Some(assembly::learn_policy(name, hub).context("--policy")?);
        }
        Ok(())
    }
}
