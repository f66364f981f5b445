//! `assay eval processbench`: has a process reward model find the first wrong step of each solution.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use evaluate::{ProcessResults, Solution};
use job::ScoreLines;
use records::{BadRow, BadRows, RowLocation, Rows, Writer};
use serde_json::json;

use super::args::Eval;
use super::output::create_folder;
use super::{print_grids, warn_of_rows};
use crate::research::{exit_code, first_problem, write_json, write_text};
use crate::score::{self, ConnectionPlan};
use crate::{screen, sources};

/// The benchmark has a file for each subset, and consists of all of them.
const ALL_SUBSETS: &str = "**/*";

/// Runs the evaluation. An interrupted run continues with the next call.
pub(super) fn run(args: &Eval) -> Result<ExitCode> {
    let folder =
        args.output.as_deref().context("--output is required: it names the folder for the scores and the result")?;
    let files = sources::files_with_default_pattern(&args.files, &args.scoring.hub.options(), ALL_SUBSETS)?;
    create_folder(folder)?;

    let conversations_file = folder.join("solutions.jsonl");
    let bad_rows = write_conversations(&files, &conversations_file)?;
    warn_of_rows(&bad_rows, "could not be used");

    let steps_file = folder.join("steps.jsonl");
    let stats = score::block_on(async {
        let plan = ConnectionPlan::new(&args.scoring, &args.scoring.spec())?
            .with_generation(args.generation)?
            .for_evaluation();
        score::score_files(plan, vec![conversations_file], Vec::new(), &steps_file, &folder.join("stats.json")).await
    })?;
    let (results, unscored) = judge_steps(&files, &steps_file)?;
    warn_of_rows(&unscored, "have no score");

    let title =
        stats.reward_digest.map(|digest| format!("Reward {digest}, reader {}", stats.readers)).unwrap_or_default();
    let grid = evaluate::Grid { title, ..results.grid() };
    write_text(&folder.join("table.md"), &screen::visible_lines(&grid.markdown()))?;
    write_json(&folder.join("evaluation.json"), &results)?;
    print_grids(&[grid])?;
    Ok(exit_code(bad_rows.count() + unscored.count()))
}

/// Reads the solutions of the benchmark's files.
fn read_solutions(files: &[PathBuf]) -> impl Iterator<Item = Result<(Solution, RowLocation), BadRow>> {
    let rows = Rows::chain_files(files.iter().map(|file| Rows::open(file)));
    rows.map(|row| {
        let place = row.place().clone();
        Ok((Solution::read(&row.parse()?)?, place))
    })
}

/// Writes the conversations to score. Returns the rows that cannot be used.
fn write_conversations(files: &[PathBuf], path: &Path) -> Result<BadRows> {
    let mut writer = Writer::create(path)?;
    let mut bad_rows = BadRows::default();
    let mut conversations = 0;

    for solution in read_solutions(files) {
        match solution {
            Ok((solution, _)) => {
                writer.write_line(&json!({ "id": solution.id, "messages": solution.messages() }).to_string())?;
                conversations += 1;
            }
            Err(bad_row) => bad_rows.add(bad_row),
        }
    }
    writer.finish()?;

    ensure!(conversations > 0, "there is nothing to score{}", first_problem(&bad_rows));
    Ok(bad_rows)
}

/// Compares the scores of the steps with the labels. Also returns the solutions without scores.
fn judge_steps(files: &[PathBuf], steps_file: &Path) -> Result<(ProcessResults, BadRows)> {
    let mut results = ProcessResults::default();
    let mut unscored = BadRows::default();
    let mut score_lines = ScoreLines::open(steps_file)?;

    for (solution, place) in read_solutions(files).flatten() {
        let line = score_lines.next().context("the score file is too short: remove it to start over")??;
        if let Some(problem) = line.first_error()? {
            unscored.add(BadRow { place, problem });
            continue;
        }

        let steps = line.first_steps()?;
        let steps = steps.context("the model scores conversations, not steps: choose a process reward model")?;
        match solution.is_found(&steps) {
            Ok(is_found) => results.add(&solution, is_found),
            Err(problem) => unscored.add(BadRow { place, problem }),
        }
    }

    Ok((results, unscored))
}
