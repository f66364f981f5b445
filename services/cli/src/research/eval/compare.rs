//! `assay eval --compare`: compares models by their own scores and by published results.

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use evaluate::{Benchmark, Board, ScoredComparison, Standing, Table};

use super::args::Eval;
use super::matching::match_rows;
use super::results::{Results, standing};
use super::{output, print_grids, warn_of_rows};
use crate::research::exit_code;

/// The results of a file on the rows of a comparison.
struct Entry {
    /// The model's name, with a mark if it lacks rows.
    name: String,
    scored: Vec<ScoredComparison>,
    standing: Standing,
}

/// Runs the command with `--compare`.
pub(super) fn run(args: &Eval) -> Result<ExitCode> {
    let columns = args.columns();
    let mut files = args.compare.iter().map(|path| Results::read(path, &columns)).collect::<Result<Vec<_>>>()?;
    disambiguate_names(&mut files);
    let benchmark = args.benchmark().or_else(|| files.iter().find_map(Results::benchmark));
    let benchmark =
        benchmark.context("no file names its benchmark: name it before --compare, such as `pairs` for your own")?;
    check_comparable(benchmark, &mut files)?;
    let all_rows = match_rows(&mut files)?;

    let ranking = rank_by_score(benchmark, &files, &all_rows);
    let mut standings = Vec::from_iter(ranking.iter().map(|entry| entry.standing.clone()));
    for row in files.iter().flat_map(|file| &file.published) {
        standings.push(Standing::published(benchmark, row)?);
    }
    let mut grids = vec![evaluate::leaderboard(&standings)];

    let mut differences = Vec::new();
    let mut against_best = None;
    if let [best, others @ ..] = ranking.as_slice()
        && !others.is_empty()
    {
        for other in others {
            let difference = evaluate::compare(benchmark, &best.scored, &other.scored);
            ensure!(difference.rows > 0, "{} and {} have no row in common", best.name, other.name);
            differences.push((other.name.as_str(), difference));
        }
        grids.push(evaluate::differences(&best.name, &differences));
        against_best = Some((best.name.as_str(), differences.as_slice()));
    }

    if let Some(folder) = &args.output {
        output::write_board(folder, &grids, &Board { benchmark, standings: &standings, against: against_best })?;
    }
    print_grids(&grids)?;
    Ok(exit_code(files.iter().map(|file| file.bad_rows.count()).sum()))
}

/// Returns the files that have individual scores, best first. `all_rows` are those that any of them has scored.
fn rank_by_score(benchmark: &Benchmark, files: &[Results], all_rows: &[ScoredComparison]) -> Vec<Entry> {
    let rows = files.iter().map(Results::comparisons).fold(all_rows.len(), usize::max);

    let mut ranking = Vec::new();
    for file in files.iter().filter(|file| !file.scored.is_empty()) {
        let mut scored = file.scored.clone();
        // a run on a sample of a benchmark has not failed on the other rows
        if !file.covers_its_data() {
            let is_missing =
                |row: &&ScoredComparison| file.scored.binary_search_by_key(&row.number, |it| it.number).is_err();
            scored.extend(all_rows.iter().filter(is_missing).map(ScoredComparison::failed));
        }

        let mut own_table = Table::new(benchmark, &file.scored).of_rows(rows);
        if let (Some(mark), failed @ 1..) = (&mut own_table.other_rows, scored.len() - file.scored.len()) {
            *mark = format!("{mark}, {failed} counted as wrong");
        }
        let standing = standing(&file.model_name, file.header.as_ref(), &Table::new(benchmark, &scored).of_rows(rows));
        let name = own_table.marked_name(&file.model_name);
        ranking.push(Entry { name, scored, standing: Standing { other_rows: own_table.other_rows, ..standing } });
    }

    let score = |entry: &Entry| entry.standing.values.first().map_or(0.0, |(_, score)| *score);
    ranking.sort_by_key(|entry| entry.standing.other_rows.is_some());
    ranking.sort_by(|a, b| b.standing.is_complete.cmp(&a.standing.is_complete).then(score(b).total_cmp(&score(a))));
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
fn check_comparable(benchmark: &Benchmark, files: &mut [Results]) -> Result<()> {
    for file in files.iter_mut() {
        file.set_benchmark(benchmark)?;
        warn_of_rows(&file.bad_rows, "could not be used");

        let path = file.path.display();
        ensure!(!file.scored.is_empty() || !file.published.is_empty(), "{path} has neither scores nor results");
        ensure!(
            benchmark.name != "pairs" || file.published.is_empty(),
            "{path} has benchmark results, but the other files are for your own pairs"
        );
    }

    if let [first, others @ ..] = &*files
        && let Some(other) = others.iter().find(|other| first.has_other_prompts_than(other))
    {
        bail!(
            "{} and {} have no prompt in common: compare scores of the same rows",
            first.path.display(),
            other.path.display()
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
