//! Flags of `assay inspect`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use crate::args::{ComputeArgs, LimitArgs, ModelArgs, parse_column};

/// Show a model's properties, or the tokens that it reads
///
/// Without --input: architecture, parameters, limits, reward head, the rule of its trainer, chat template and
/// fingerprint. With --input: the rendered text and the token ids of each conversation, whether a BOS was added or
/// removed, and how many tokens were cut. No weights are downloaded.
#[derive(Debug, clap::Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    pub(crate) model: ModelArgs,

    /// Show the text and tokens of these conversations (JSON Lines, as for score; - is standard input)
    #[arg(long, value_name = "FILE")]
    pub(crate) input: Option<PathBuf>,

    /// Column to read instead of the default one, such as prompt=question
    #[arg(long = "column", value_name = "NAME=COLUMN", value_parser = parse_column, requires = "input")]
    pub(crate) columns: Vec<(String, String)>,

    /// Write JSON: one object for the model, or with --input one line for each conversation
    #[arg(long)]
    pub(crate) json: bool,

    /// Number of ranks to compute the memory and the fingerprint for
    #[arg(long, default_value = "1", value_name = "N")]
    pub(crate) tensor_parallel: NonZeroUsize,

    #[command(flatten)]
    pub(crate) compute: ComputeArgs,

    #[command(flatten)]
    pub(crate) limits: LimitArgs,
}
