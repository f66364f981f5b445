//! The flags of `assay calibrate`.

use std::path::PathBuf;

use clap::builder::ArgPredicate;

use crate::args::{REWARD_FLAG, RewardArg, ScoringArgs};
use crate::research::pair_columns::PairColumnArgs;
use crate::settings::ModelChoices;

/// Measure the offsets, scales and weights of a reward's parts on your pairs
///
/// Example: assay calibrate pairs.jsonl --reward draft.toml --output mix.toml
///
/// A part's offset and scale become the mean and the standard deviation of its scores. The weights minimize the
/// Bradley-Terry loss with an L2 penalty of 0.001, and are at least 0. With combine = "min", the weights stay.
///
/// A part's range becomes its lowest and its highest score. A score outside the range is bounded.
///
/// A length keeps its numbers. So does a column that the pairs lack, and a guard: a part that ties on 95 % of them.
///
/// The accuracy of the combination is held out: five folds, divided by prompt. A tie counts as wrong.
///
/// The exit status is 1 if a row could not be used, and 2 for a wrong call.
#[derive(Debug, Clone, clap::Args)]
#[command(
    mut_arg("model", |model| model.required_unless_present(REWARD_FLAG).hide(true)),
    mut_arg("judge", |judge| judge.hide(true)),
    mut_arg("mixed_versions", |mixed| mixed.hide(true)),
    mut_args(|flag| if ModelChoices::ids().contains(flag.get_id()) { flag.hide(true) } else { flag }),
    mut_arg("max_batch_tokens", |tokens| tokens.default_value_if(REWARD_FLAG, ArgPredicate::IsPresent, None)),
    mut_arg(REWARD_FLAG, |reward| reward.required(true).help(
        "Reward file with the parts. With --endpoint, the gateway must serve it under the name of this file"
    ))
)]
pub(crate) struct Calibrate {
    /// Rows with prompt, chosen and rejected, as for `assay eval pairs`
    #[arg(value_name = "FILE|OWNER/NAME", required_unless_present = "scores")]
    pub(super) files: Vec<PathBuf>,

    /// Compute nothing, and read these files of scores
    ///
    /// A row has part_scores as `assay score --reward` writes them, or a list of scores under the name of each part.
    /// Its first response is the better one, unless the row also has its pair (`assay score --with-input`).
    /// Scores of samples without preferences are refused.
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["files", "endpoint"])]
    pub(super) scores: Vec<PathBuf>,

    /// Reward file to write. It replaces only an unedited one from this command
    #[arg(long, value_name = "FILE")]
    pub(crate) output: PathBuf,

    /// Keep the weights, and scale each part from 0 for its lowest score to 1 for its highest, as MetaMetrics does
    #[arg(long)]
    pub(super) ranges: bool,

    #[command(flatten)]
    pub(super) columns: PairColumnArgs,

    #[command(flatten)]
    pub(super) reward: RewardArg,

    #[command(flatten)]
    pub(super) scoring: ScoringArgs,
}
