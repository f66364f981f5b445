//! The research commands: benchmarks, preference data, and fitted or trained reward models. All of them read files of
//! rows. This file has the helpers for files and bad rows that they share.

mod backbone_args;
mod calibrate;
mod classifier;
mod curate;
mod decontaminate;
mod eval;
mod fingerprints;
mod fit;
mod group_by;
mod identity;
mod learning;
mod new_folder;
mod pair_columns;
mod pairs;
mod parallel;
mod recipe;
mod select;
#[cfg(feature = "train")]
mod train;
mod training_args;

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Subcommand;
use indicatif::{ProgressBar, ProgressStyle};
use job::OutputLock;
use records::{BadRows, Writer};
use serde::{Deserialize, Serialize};

use self::new_folder::remove_after_failure;
use crate::score::write_file;

/// The research commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Eval(eval::args::Eval),
    Select(select::args::Select),
    Calibrate(calibrate::args::Calibrate),
    Curate(curate::args::Curate),
    Decontaminate(decontaminate::args::Decontaminate),
    Fit(fit::args::Fit),
    Recipe(recipe::args::Recipe),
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
        Command::Eval(args) => match &args.output {
            // `score` could name that file as its output, and would destroy the stored scores
            Some(folder) => write_folder(folder, || write_file(&folder.join(eval::SCORES_FILE), || eval::run(args))),
            None => eval::run(args),
        },
        Command::Curate(args) => write_folder(&args.output, || curate::run(args)),
        Command::Decontaminate(args) => write_folder(&args.output, || decontaminate::run(args)),
        Command::Fit(args) => write_folder(&args.output, || fit::run(args)),
        Command::Select(args) => write_file(&args.output, || select::run(args)),
        Command::Calibrate(args) => write_file(&args.output, || calibrate::run(args)),
        Command::Recipe(args) => {
            let recipe::args::Command::Export(export) = &args.command;
            write_folder(&export.output, || recipe::run(args))
        }
        #[cfg(feature = "train")]
        Command::Train(args) => write_folder(&args.output, || train::run(args)),
    }
}

/// Runs a command under the lock of its output folder.
fn write_folder(folder: &Path, command: impl FnOnce() -> Result<ExitCode>) -> Result<ExitCode> {
    remove_after_failure(folder, || {
        let _lock = OutputLock::folder(folder)?;
        command()
    })
}

// === impl InputFile ===

impl InputFile {
    fn hash_all(paths: &[PathBuf]) -> Result<Vec<Self>> {
        let hash = |path: &PathBuf| Ok(Self { file: path.display().to_string(), sha256: records::sha256(path)? });
        paths.iter().map(hash).collect()
    }

    fn hashes(files: Vec<Self>) -> Vec<String> {
        files.into_iter().map(|file| file.sha256).collect()
    }
}

impl fmt::Display for InputFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (SHA-256 {})", self.file, self.sha256)
    }
}

// === files ===

/// Refuses an output folder that contains one of the input files, which might be overwritten.
fn check_inputs_outside<'a>(inputs: impl IntoIterator<Item = &'a PathBuf>, output_folder: &Path) -> Result<()> {
    // a folder that does not exist has no files
    let Ok(output_folder) = output_folder.canonicalize() else { return Ok(()) };

    for input in inputs {
        let is_inside = input.canonicalize().is_ok_and(|path| path.parent() == Some(&output_folder));
        ensure!(!is_inside, "{} is in the --output folder and might be overwritten", input.display());
    }
    Ok(())
}

/// Warns of each file that has both training and held-out rows. A final training may well use both.
fn warn_of_held_out_rows(pair_files: &[PathBuf]) {
    // a pipe can be read only once
    for file in pair_files.iter().filter(|file| file.is_file()) {
        let (training, held_out) = records::count_split_rows(file);
        if training > 0 && held_out > 0 {
            tracing::warn!(
                "the column split of {0} marks {training} rows for training and {held_out} as held out, and all are used: \
                 to leave those out, install the Python package datasets, and pass the result of \
                 `python3 -c \"import datasets, os; \
                 datasets.load_dataset(os.getcwd(), data_files='{0}')['train']\
                 .filter(lambda row: 'train' in str({{k.lower(): v for k, v in row.items()}}['split']).lower())\
                 .to_json('training-rows.jsonl')\"`",
                file.display()
            );
        }
    }
}

/// Replaces a file atomically. It ends with exactly one line end.
fn write_text(path: &Path, text: &str) -> Result<()> {
    Ok(Writer::replace(path, text)?)
}

/// Replaces a file atomically with indented JSON.
fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    write_text(path, &serde_json::to_string_pretty(value)?)
}

// === bad rows ===

/// Logs that rows could not be used, and the file that lists them.
fn warn_of_bad_rows(bad_rows: &BadRows, list_file: &str) {
    if let [first, ..] = bad_rows.first() {
        tracing::warn!("{} rows cannot be used, {list_file} lists them; the first: {first}", bad_rows.count());
    }
}

/// Fails if no row is a pair, with the reason for the first row.
fn check_has_pairs(has_pairs: bool, bad_rows: &BadRows) -> Result<()> {
    ensure!(has_pairs, "no row is a pair{}", first_problem(bad_rows));
    Ok(())
}

/// Returns the first bad row as the end of an error message; empty if there is none.
fn first_problem(bad_rows: &BadRows) -> String {
    match bad_rows.first() {
        [first, ..] => format!(": {first}"),
        [] => String::new(),
    }
}

/// Returns the exit status of a command that has done its work, except for `failed_rows`.
fn exit_code(failed_rows: u64) -> ExitCode {
    if failed_rows == 0 { ExitCode::SUCCESS } else { ExitCode::from(crate::EXIT_SOME_FAILED) }
}

/// Starts a progress bar that counts the things in its message. It is hidden without a terminal.
fn counting_bar(position: usize, length: usize, message: &'static str) -> ProgressBar {
    let bar = ProgressBar::new(length as u64).with_position(position as u64).with_message(message);
    if let Ok(style) = ProgressStyle::with_template("{bar:20} {pos}/{len} {msg} {elapsed}, {eta} to go") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(crate::screen::REDRAW_INTERVAL);
    bar
}

/// Formats a share as a percentage.
fn percent(share: f64) -> String {
    format!("{:.1} %", 100.0 * share)
}
