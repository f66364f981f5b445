//! `assay eval processbench`: has a process reward model find the first wrong step of each solution.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use evaluate::{ProcessResults, Solution};
use records::{BadRow, BadRows, RowLocation, Rows, Writer};
use serde_json::json;

use super::args::Eval;
use super::{output, print, warn};
use crate::score::args::Score;
use crate::{score, sources};

/// The benchmark has a file for each subset, and consists of all of them.
const ALL_SUBSETS: &str = "**/*";

/// Runs the evaluation. An interrupted run continues with the next call.
pub(super) fn run(args: &Eval) -> Result<ExitCode> {
    let folder =
        args.output.as_deref().context("--output is required: it names the folder for the scores and the result")?;
    let files = sources::files_or(&args.files, &args.scorer.hub.options(), ALL_SUBSETS)?;
    output::make(folder)?;
    let (rows, steps) = (folder.join("solutions.jsonl"), folder.join("steps.jsonl"));
    let bad = write_conversations(&files, &rows)?;
    warn(&bad, "could not be used");
    score::run(&Score::of_files(vec![rows], steps.clone(), folder.join("stats.json"), args.scorer.clone()))?;
    let (results, unscored) = results(&files, &steps)?;
    warn(&unscored, "have no score");
    let grid = results.grid();
    output::write(&folder.join("table.md"), &grid.markdown())?;
    output::write(&folder.join("evaluation.json"), &serde_json::to_string_pretty(&results)?)?;
    print(&[grid])?;
    Ok(ExitCode::from(if bad.count() + unscored.count() == 0 { 0 } else { crate::SOME_FAILED }))
}

/// Reads the solutions of the benchmark's files.
fn solutions(files: &[PathBuf]) -> impl Iterator<Item = Result<(Solution, RowLocation), BadRow>> {
    let files = files.iter().map(|file| Rows::open(file));
    Rows::chain_files(files).map(|row| {
        let place = row.place().clone();
        Ok((Solution::read(&row.parse()?)?, place))
    })
}

/// Writes the conversations to score. Returns the rows that cannot be used.
fn write_conversations(files: &[PathBuf], path: &Path) -> Result<BadRows> {
    let (mut writer, mut bad, mut count) = (Writer::create(path)?, BadRows::default(), 0);
    for solution in solutions(files) {
        match solution {
            Ok((solution, _)) => {
                writer.line(&json!({ "id": solution.id, "messages": solution.messages() }).to_string())?;
                count += 1;
            }
            Err(row) => bad.add(row),
        }
    }
    writer.finish()?;
    ensure!(
        count > 0,
        "there is nothing to score{}",
        bad.first().first().map_or_else(String::new, |row| format!(": {row}"))
    );
    Ok(bad)
}

/// Compares the scores of the steps with the labels. Returns the solutions without scores as well.
fn results(files: &[PathBuf], steps: &Path) -> Result<(ProcessResults, BadRows)> {
    let (mut results, mut unscored) = (ProcessResults::default(), BadRows::default());
    let mut scored = Rows::open(steps)?;
    for (solution, place) in solutions(files).flatten() {
        let answer = scored.next().context("the score file is too short: remove it to start over")???;
        let steps: Vec<Option<Vec<f64>>> = answer.get("steps")?.unwrap_or_default();
        let errors: Vec<Option<String>> = answer.get("errors")?.unwrap_or_default();
        if let Some(problem) = errors.into_iter().flatten().next() {
            unscored.add(BadRow { place, problem });
            continue;
        }
        let steps = steps.into_iter().flatten().next();
        let steps = steps.context("the model scores conversations, not steps: choose a process reward model")?;
        match solution.is_found(&steps) {
            Ok(is_found) => results.add(&solution, is_found),
            Err(problem) => unscored.add(BadRow { place, problem }),
        }
    }
    Ok((results, unscored))
}
