//! Flags of `assay recipe`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::ValueEnum;
use clap::builder::ArgPredicate;

use crate::args::REWARD_FLAG;
use crate::research::backbone_args::BackboneArgs;
use crate::research::pair_columns::PairColumnArgs;
use crate::research::training_args::{ObjectiveArgs, OptimiserArgs};

/// Train a full reward model with an external trainer
///
/// To fit only a head on a frozen model, which takes minutes, use `assay fit`.
#[derive(Debug, clap::Args)]
pub(crate) struct Recipe {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Export(Export),
}

/// Write preference pairs and settings for a trainer
///
///     assay recipe export trl --pairs skywork-80k/pairs.jsonl \
///         --model google/gemma-2-27b-it --output train
///     sh train/train.sh
///
/// The default settings come from the Skywork-Reward report. Flags for the loss and the
/// optimiser are the same as in `assay train`. The output folder has:
///     data/train.jsonl   one pair per line: chosen and rejected as lists of messages
///     reward.yaml        the settings, for trl; openrlhf has them in train.sh
///     reward.py          the loss, unless it is the one that the trainer has
///     train.sh           the command that starts the training
///     left-out.json      the rows that could not be used, if there are any
///
/// The exit status is 0 on success, 1 if rows could not be used, and 2 if nothing was written.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    mut_arg("model", |arg| arg.value_name("MODEL")),
    mut_arg("max_length", |arg| arg.default_value("4096").default_value_if(REWARD_FLAG, ArgPredicate::IsPresent, None).help(
        "Maximum tokens in a conversation; with --reward, by default its max_length, or 8192. Without truncation, trl leaves out \
         longer pairs, and openrlhf truncates them"
    )),
    mut_arg("batch_size", |arg| arg.default_value("128")),
    mut_arg("warmup", |arg| arg.default_value("0")),
    mut_arg("learning_rate", |arg| arg.default_value("2e-6").help(
        "Highest learning rate; the report uses 2e-6 for models of 8B and 1e-6 for 27B"
    ))
)]
pub(crate) struct Export {
    /// Trainer to write the files for
    pub(super) trainer: Trainer,

    /// Rows with chosen and rejected, as for `assay score`: files, folders, patterns, or owner/name for a dataset on
    /// the Hugging Face hub
    #[arg(long, required = true, value_name = "FILE", num_args = 1..)]
    pub(super) pairs: Vec<PathBuf>,

    #[command(flatten)]
    pub(super) columns: PairColumnArgs,

    /// Folder for the output
    #[arg(long, value_name = "DIR")]
    pub(crate) output: PathBuf,

    /// Number of GPUs; they share the pairs of a step, so it must divide --batch-size
    #[arg(long, default_value = "8", value_name = "N")]
    pub(super) gpus: NonZeroUsize,

    /// Also write the column `margin` of the pairs: by how much the chosen response should be better
    #[arg(long)]
    pub(super) margins: bool,

    #[command(flatten)]
    pub(super) objective: ObjectiveArgs,

    #[command(flatten)]
    pub(super) optimiser: OptimiserArgs,

    #[command(flatten)]
    pub(super) backbone: BackboneArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Trainer {
    Trl,
    Openrlhf,
}

// === impl Trainer ===

impl Trainer {
    /// Returns its name on the command line, which is also that of its reward head.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Trl => "trl",
            Self::Openrlhf => "openrlhf",
        }
    }
}

// === impl Export ===

impl Export {
    /// Returns true if the pairs are written with margins.
    pub(super) fn has_margins(&self) -> bool {
        self.margins || self.objective.margin() != 0.0
    }
}
