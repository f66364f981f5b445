//! Flags that select a model, its adapters and its reward head.

use assembly::{JudgeSpec, ModelSpec};
use model::Output;

use super::hub::HubArgs;
use crate::settings::{Adapters, Catalog, ModelChoices, ModelSettings};

/// Selects a model.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ModelArgs {
    /// Folder with a checkpoint, or owner/name on the Hugging Face hub
    #[arg(long, value_name = "DIR|OWNER/NAME")]
    pub(crate) model: String,

    /// LoRA adapters to compute beside the model, by name
    #[arg(long, value_name = "NAME=DIR,...")]
    adapters: Option<Adapters>,

    /// The model of `--reward`, which replaces the other flags for the model.
    #[arg(skip)]
    pub(crate) catalog: Catalog,

    #[command(flatten)]
    pub(crate) hub: HubArgs,

    #[command(flatten)]
    pub(crate) readout: ReadoutArgs,
}

/// The way in which a command reads scores from a model.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ReadoutArgs {
    #[command(flatten)]
    choices: ModelChoices,

    /// Use a language model as a judge: a file, or a built-in judge, which `assay judges` lists
    #[arg(long, value_name = "FILE|BUILT-IN")]
    pub(crate) judge: Option<String>,
}

// === impl ModelArgs ===

impl ModelArgs {
    /// Returns the model to read.
    pub(crate) fn spec(&self) -> ModelSpec {
        match self.catalog.weights().first() {
            Some(served) => served.scoring_spec(),
            None => self.readout.spec(self.model.clone(), self.adapters.clone()),
        }
    }
}

// === impl ReadoutArgs ===

impl ReadoutArgs {
    /// Returns the model at a source with these choices.
    pub(crate) fn spec(&self, source: String, adapters: Option<Adapters>) -> ModelSpec {
        let judge = self.judge.clone().map(|source| JudgeSpec { name: None, source });
        let model = ModelSettings { source, name: None, adapters, choices: self.choices.clone() };
        model.spec(Output::Score, Vec::from_iter(judge))
    }
}
