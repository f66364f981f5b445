//! Flags that limit the length of conversations.

use std::num::NonZeroUsize;
use std::sync::LazyLock;

use anyhow::Result;
use assembly::Variant;
use clap::Id;
use conversation::{MessageOptions, Truncate};
use reward::RewardOptions;

use super::typed::flag_ids;
use crate::settings::DEFAULT_STEP_TOKENS;

/// The default of `--max-batch-tokens`, in the form that clap takes for an optional value.
pub(crate) static DEFAULT_STEP_TOKENS_TEXT: LazyLock<String> = LazyLock::new(|| DEFAULT_STEP_TOKENS.to_string());

/// Handling of long conversations, special tokens, system messages and reasoning.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LimitArgs {
    /// Maximum number of tokens in a conversation [default: the model's limit, or --max-batch-tokens if that is less; `assay
    /// score` without --truncate accepts as many as the prefix cache holds]
    #[arg(long, value_name = "N")]
    pub(crate) max_length: Option<NonZeroUsize>,

    /// Side to truncate longer conversations on. left can remove the question, and right the final answer [default:
    /// none]
    #[arg(long, value_enum, value_name = "SIDE", visible_alias = "truncation")]
    pub(crate) truncate: Option<Truncate>,

    #[command(flatten)]
    pub(crate) messages: MessageOptions,
}

// === impl LimitArgs ===

impl LimitArgs {
    /// Returns the ids of these flags.
    pub(crate) fn ids() -> &'static [Id] {
        static IDS: LazyLock<Vec<Id>> = LazyLock::new(flag_ids::<LimitArgs>);
        &IDS
    }

    /// Returns the options that these flags set.
    pub(crate) fn reward_options(&self) -> RewardOptions {
        RewardOptions {
            max_length: self.max_length.map(usize::from),
            truncation: self.truncate,
            ..self.messages.into()
        }
    }

    /// Returns the number of tokens to which conversations are truncated, for steps of `step_tokens`.
    pub(crate) fn max_length_for(&self, variant: &Variant, step_tokens: usize) -> Result<usize> {
        let requested = self.max_length.map(usize::from);
        Ok(assembly::resolve_lengths("--max-length", requested, variant, step_tokens)?.default)
    }

    /// Returns these flags with the options that a reward sets.
    pub(crate) fn for_reward(&self, reward: &reward::Reward) -> Self {
        let options = reward.complete(&self.reward_options());
        let max_length = options.max_length.and_then(NonZeroUsize::new);
        Self { max_length, truncate: options.truncation, messages: options.messages }
    }

    /// Returns the options for encoding conversations outside of a gateway.
    pub(crate) fn options(&self, variant: &Variant) -> Result<prompt::Options> {
        Ok(prompt::Options {
            max_length: Some(self.max_length_for(variant, usize::MAX)?),
            truncate: self.truncate.unwrap_or_default(),
            messages: self.messages,
            ..prompt::Options::default()
        })
    }

    /// Returns the side in lower case, as files store it.
    #[cfg(feature = "train")]
    pub(crate) fn truncate_name(&self) -> String {
        self.truncate.unwrap_or_default().name().to_owned()
    }
}

/// Returns the largest number of tokens in a step: `max_batch_tokens` if it is set, or else enough for `max_length`.
pub(crate) fn step_tokens(max_batch_tokens: Option<NonZeroUsize>, max_length: Option<NonZeroUsize>) -> NonZeroUsize {
    max_batch_tokens.unwrap_or_else(|| max_length.unwrap_or(DEFAULT_STEP_TOKENS).max(DEFAULT_STEP_TOKENS))
}
