//! Flags of `assay select`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::ValueEnum;
use conversation::PolicyFormat;

use crate::args::{PolicyArg, parse_column};

/// Write the best of n responses, or preference pairs, from scored rows
///
///     assay score MODEL --input samples.jsonl --with-input --output scored.jsonl
///     assay select pairs scored.jsonl --min-margin 1 --output pairs.jsonl
///
/// A group is all rows with the same prompt, tools and rubric, in any order and over all files.
/// A row whose responses the model has compared with each other is a group of its own.
/// Responses without a score are left out, and the first of equal scores is taken.
///
/// Prompts and responses are written as the lists of messages that were scored. The input's other
/// columns are kept; a pair keeps the columns of its chosen response. A column whose name has a
/// meaning in the new row, such as score, margin or text, gets the prefix original_.
///
/// row_index is the position of a response's row in the input, and response_index is its position in
/// that row. Both count from 0. A pair has them with the endings _chosen and _rejected.
///
/// The column reward_numbers names, with commas, those that have a number for each response. These
/// numbers follow their responses. `assay score` writes it if the reward reads such columns.
///
/// A response takes 40 bytes of memory, and a row 8. The folder of --output needs room for a
/// temporary, uncompressed copy of the rows.
///
/// The exit status is 0 if all rows could be read, 1 if some could not, and 2 if nothing was written.
#[derive(Debug, Clone, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Select {
    /// Row to write for each group
    pub(super) kind: SelectionKind,

    /// Outputs of `assay score --with-input`, or samples of a run: files, folders or patterns; - is standard input
    #[arg(value_name = "FILE", required = true, conflicts_with = "input")]
    pub(super) files: Vec<PathBuf>,

    /// The same files, named as for `assay score`
    #[arg(long, value_name = "FILE", num_args = 1..)]
    pub(super) input: Vec<PathBuf>,

    /// File for the rows; its extension sets the format, as for `assay score`
    #[arg(long, value_name = "FILE")]
    pub(crate) output: PathBuf,

    /// Column whose value the rows of a group share, such as sample.group or the task of episodes [default: the prompt]
    #[arg(long, value_name = "COLUMN")]
    pub(super) group_by: Option<String>,

    /// Column with a number for each response, of which the highest is best [default: scores]
    ///
    /// --min-score and --min-margin then apply to it, and the written scores remain the model's. A dot selects a field,
    /// as in named_outputs.helpfulness.
    #[arg(long, value_name = "COLUMN")]
    pub(super) rank_by: Option<String>,

    /// Number of responses to write for each group, the best first; equal ones each count [default: 1]
    #[arg(long, value_name = "K")]
    pub(super) top_k: Option<NonZeroUsize>,

    /// Minimum score of a written response, or of the chosen one of a pair
    #[arg(long, value_name = "SCORE", value_parser = parse_score, allow_negative_numbers = true)]
    pub(super) min_score: Option<f64>,

    /// Minimum difference between the scores of a pair [default: any above 0]
    #[arg(long, value_name = "M", value_parser = parse_margin, allow_negative_numbers = true)]
    pub(super) min_margin: Option<f64>,

    /// Column to read instead of the default one [default: as the file was scored]
    #[arg(long = "column", value_name = "NAME=COLUMN", value_parser = parse_column)]
    pub(super) columns: Vec<(String, String)>,

    /// Format of the policy's prompts and responses [default: as the file was scored]
    #[arg(long, value_name = "FORMAT")]
    pub(super) policy_format: Option<PolicyFormat>,

    #[command(flatten)]
    pub(super) policy: PolicyArg,

    /// Accept missing or repeated parts, and files of different or unknown weights and settings
    #[arg(long)]
    pub(super) unchecked: bool,
}

/// The row that a group gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum SelectionKind {
    /// prompt, completion and score, for SFT (rejection sampling)
    Best,
    /// prompt, chosen, rejected, score_chosen and score_rejected, for DPO and reward models
    Pairs,
}

fn parse_score(text: &str) -> Result<f64, &'static str> {
    match text.parse::<f64>() {
        Ok(score) if score.is_finite() => Ok(score),
        _ => Err("expected a number"),
    }
}

fn parse_margin(text: &str) -> Result<f64, &'static str> {
    match text.parse::<f64>() {
        Ok(margin) if margin.is_finite() && margin >= 0.0 => Ok(margin),
        _ => Err("expected a number of 0 or above"),
    }
}
