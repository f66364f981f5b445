//! `assay eval`: evaluates a model by the rules of a benchmark. `crates/offline/evaluate` reads and judges the rows; this
//! module has the flags, the scoring, the files and the terminal output.

pub(crate) mod args;
mod compare;
mod data;
mod matching;
mod output;
mod processbench;
mod results;
mod samples;
mod scoring;
mod store;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use evaluate::{Grid, OrderResults, Table, criterion_lines};
use records::BadRows;

use self::args::Eval;
use self::data::BenchmarkData;
use self::output::Evaluation;
pub(super) use self::results::SCORES_FILE;
use self::results::{Results, SAMPLES_ADVICE};
use super::exit_code;
use crate::{score, screen};

/// Maximum number of bad rows to log. The output files list more.
const MAX_LOGGED_ROWS: usize = 10;

/// Runs the command.
pub(crate) fn run(args: &Eval) -> Result<ExitCode> {
    let args = &args.with_reward()?;
    if !args.compare.is_empty() || args.offline_scores.is_some() {
        args.warn_of_scoring_flags();
    }
    if args.is_samples() || args.compare.first().is_some_and(|folder| samples::has_results(folder)) {
        return samples::run(args);
    }

    args.check_flags_of_comparisons()?;
    if !args.compare.is_empty() {
        compare::run(args)
    } else if let Some(file) = &args.offline_scores {
        evaluate_offline(file, args)
    } else if args.is_processbench() {
        args.rubric.check_model(false)?;
        processbench::run(args)
    } else {
        evaluate_model(args)
    }
}

/// Scores the comparisons of a benchmark, and makes the tables.
fn evaluate_model(args: &Eval) -> Result<ExitCode> {
    let data = BenchmarkData::new(args, args.benchmark().context("name a benchmark")?)?;
    let survey = data.survey();
    ensure!(survey.comparisons > 0 || !data.has_samples(), "the rows are {SAMPLES_ADVICE}");
    warn_of_rows(&survey.bad_rows, "could not be used, or are suspect");
    ensure!(survey.comparisons > 0, "there is nothing to score");

    let scores = score::block_on(scoring::score(args, &data, &survey))?;
    warn_of_rows(&scores.unscored, "have no score");
    let truncated: usize = scores.scored.iter().map(|scored| scored.truncated).sum();
    if truncated > 0 {
        let limit = scores.header.max_length;
        tracing::warn!("{truncated} conversations were truncated to {limit} tokens: see --max-length and --truncate");
    }

    let evaluation = Evaluation {
        model: &scores.header.model,
        header: Some(&scores.header),
        benchmark: data.benchmark,
        table: &Table::new(data.benchmark, &scores.scored).of_rows(survey.comparisons as usize),
        scored: &scores.scored,
        left_out: survey.left_out,
        bad_rows: &survey.bad_rows,
        unscored: &scores.unscored,
        low_mass: scores.header.is_judge().then_some(scores.low_mass),
        no_verdict: scores.no_verdict,
        criteria: criterion_lines(&scores.scored),
        orders: OrderResults::new(data.benchmark, &scores.scored),
    };
    report(&evaluation, args.output.as_deref(), Some(&data))
}

/// Makes the tables from existing scores.
fn evaluate_offline(file: &Path, args: &Eval) -> Result<ExitCode> {
    let mut results = Results::read(file, &args.columns())?;
    let benchmark = args.benchmark().or(results.benchmark()).context("name a benchmark")?;
    results.set_benchmark(benchmark)?;
    warn_of_rows(&results.bad_rows, "could not be used");
    ensure!(!results.scored.is_empty(), "{} has no scores", file.display());

    let evaluation = Evaluation {
        model: &results.model_name,
        header: results.header.as_ref(),
        benchmark,
        table: &Table::new(benchmark, &results.scored).of_rows(results.comparisons()),
        scored: &results.scored,
        left_out: 0,
        bad_rows: &results.bad_rows,
        unscored: &BadRows::default(),
        low_mass: None,
        no_verdict: None,
        criteria: criterion_lines(&results.scored),
        orders: OrderResults::new(benchmark, &results.scored),
    };
    report(&evaluation, args.output.as_deref(), None)
}

/// Writes and prints the results, and returns the exit status.
fn report(evaluation: &Evaluation, folder: Option<&Path>, data: Option<&BenchmarkData>) -> Result<ExitCode> {
    if let Some(folder) = folder {
        evaluation.write(folder, data)?;
    }
    if evaluation.scored.is_empty() {
        tracing::error!("no row has a score, so there is no result");
        return Ok(ExitCode::FAILURE);
    }
    print_grids(&evaluation.grids())?;

    if let Some(rows) = &evaluation.table.other_rows
        && evaluation.benchmark.name != "pairs"
    {
        let title = evaluation.benchmark.title;
        tracing::warn!("the score has other rows ({rows}), so it is not comparable with published results of {title}");
    }

    Ok(exit_code(evaluation.bad_rows.count() + evaluation.unscored.count()))
}

/// Logs the number of rows that have a problem, and the first of them.
fn warn_of_rows(rows: &BadRows, problem: &str) {
    if rows.count() == 0 {
        return;
    }

    tracing::warn!("{} rows {problem}:", rows.count());
    for row in rows.first().iter().take(MAX_LOGGED_ROWS) {
        tracing::warn!("{row}");
    }
}

/// Prints tables to the terminal.
fn print_grids(grids: &[Grid]) -> Result<()> {
    let tables: Vec<String> = grids.iter().map(format_grid).collect();
    screen::print(&tables.join("\n")).context("standard output")?;
    Ok(())
}

fn format_grid(grid: &Grid) -> String {
    let header: Vec<String> = grid.header.iter().map(|name| name.to_uppercase()).collect();
    let header: Vec<&str> = header.iter().map(String::as_str).collect();
    let number_columns: Vec<usize> = (grid.names..header.len()).collect();

    let mut table = screen::table(&header, &number_columns);
    for row in &grid.rows {
        table.add_row(row);
    }

    let title = if grid.title.is_empty() { String::new() } else { format!("{}\n", grid.title) };
    title + &screen::render_table(&table)
}
