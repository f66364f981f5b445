//! Flags that select a model, its adapters and its reward head.

use std::path::PathBuf;

use engine::{JudgeSpec, ModelSpec, ReadoutSpec};
use model::Output;

use super::hub::HubArgs;
use crate::settings::{Adapters, BosName, adapter_specs, head_names};

/// Selects a model.
#[derive(Debug, clap::Args)]
pub(crate) struct ModelArgs {
    /// Folder with a checkpoint, or owner/name on the Hugging Face hub
    #[arg(long, value_name = "DIR|OWNER/NAME")]
    pub(crate) model: String,

    /// LoRA adapter for the model, as PEFT saves it; its reward head replaces the model's
    #[arg(long, value_name = "DIR|OWNER/NAME")]
    adapter: Option<String>,

    /// LoRA adapters to compute beside the model, by name
    #[arg(long, value_name = "NAME=DIR,...")]
    adapters: Option<Adapters>,

    #[command(flatten)]
    pub(crate) hub: HubArgs,

    /// Chat template to use instead of the model's own; it changes the fingerprint
    #[arg(long, value_name = "FILE")]
    chat_template: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) readout: ReadoutArgs,
}

/// The choices that a model's files may leave open.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct ReadoutArgs {
    /// Reward head, with the rule of the trainer that made it: how a conversation ends, and at which token it is read
    /// [default: the model's files decide; `assay inspect` shows how]
    #[arg(long, value_name = "HEAD", value_parser = head_names())]
    pub(crate) reward_head: Option<String>,

    /// Label that is the score, for a reward head with several [default: score_label of config.json]
    #[arg(long, value_name = "LABEL")]
    score_label: Option<String>,

    /// Rule for the BOS token [default: one if the tokenizer adds one, unless the model's trainer has not]
    #[arg(long, value_enum, value_name = "RULE")]
    bos: Option<BosName>,

    /// Use a language model as a judge: a file, or a built-in judge, which `assay judges` lists
    #[arg(long, value_name = "FILE|BUILT-IN")]
    pub(crate) judge: Option<String>,
}

// === impl ModelArgs ===

impl ModelArgs {
    /// Returns the model to read.
    pub(crate) fn spec(&self) -> ModelSpec {
        ModelSpec {
            source: self.model.clone(),
            adapters: adapter_specs(self.adapter.as_ref(), self.adapters.as_ref()),
            chat_template: self.chat_template.clone(),
            readout: self.readout.spec(),
            judges: self.readout.judges(),
        }
    }
}

// === impl ReadoutArgs ===

impl ReadoutArgs {
    pub(super) fn judges(&self) -> Vec<JudgeSpec> {
        Vec::from_iter(self.judge.clone().map(|source| JudgeSpec { name: None, source }))
    }

    pub(super) fn spec(&self) -> ReadoutSpec {
        ReadoutSpec {
            output: if self.judge.is_some() { Output::Labels } else { Output::Score },
            head: self.reward_head.clone(),
            score_label: self.score_label.clone(),
            bos: self.bos.map(Into::into),
        }
    }
}
