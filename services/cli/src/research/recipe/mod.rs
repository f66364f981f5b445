//! `assay recipe export`: writes preference pairs and training settings for a trainer.
//!
//! Default settings: 2 epochs of batches of 128 pairs, AdamW with a weight decay of 1e-3, a cosine schedule from 2e-6 for
//! 8B and from 1e-6 for 27B (Skywork-Reward, arXiv 2410.18451). Names: trl 1.20 (`scripts/reward.py`), openrlhf 0.11.2
//! (`cli/train_rm.py`).
//!
//! Both trainers have only the usual Bradley-Terry loss. For other objectives the command writes a script that starts the
//! trainer with another loss function.

pub(crate) mod args;
mod model;
mod openrlhf;
mod scripts;
mod trl;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Once;

use anyhow::{Context as _, Result, ensure};
use conversation::Message;
use records::{BadRow, BadRows, Comparison, Row, Writer};
use serde_json::{Value, json};

use self::args::{Command, Export, Recipe, Trainer};
use self::model::ExportedModel;
use self::scripts::{LOSS_SCRIPT, TrainerFiles};
use super::pairs::map_pairs;
use super::{check_inputs_outside, exit_code, warn_of_bad_rows};
use crate::{screen, sources};

/// The file that lists the rows that could not be used.
const BAD_ROWS_FILE: &str = "left-out.json";
const MARKER_WARNING: &str = "a response has a marker of the model's turns, which the trainer reads as a real token and \
    a server as text: remove such pairs, or export for trl with --reward";

/// Runs the command.
pub(crate) fn run(recipe: &Recipe) -> Result<ExitCode> {
    let Command::Export(args) = &recipe.command;
    let objective = args.objective.objective()?;
    args.optimiser.check()?;
    let batch_size = args.optimiser.batch_size.get();
    ensure!(
        batch_size.is_multiple_of(args.gpus.get()),
        "--gpus must divide {batch_size}, the number of pairs in a step"
    );

    sources::check_splits(&args.pairs, &Vec::new)?;
    let pair_files = sources::files(&args.pairs, &args.backbone.hub.options())?;
    super::warn_of_held_out_rows(&pair_files);
    let model = ExportedModel::open(args.backbone.resolve()?, args.trainer)?;
    let data_folder = args.output.join("data");
    check_inputs_outside(&pair_files, &data_folder)?;
    fs::create_dir_all(&data_folder).with_context(|| format!("cannot write {}", data_folder.display()))?;
    let (pair_count, bad_rows) = write_pairs(args, &model, &pair_files, &data_folder.join("train.jsonl"))?;

    // the scripts have absolute paths, so that they run from any folder
    let folder = args.output.canonicalize()?;
    let trainer_files = match args.trainer {
        Trainer::Trl => trl::files(args, &model, &objective, &folder, pair_count)?,
        Trainer::Openrlhf => openrlhf::files(args, &model, &objective, &folder),
    };
    let train_script = write_trainer_files(trainer_files, &args.output)?;
    screen::print(&format!("{pair_count} pairs; to train, run sh {}\n", train_script.display()))?;

    write_bad_rows(&bad_rows, &args.output)?;
    warn_of_bad_rows(&bad_rows, BAD_ROWS_FILE);
    Ok(exit_code(bad_rows.count()))
}

/// Writes the pairs of all files. Returns their number, and the rows that could not be used.
fn write_pairs(args: &Export, model: &ExportedModel, pair_files: &[PathBuf], path: &Path) -> Result<(usize, BadRows)> {
    let mut writer = Writer::create(path)?;
    let mut pair_count = 0;
    let mut refused = BadRows::default();
    let marker_warning = Once::new();

    let export = |row: &Row, pair: &Comparison| {
        if model.passes_marker(pair) {
            marker_warning.call_once(|| tracing::warn!("{}", row.error(MARKER_WARNING)));
        }
        let mut json = pair_json(args, model, row, pair)?;
        match model.encoder.as_ref().map(|encoder| encoder.encode(row, pair)) {
            Some(Ok([chosen, rejected])) if model.writes_ids => {
                json["chosen_ids"] = chosen.ids.into();
                json["rejected_ids"] = rejected.ids.into();
            }
            Some(Err(refusal)) if model.has_reading => return Err(refusal),
            Some(Err(refusal)) => return Ok((json, Some(refusal))),
            _ => pair.unread.warn_once(),
        }
        Ok((json, None))
    };
    let columns = args.columns.columns(model.spec.limits.messages.reading());
    let bad_rows = map_pairs(pair_files, &columns, export, |(json, refusal)| {
        pair_count += 1;
        if let Some(refusal) = refusal {
            refused.add(refusal);
        }
        Ok(writer.write_line(&json.to_string())?)
    })?;

    if let [first, ..] = refused.first() {
        tracing::warn!(
            "the model cannot read {} of the exported pairs, so the trainer may fail: {first}",
            refused.count()
        );
    }
    writer.finish()?;
    Ok((pair_count, bad_rows))
}

/// Returns the pair of a row as trainers read it: two whole conversations, its tools, and a margin if pairs have one.
fn pair_json(args: &Export, model: &ExportedModel, row: &Row, pair: &Comparison) -> Result<Value, BadRow> {
    let conversations = model.conversations(row, pair)?;
    let messages =
        |side: usize| Vec::from_iter(conversations[side].conversation(0).iter().map(Message::fields).cloned());
    let mut json = json!({"chosen": messages(0), "rejected": messages(1)});

    for (column, value) in conversations[0].variables.to_columns() {
        if column != "tools" || !matches!(args.trainer, Trainer::Trl) {
            let advice = "remove the column, or train with `assay train`";
            return Err(row.error(format!("{column} cannot be passed to this trainer's chat template: {advice}")));
        }
        // as text, because a table of `datasets` gives each tool the parameters of all others
        json[column] = value.to_string().into();
    }

    let default_margin = args.objective.margin();
    if default_margin != 0.0 {
        json["margin"] = row.get("margin")?.unwrap_or(default_margin).into();
    } else if args.margins {
        json["margin"] = row.require::<f64>("margin")?.into();
    }
    Ok(json)
}

/// Writes the files of a trainer. Returns the path of the script that starts it.
fn write_trainer_files(files: TrainerFiles, folder: &Path) -> Result<PathBuf> {
    // an earlier run may have written it for another loss
    let _ = fs::remove_file(folder.join(LOSS_SCRIPT));
    for (name, contents) in files.other_files {
        fs::write(folder.join(name), contents)?;
    }

    let train_script = folder.join("train.sh");
    fs::write(&train_script, format!("#!/bin/sh\n{}", files.command))?;
    Ok(train_script)
}

/// Lists the bad rows in a file. If there are none, it removes the list of an earlier run.
fn write_bad_rows(bad_rows: &BadRows, folder: &Path) -> Result<()> {
    let path = folder.join(BAD_ROWS_FILE);
    if bad_rows.count() == 0 {
        let _ = fs::remove_file(path);
    } else {
        fs::write(path, serde_json::to_vec_pretty(bad_rows)?)?;
    }
    Ok(())
}
