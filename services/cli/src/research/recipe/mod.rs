//! `assay recipe export`: writes preference pairs and training settings for a trainer.
//!
//! Default settings: 2 epochs of batches of 128 pairs, AdamW with a weight decay of 1e-3, a cosine schedule from 2e-6 for
//! 8B and from 1e-6 for 27B (Skywork-Reward, arXiv 2410.18451). Names: trl 1.20 (`scripts/reward.py`), openrlhf 0.11.2
//! (`cli/train_rm.py`).
//!
//! Both trainers have only the usual Bradley-Terry loss. For other objectives the command writes a script that starts the
//! trainer with another loss function.

mod openrlhf;
mod trl;

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use fit::{Loss, PairObjective, TrainingLoss};
use prompt::Message;
use records::{BadRow, BadRows, Comparison, Row, Rows, Writer};
use serde_json::{Value, json};

use super::flags::{ObjectiveArgs, OptimiserArgs};
use super::{check_pairs, stream, warn_of};
use crate::args::HubArgs;
use crate::{screen, sources};

/// Train a full reward model with an external trainer
///
/// To fit only a head on a frozen model, which takes minutes, use `assay fit`.
#[derive(Debug, clap::Args)]
pub(crate) struct Recipe {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Export(Export),
}

/// Write preference pairs and settings for a trainer
///
///     assay recipe export trl --pairs skywork-80k/pairs.jsonl --model google/gemma-2-27b-it --output train
///     sh train/train.sh
///
/// The default settings are those of the Skywork-Reward report. Flags for the loss and the optimiser are those of
/// `assay train`. The output folder has:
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
    mut_arg("batch_size", |it| it.default_value("128")),
    mut_arg("warmup", |it| it.default_value("0")),
    mut_arg("learning_rate", |it| it.default_value("2e-6").help(
        "Highest learning rate; the report uses 2e-6 for models of 8B and 1e-6 for 27B"
    ))
)]
struct Export {
    /// Trainer to write the files for
    trainer: Trainer,

    /// Rows with chosen and rejected, as for `assay score`: files, folders, patterns, or owner/name for a dataset on
    /// the Hugging Face hub
    #[arg(long, required = true, value_name = "FILE", num_args = 1..)]
    pairs: Vec<PathBuf>,

    /// Model to train: owner/name on the hub, or a folder
    #[arg(long)]
    model: String,

    /// Folder for the output
    #[arg(long, value_name = "DIR")]
    output: PathBuf,

    /// Number of GPUs; they share the pairs of a step, so it must divide --batch-size
    #[arg(long, default_value = "8", value_name = "N")]
    gpus: NonZeroUsize,

    /// Maximum tokens in a conversation. trl leaves out longer pairs, openrlhf truncates them
    #[arg(long, default_value = "4096", value_name = "N")]
    max_length: NonZeroUsize,

    /// Also write the column `margin` of the pairs: by how much the chosen response should be better
    #[arg(long)]
    margins: bool,

    #[command(flatten)]
    objective: ObjectiveArgs,

    #[command(flatten)]
    optimiser: OptimiserArgs,

