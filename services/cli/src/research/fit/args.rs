//! Flags of `assay fit`.

use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Result, ensure};
use clap::builder::ArgPredicate;
use fit::{Loss, Objective};

use crate::args::{REWARD_FLAG, RewardArg, ScoringArgs};
use crate::research::backbone_args::BackboneArgs;
use crate::research::pair_columns::PairColumnArgs;

/// Fit a reward head to preference pairs, on a frozen backbone
///
///     assay fit --model HuggingFaceTB/SmolLM2-135M-Instruct --pairs pairs.jsonl --output my-reward
///     assay score --model my-reward --input conversations.jsonl
///
/// The backbone is any supported language model or reward model. It computes the features of each
/// response once, and the head is the optimum for these features. The output folder has:
///     config.json, *.safetensors, ...   the reward model, for `assay` and for transformers
///     features.jsonl                    the features, which the next run with the same pairs reuses
///     fit.json                          settings and hashes of the fit, and its accuracy
///
/// The accuracy is measured on held-out pairs, and compared with a choice by the length of the
/// responses.
///
/// The exit status is 0 on success, 1 if rows could not be used, and 2 if no head was fitted.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    mut_arg("max_batch_tokens", |tokens| tokens.default_value_if(REWARD_FLAG, ArgPredicate::IsPresent, None)),
    mut_arg("model", |model| model.required_unless_present(REWARD_FLAG).help(
        "Backbone: a folder with a checkpoint, or owner/name on the Hugging Face hub. With --endpoint, a gateway \
         computes its features; it must serve the model under the same name, with --output-kind features"
    ))
)]
pub(crate) struct Fit {
    /// Rows with chosen and rejected, as for `assay score`, and optionally a margin: files, folders, patterns, or
    /// owner/name for a dataset on the Hugging Face hub
    #[arg(long, required = true, value_name = "FILE", num_args = 1..)]
    pub(crate) pairs: Vec<PathBuf>,

    #[command(flatten)]
    pub(super) columns: PairColumnArgs,

    /// Folder for the output
    #[arg(long, value_name = "DIR")]
    pub(crate) output: PathBuf,

    /// Loss of a pair: bradley-terry, margin-mse, cross-entropy or hinge
    #[arg(long, default_value = "bradley-terry", value_name = "LOSS")]
    loss: Loss,

    /// Temperature of bradley-terry: differences of rewards are divided by it
    #[arg(long, default_value = "1", value_name = "T")]
    temperature: f64,

    /// Margin by which the reward of the chosen response should be higher, for rows without one [default: 1 for
    /// margin-mse and hinge, otherwise 0]
    #[arg(long, value_name = "M")]
    margin: Option<f64>,

    /// Strength of the L2 penalty on the weights, for features with a standard deviation of 1; `auto` takes the one
    /// with the lowest held-out loss, and a number is quicker
    #[arg(long, default_value = "auto", value_name = "L2")]
    pub(super) l2: Penalty,

    /// Weight of a penalty on the squared sum of a pair's rewards, which centers them around 0
    #[arg(long, default_value = "0", value_name = "C")]
    centring: f64,

    /// Number of folds of the cross-validation
    #[arg(long, default_value = "5", value_name = "N")]
    pub(crate) folds: usize,

    #[command(flatten)]
    reward: RewardArg,

    #[command(flatten)]
    pub(crate) scoring: ScoringArgs,
}

/// The value of `--l2`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Penalty {
    Auto,
    Fixed(f64),
}

// === impl Penalty ===

impl FromStr for Penalty {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "auto" { Ok(Self::Auto) } else { text.parse().map(Self::Fixed).or(Err("expected a number or auto")) }
    }
}

// === impl Fit ===

impl Fit {
    /// Returns the flags that select the backbone.
    pub(super) fn backbone(&self) -> BackboneArgs {
        let ScoringArgs { model, readout, limits, hub, .. } = self.scoring.clone();
        BackboneArgs { model, reward: self.reward.clone(), readout, limits, hub }
    }

    /// Checks the flags of the objective, and returns it. With `--l2 auto`, its penalty is still to be chosen.
    pub(crate) fn objective(&self) -> Result<Objective> {
        let Self { temperature, centring, .. } = *self;
        let l2 = if let Penalty::Fixed(l2) = self.l2 { l2 } else { 1.0 };
        let loss = match self.loss {
            Loss::BradleyTerry { .. } => Loss::BradleyTerry { temperature },
            other => {
                ensure!(temperature == 1.0, "--temperature applies to bradley-terry, not to {other}");
                other
            }
        };

        let objective = Objective { loss, l2, centring };
        objective.check()?;
        ensure!(self.margin().is_finite(), "--margin must be a finite number");
        Ok(objective)
    }

    /// Returns the margin of pairs that have none.
    pub(crate) fn margin(&self) -> f64 {
        self.margin.unwrap_or_else(|| self.loss.default_margin())
    }
}
