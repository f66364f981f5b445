//! `assay eval`: evaluates a model by the rules of a benchmark. `crates/evaluate` reads and judges the rows; this
//! module has the flags, the scoring, the files and the terminal output.

pub(crate) mod args;
mod data;
mod output;
mod process;
mod scoring;
mod side_by_side;
mod store;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use evaluate::{Grid, ScoredComparison, Table};
use records::BadRows;

use self::args::Eval;
use self::data::Data;
use self::output::Evaluation;
use self::store::{Results, Store};
use crate::connection;
use crate::screen::{self, shown, table};

/// Maximum number of bad rows to log. The output files list more.
const MOST_SHOWN: usize = 10;

/// Runs the command.
pub(crate) fn run(args: &Eval) -> Result<ExitCode> {
    if !args.compare.is_empty() {
        return side_by_side::run(args);
    }
    if let Some(file) = &args.offline_scores {
        return offline(file, args);
    }
    if args.finds_steps() {
        return process::run(args);
    }
    let runtime = connection::runtime()?;
    let outcome = runtime.block_on(evaluate(args));
    // do not wait for the reader thread, which may block on a pipe
    runtime.shutdown_background();
    outcome
}

async fn evaluate(args: &Eval) -> Result<ExitCode> {
    let data = Data::new(args, args.benchmark().context("name a benchmark")?)?;
    let survey = data.survey();
    warn(&survey.bad, "could not be used, or are suspect");
    ensure!(survey.items > 0, "there is nothing to score");
    let mut store = Store::open(args.output.as_deref())?;
    let unscored = scoring::score(args, &data, &survey, &mut store).await?;
    warn(&unscored, "have no score");
    let (header, scored) = store.close();
    let scored: Vec<ScoredComparison> = scored.into_values().collect();
    let evaluation = Evaluation {
        model: header.as_ref().map_or("", |header| &header.model),
        header: header.as_ref(),
        benchmark: data.benchmark,
        table: &Table::new(data.benchmark, &scored),
        scored: &scored,
        left_out: survey.left_out,
        bad: &survey.bad,
        unscored: &unscored,
    };
    close(&evaluation, args.output.as_deref(), Some(&data))
}

/// Makes the tables from existing scores.
fn offline(file: &Path, args: &Eval) -> Result<ExitCode> {
    let results = Results::read(file)?;
    let benchmark = args.benchmark().or(results.benchmark()).context("name a benchmark")?;
    results.check(benchmark)?;
    warn(&results.bad, "could not be used");
    ensure!(!results.scored.is_empty(), "{} has no scores", file.display());
    let evaluation = Evaluation {
        model: &results.name,
        header: results.header.as_ref(),
        benchmark,
        table: &Table::new(benchmark, &results.scored),
        scored: &results.scored,
        left_out: 0,
        bad: &results.bad,
        unscored: &BadRows::default(),
    };
    close(&evaluation, args.output.as_deref(), None)
}

/// Prints and writes the results, and returns the exit status.
fn close(evaluation: &Evaluation, folder: Option<&Path>, data: Option<&Data>) -> Result<ExitCode> {
    if let Some(folder) = folder {
        evaluation.write(folder, data)?;
    }
    print(&evaluation.grids())?;
    let missing = evaluation.table.missing_sections(evaluation.benchmark);
    if !missing.is_empty() {
        let (title, missing) = (evaluation.benchmark.title, missing.join(", "));
        tracing::warn!(
            "the score is not comparable with {title}: there are no rows for {missing}; use `assay eval pairs` for \
             arbitrary rows"
        );
    }
    let is_sound = evaluation.bad.count() + evaluation.unscored.count() == 0;
    Ok(ExitCode::from(if is_sound { 0 } else { crate::SOME_FAILED }))
}

/// Logs rows with problems.
fn warn(rows: &BadRows, what: &str) {
    if rows.count() > 0 {
        tracing::warn!("{} rows {what}:", rows.count());
        rows.first().iter().take(MOST_SHOWN).for_each(|row| tracing::warn!("{row}"));
    }
}

/// Prints tables to the terminal.
fn print(grids: &[Grid]) -> Result<()> {
    let text = |grid: &Grid| {
        let header: Vec<_> = grid.header.iter().map(|name| name.to_uppercase()).collect();
        let header: Vec<_> = header.iter().map(String::as_str).collect();
        let mut table = table(&header, &(grid.names..header.len()).collect::<Vec<_>>());
        grid.rows.iter().for_each(|row| {
            table.add_row(row);
        });
        let title = if grid.title.is_empty() { String::new() } else { format!("{}\n", grid.title) };
        title + &shown(&table)
    };
    let text: Vec<_> = grids.iter().map(text).collect();
    screen::print(&text.join("\n")).context("standard output")?;
    Ok(())
}
