//! Flags of `assay train`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use runtime::config::BytesText;
use serde::de::IntoDeserializer as _;
use serde::de::value::{self, StrDeserializer};
use train::{AdamSettings, Decay, Method, Schedule, StepPlan, TrainerSettings};

use crate::research::backbone_args::BackboneArgs;
use crate::research::pair_columns::PairColumnArgs;
use crate::research::training_args::{DecayName, ObjectiveArgs, OptimiserArgs};

const DEFAULT_LORA_LEARNING_RATE: f64 = 1e-4;
const DEFAULT_FULL_LEARNING_RATE: f64 = 1e-5;
/// Default number of evaluations during a run.
const DEFAULT_EVALUATIONS: usize = 10;

/// Train a reward model with preference pairs, on the CPU
///
///     assay train --model HuggingFaceTB/SmolLM2-135M-Instruct --pairs pairs.jsonl \
///         --output my-reward --layers 4
///     assay score --model my-reward --input conversations.jsonl
///
/// The model is any supported language model or reward model. Training starts from the reward head of
/// the model. If it has none, it starts from the head of `assay fit --l2 0.1`. The output folder has:
///     adapter_*           a LoRA adapter with a reward head, for `assay` and PEFT
///     train.json          settings, hashes, and the accuracy on held-out pairs
///     report.html         loss curves, margins, and pairs that are still wrong
///     held-out.jsonl      the rewards of the held-out pairs
///     state.safetensors   the state of the run
///
/// Some of the pairs are held out, and the model that did best on them is kept. If a run is
/// interrupted, the same command continues it, and ends with bitwise identical weights.
///
/// The exit status is 0 on success, 1 if rows could not be used, and 2 if no model was trained.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Train {
    /// Rows with chosen and rejected, as for `assay score`, and optionally a margin: files, folders, patterns, or
    /// owner/name for a dataset on the Hugging Face hub
    #[arg(long, required = true, value_name = "FILE", num_args = 1..)]
    pub(super) pairs: Vec<PathBuf>,

    #[command(flatten)]
    pub(super) columns: PairColumnArgs,

    /// Folder for the output
    #[arg(long, value_name = "DIR")]
    pub(crate) output: PathBuf,

    /// Train all weights instead of LoRA matrices. This needs more memory: at least 16 bytes for each weight
    #[arg(long, conflicts_with_all = ["rank", "alpha", "target_modules", "merge"])]
    full: bool,

    /// Write a whole checkpoint for transformers instead of an adapter. Added to the command of an earlier run, it
    /// merges that run's adapter without training again
    #[arg(long)]
    pub(super) merge: bool,

    /// Number of trained layers, from the top [default: all]
    #[arg(long, value_name = "N")]
    layers: Option<NonZeroUsize>,

    /// Rank of the LoRA matrices
    #[arg(long, default_value = "16", value_name = "N")]
    rank: NonZeroUsize,

    /// Scale of the LoRA updates, which are multiplied by alpha / rank
    #[arg(long, default_value = "32", value_name = "ALPHA")]
    alpha: f64,

    /// Modules with LoRA matrices, such as q_proj v_proj [default: all]
    #[arg(long, value_name = "NAME", num_args = 1..)]
    target_modules: Vec<String>,

    #[command(flatten)]
    pub(super) objective: ObjectiveArgs,

    #[command(flatten)]
    optimiser: OptimiserArgs,

    /// Share of the prompts whose pairs are held out
    #[arg(long, default_value = "0.1", value_name = "SHARE")]
    pub(super) held_out: f64,

    /// Number of steps between two evaluations on the held-out pairs [default: a tenth of all steps]
    #[arg(long, value_name = "N")]
    evaluate_every: Option<NonZeroUsize>,

    /// Seed of the order of the pairs, the held-out prompts and the initial LoRA matrices
    #[arg(long, default_value = "0", value_name = "N")]
    pub(super) seed: u64,

    /// Number of CPU threads [default: one for each core]
    #[arg(long, value_name = "N", value_parser = crate::settings::parse_threads)]
    pub(super) threads: Option<NonZeroUsize>,

    /// Maximum number of tokens that a core computes together, unless one pair has more. Values below 512, or below
    /// 1280 with --full, save memory and round differently. Larger ones change nothing
    #[arg(long, default_value = "2048", value_name = "N")]
    batch_tokens: NonZeroUsize,

    /// Maximum size of a temporary file in the output folder. With --layers, it stores the results of the layers that
    /// are not trained
    #[arg(long, default_value = "16GiB", value_name = "SIZE", value_parser = parse_size)]
    pub(super) disk_space: u64,

    #[command(flatten)]
    pub(super) backbone: BackboneArgs,
}

/// Parses a size, such as 512MiB.
fn parse_size(text: &str) -> Result<u64, String> {
    let text: StrDeserializer<'_, value::Error> = text.into_deserializer();
    BytesText::deserialize(text).map_err(|error| error.to_string())
}

// === impl Train ===

impl Train {
    /// Checks the flags that do not depend on the model.
    pub(super) fn check(&self) -> Result<()> {
        ensure!(self.alpha.is_finite() && self.alpha > 0.0, "--alpha must be above 0");
        ensure!(self.held_out > 0.0 && self.held_out < 1.0, "--held-out must be between 0 and 1");
        self.optimiser.check()?;
        self.objective.objective()?;
        Ok(())
    }

    /// Divides this number of training pairs into steps.
    pub(super) fn plan(&self, pairs: usize) -> StepPlan {
        let batch_size = self.optimiser.batch_size.get();
        let total_steps = self.optimiser.steps(pairs);

        StepPlan {
            batch_size,
            steps_per_epoch: pairs.div_ceil(batch_size),
            total_steps,
            evaluation_interval: self
                .evaluate_every
                .map_or(total_steps.div_ceil(DEFAULT_EVALUATIONS), NonZeroUsize::get),
        }
    }

    /// Returns the settings of the trainer for a model with `model_layers`, and a run of `steps`.
    pub(super) fn trainer_settings(&self, model_layers: usize, steps: usize) -> Result<TrainerSettings> {
        Ok(TrainerSettings {
            method: self.method(),
            layers: self.layers.map_or(model_layers, NonZeroUsize::get),
            objective: self.objective.objective()?,
            adam: AdamSettings { weight_decay: self.optimiser.weight_decay, ..AdamSettings::default() },
            schedule: self.schedule(steps),
            largest_gradient: self.optimiser.max_gradient,
            batch_tokens: self.batch_tokens.get(),
            seed: self.seed,
        })
    }

    fn method(&self) -> Method {
        if self.full {
            return Method::Full;
        }
        Method::LowRank { rank: self.rank.get(), alpha: self.alpha, modules: self.target_modules.clone() }
    }

    fn schedule(&self, steps: usize) -> Schedule {
        let default_rate = if self.full { DEFAULT_FULL_LEARNING_RATE } else { DEFAULT_LORA_LEARNING_RATE };
        let decay = match self.optimiser.schedule {
            DecayName::Cosine => Decay::Cosine,
            DecayName::Linear => Decay::Linear,
        };

        Schedule {
            peak: self.optimiser.learning_rate.unwrap_or(default_rate),
            warmup: self.optimiser.warmup_steps(steps),
            steps,
            decay,
        }
    }
}
