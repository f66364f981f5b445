//! The research commands: benchmarks, preference data and fitted heads. All of them read files of rows, and get scores
//! from [`crate::score`].

mod curate;
mod decontaminate;
mod eval;
mod fit;
mod flags;
mod identity;
mod recipe;
mod stream;
#[cfg(feature = "train")]
mod train;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use checkpoint::{Checkpoint, ClassifierSettings};
use clap::Subcommand;
use engine::text_files;
use model::Config;
use prompt::{Padding, Sources};
use records::{BadRows, Comparison};
use serde::{Deserialize, Serialize};

/// The research commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Eval(eval::args::Eval),
    Curate(curate::args::Curate),
    Decontaminate(decontaminate::args::Decontaminate),
    Fit(fit::args::Fit),
    Recipe(recipe::Recipe),
    #[cfg(feature = "train")]
    Train(train::args::Train),
}

/// An input file with its hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct InputFile {
    file: String,
    sha256: String,
}

/// Runs a research command.
pub(crate) fn run(command: &Command) -> Result<ExitCode> {
    match command {
        Command::Eval(eval) => eval::run(eval),
        Command::Curate(curate) => curate::run(curate),
        Command::Decontaminate(decontaminate) => decontaminate::run(decontaminate),
        Command::Fit(fit) => fit::run(fit),
        Command::Recipe(recipe) => recipe::run(recipe),
        #[cfg(feature = "train")]
        Command::Train(train) => train::run(train),
    }
}

// === impl InputFile ===

impl InputFile {
    /// Hashes the files.
    fn of(files: &[PathBuf]) -> Result<Vec<Self>, records::Error> {
        let source = |file: &PathBuf| Ok(Self { file: file.display().to_string(), sha256: records::sha256(file)? });
        files.iter().map(source).collect()
    }
}

/// Logs that rows could not be used, and the file that lists them.
fn warn_of(bad: &BadRows, file: &str) {
    if let [first, ..] = bad.first() {
        tracing::warn!("{} rows cannot be used, {file} lists them; the first: {first}", bad.count());
    }
}

/// Fails if no row is a pair, with the reason for the first row.
fn check_pairs(are_none: bool, bad: &BadRows) -> Result<()> {
    ensure!(!are_none, "no row is a pair{}", bad.first().first().map_or_else(String::new, |row| format!(": {row}")));
    Ok(())
}

/// Returns a hash of a pair's prompt. Pairs with the same prompt are judged together.
fn prompt_hash(pair: &Comparison) -> u64 {
    let mut hash = DefaultHasher::new();
    pair.prompt.iter().for_each(|turn| turn.fields().iter().for_each(|field| field.hash(&mut hash)));
    hash.finish()
}

/// Calls `write` with the settings that make a backbone a reward model of transformers.
fn as_classifier(
    backbone: &Checkpoint,
    config: &Config,
    write: impl FnOnce(ClassifierSettings<'_>) -> Result<(), checkpoint::Error>,
) -> Result<()> {
    // scores are computed without padding, so no conversation may end with this token
    let vocab_size = u32::try_from(config.vocab).ok();
    let padding = Padding::missing(&Sources { vocab_size, ..text_files(backbone)? })?;
    let padding = padding
        .as_ref()
        .map(|padding| checkpoint::Padding { id: padding.id, new: padding.is_new.then_some(&padding.token) });

    let other_fields: Vec<_> = architecture::head_fields().collect();
    Ok(write(ClassifierSettings { class: &config.blueprint.class(), other_fields: &other_fields, padding })?)
}

/// Formats a share as a percentage.
fn percent(share: f64) -> String {
    format!("{:.1} %", 100.0 * share)
}