    #[command(flatten)]
    hub: HubArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Trainer {
    Trl,
    Openrlhf,
}

/// The files of a trainer.
struct TrainerFiles {
    /// The command that starts the training.
    command: String,
    /// The names and contents of other files.
    others: Vec<(&'static str, String)>,
}

/// The loss that trainers have.
const BRADLEY_TERRY: TrainingLoss = TrainingLoss::Convex(Loss::BradleyTerry { temperature: 1.0 });
/// The file with the loss.
const LOSS: &str = "reward.py";

/// Runs the command.
pub(crate) fn run(Recipe { command: Command::Export(args) }: &Recipe) -> Result<ExitCode> {
    let objective = args.objective.checked()?;
    args.optimiser.check()?;
    let batch = args.optimiser.batch_size.get();
    ensure!(batch.is_multiple_of(args.gpus.get()), "--gpus must divide {batch}, the number of pairs in a step");
    let files = sources::files(&args.pairs, &args.hub.options())?;
    let (data, left_out) = (args.output.join("data"), args.output.join("left-out.json"));
    stream::check(files.iter(), &data)?;
    fs::create_dir_all(&data).with_context(|| format!("cannot write {}", data.display()))?;
    let (pairs, bad) = args.write_pairs(&files, &data.join("train.jsonl"))?;
    let folder = args.output.canonicalize()?;
    let TrainerFiles { command, others } = match args.trainer {
        Trainer::Trl => trl::files(args, &objective, &folder, pairs)?,
        Trainer::Openrlhf => openrlhf::files(args, &objective, &folder),
    };
    // an earlier run may have written it
    let _ = fs::remove_file(folder.join(LOSS));
    for (name, content) in others {
        fs::write(folder.join(name), content)?;
    }
    let script = args.output.join("train.sh");
    fs::write(&script, format!("#!/bin/sh\n{command}"))?;
    screen::print(&format!("{pairs} pairs; to train, run sh {}\n", script.display()))?;
    if bad.count() == 0 {
        // remove the list of an earlier run
        let _ = fs::remove_file(left_out);
        return Ok(ExitCode::SUCCESS);
    }
    fs::write(left_out, serde_json::to_vec_pretty(&bad)?)?;
    warn_of(&bad, "left-out.json");
    Ok(ExitCode::from(crate::SOME_FAILED))
}

// === impl Export ===

impl Export {
    /// Writes the pairs of all files. Returns their number, and the rows that could not be used.
    fn write_pairs(&self, files: &[PathBuf], to: &Path) -> Result<(usize, BadRows)> {
        let (mut count, mut bad, mut writer) = (0, BadRows::default(), Writer::create(to)?);
        for row in Rows::chain_files(files.iter().map(|file| Rows::open(file))) {
            match row.parse().and_then(|row| self.pair(&row)) {
                Ok(pair) => {
                    writer.line(&pair.to_string())?;
                    count += 1;
                }
                Err(row) => bad.add(row),
            }
        }
        check_pairs(count == 0, &bad)?;
        writer.finish()?;
        Ok((count, bad))
    }

    fn pair(&self, row: &Row) -> Result<Value, BadRow> {
        let pair = Comparison::pair(row)?;
        let turns = |response| pair.conversation(response).iter().map(Message::fields).cloned().collect::<Vec<_>>();
        let mut written = json!({"chosen": turns(0), "rejected": turns(1)});
        if let Some(margin) = self.margin(row)? {
            written["margin"] = margin.into();
        }
        Ok(written)
    }

    /// Returns the margin of a pair, or `None` if pairs have none.
    fn margin(&self, row: &Row) -> Result<Option<f64>, BadRow> {
        match self.objective.margin() {
            0.0 if self.margins => row.need("margin").map(Some),
            0.0 => Ok(None),
            usual => Ok(Some(row.get("margin")?.unwrap_or(usual))),
        }
    }

    /// Returns true if the pairs are written with margins.
    fn has_margins(&self) -> bool {
        self.margins || self.objective.margin() != 0.0
    }
}

/// Returns a script that starts a trainer with an objective that it lacks. `start` is the end of the script.
fn script(objective: &PairObjective, library: &str, start: &str) -> String {
    let PairObjective { loss, centring } = objective;
    let (name, parameter) = loss.parts();
    let parameter = parameter.map_or("None".to_owned(), |parameter| parameter.to_string());
    format!(
        r#""""Train with the loss {loss}. `assay recipe export` has written this file."""
import runpy

import torch
{library}
from torch.nn.functional import softplus

LOSS, PARAMETER, CENTRING = "{name}", {parameter}, {centring}


{}{start}"#,
        include_str!("loss.py")
    )
}

/// Quotes a word for the shell.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
