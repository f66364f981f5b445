//! Flags of `assay select`.

use std::path::PathBuf;

use clap::ValueEnum;
use conversation::PolicyFormat;

use crate::args::parse_column;

/// Write the best of n responses, or preference pairs, from scored rows
///
///     assay score MODEL --input samples.jsonl --with-input --output scored.jsonl
///     assay select pairs scored.jsonl --min-margin 1 --output pairs.jsonl
///
/// A group is a row with several responses, or consecutive rows with the same prompt and one
/// response each. Responses without a score are left out, and the first of equal scores is taken.
/// Prompts and responses are written as lists of messages. The id, the rubric and the columns for
/// the chat template are kept.
///
/// The exit status is 0 if all rows could be read, 1 if some could not, and 2 if nothing was written.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Select {
    /// Row to write for each group
    pub(super) kind: SelectionKind,

    /// Outputs of `assay score --with-input`: files, folders or patterns
    #[arg(value_name = "FILE", required = true)]
    pub(super) files: Vec<PathBuf>,

    /// File for the rows; its extension sets the format, as for `assay score`
    #[arg(long, value_name = "FILE")]
    pub(super) output: PathBuf,

    /// Minimum difference between the scores of a pair [default: any above 0]
    #[arg(long, value_name = "M", value_parser = parse_margin, allow_negative_numbers = true)]
    pub(super) min_margin: Option<f64>,

    /// Column to read instead of the default one [default: as the file was scored]
    #[arg(long = "column", value_name = "NAME=COLUMN", value_parser = parse_column)]
    pub(super) columns: Vec<(String, String)>,

    /// Format of the policy's prompts and responses [default: as the file was scored]
    #[arg(long, value_name = "FORMAT")]
    pub(super) policy_format: Option<PolicyFormat>,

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

fn parse_margin(text: &str) -> Result<f64, &'static str> {
    match text.parse::<f64>() {
        Ok(margin) if margin.is_finite() && margin >= 0.0 => Ok(margin),
        _ => Err("expected a number of 0 or above"),
    }
}
