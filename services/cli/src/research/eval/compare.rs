//! `assay eval --compare`: compares models by their own scores and by published results.

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use evaluate::{Benchmark, Board, Standing, Table};

use super::args::Eval;
use super::results::{Results, standing};
use super::{output, print_grids, warn_of_rows};
use crate::research::exit_code;

/// Runs the command with `--compare`.
pub(super) fn run(args: &Eval) -> Result<ExitCode> {
    let mut files = args.compare.iter().map(|path| Results::read(path)).collect::<Result<Vec<_>>>()?;
    disambiguate_names(&mut files);
    let benchmark = args.benchmark().or_else(|| files.iter().find_map(Results::benchmark));
    let benchmark = benchmark.context("no file names its benchmark: name it before --compare")?;
    check_comparable(benchmark, &files)?;

    let ranking = rank_by_score(benchmark, &files);
    let mut standings: Vec<_> =
        ranking.iter().map(|(file, table)| standing(&file.model_name, file.header.as_ref(), table)).collect();
    for row in files.iter().flat_map(|file| &file.published) {
        standings.push(Standing::published(benchmark, row)?);
    }
    let mut grids = vec![evaluate::leaderboard(&standings)];

    let mut differences = Vec::new();
    let mut against_best = None;
    if let [(best, _), others @ ..] = ranking.as_slice()
        && !others.is_empty()
    {
        for (other, _) in others {
            let difference = evaluate::compare(benchmark, &best.scored, &other.scored);
            ensure!(difference.rows > 0, "{} and {} have no row in common", best.model_name, other.model_name);
            differences.push((other.model_name.as_str(), difference));
        }
        grids.push(evaluate::differences(&best.model_name, &differences));
        against_best = Some((best.model_name.as_str(), differences.as_slice()));
    }

    if let Some(folder) = &args.output {
        output::write_board(folder, &grids, &Board { benchmark, standings: &standings, against: against_best })?;
    }
    print_grids(&grids)?;
    Ok(exit_code(files.iter().map(|file| file.bad_rows.count()).sum()))
}

/// Returns the files that have individual scores, with their tables, best first.
fn rank_by_score<'a>(benchmark: &Benchmark, files: &'a [Results]) -> Vec<(&'a Results, Table)> {
    let with_scores = files.iter().filter(|file| !file.scored.is_empty());
    let mut ranking: Vec<_> = with_scores.map(|file| (file, Table::new(benchmark, &file.scored))).collect();
    ranking.sort_by(|(_, a), (_, b)| b.score().total_cmp(&a.score()));
    ranking
}

/// Adds the path to results with the same name. They may be of one model with different settings.
fn disambiguate_names(files: &mut [Results]) {
    let names: Vec<String> = files.iter().map(|file| file.model_name.clone()).collect();
    for file in files {
        if names.iter().filter(|name| **name == file.model_name).count() > 1 {
            file.model_name = format!("{} ({})", file.model_name, file.path.display());
        }
    }
}

/// Checks that all files have results, and that these are of the same benchmark and data.
fn check_comparable(benchmark: &Benchmark, files: &[Results]) -> Result<()> {
    for file in files {
        file.check_benchmark(benchmark)?;
        warn_of_rows(&file.bad_rows, "could not be used");

        let path = file.path.display();
        ensure!(!file.scored.is_empty() || !file.published.is_empty(), "{path} has neither scores nor results");
        ensure!(
            benchmark.name != "pairs" || file.published.is_empty(),
            "{path} has benchmark results, but the other files are for your own pairs"
        );
    }

    let mut headers = files.iter().filter_map(|file| file.header.as_ref());
    job::warn_of_mixed_readers(&headers.clone().map(|header| header.readers.clone()).collect());
    if let Some(first) = headers.next()
        && let Some(other) = headers.find(|header| !header.has_same_data(first))
    {
        bail!("{} and {} have scores for different data or columns", first.model, other.model);
    }
    Ok(())
}
