//! Flags of `assay curate`.

use std::path::PathBuf;

use crate::args::ScoringArgs;

/// Create a dataset of preference pairs from a recipe
///
///     assay curate recipes/skywork-80k-v0.2.toml --data data --output skywork-80k
///
/// A recipe is a TOML file with sources and steps (docs/reference/training.md#recipes).
/// The output folder has two files:
///     pairs.jsonl     one pair per line: chosen and rejected as lists of messages, and the source
///     manifest.json   row counts before and after each step, and each file's SHA-256. The same
///                     files give the same pairs, bit for bit
///
/// A step may need scores of a reward model. Scores that its file lacks are computed as by `assay
/// score` and added to the file, either by a gateway (--endpoint) or on this machine (--model).
///
/// The exit status is 0 on success, 1 if rows could not be read or scored, and 2 if nothing was
/// written.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment, mut_arg("model", |model| model.required_unless_present("recipe")))]
pub(crate) struct Curate {
    /// File with the recipe, in TOML
    #[arg(value_name = "RECIPE")]
    pub(crate) recipe: PathBuf,

    /// Folder with the files that the recipe names
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) data: PathBuf,

    /// Sources of the recipe to leave out, with the steps that concern only them; separated by commas
    #[arg(long, value_name = "SOURCE", value_delimiter = ',')]
    pub(crate) without: Vec<String>,

    /// Folder for the output; files of an earlier run are replaced
    #[arg(long, value_name = "DIR")]
    pub(crate) output: PathBuf,

    #[command(flatten)]
    pub(crate) scoring: ScoringArgs,
}

// === impl Curate ===

impl Curate {
    /// Returns true if a model or a gateway can compute scores.
    pub(crate) fn has_model(&self) -> bool {
        self.scoring.model.is_some() || self.scoring.remote.has_endpoint()
    }
}
