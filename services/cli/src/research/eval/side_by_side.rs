//! `assay eval --compare`: compares models by their own scores and by published results.

use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use evaluate::{Benchmark, Board, Standing, Table, compare, differences, leaderboard};

use super::args::Eval;
use super::store::{Header, Results};
use super::{output, print, warn};

/// Runs the command with `--compare`.
pub(super) fn run(args: &Eval) -> Result<ExitCode> {
    let mut all = args.compare.iter().map(|path| Results::read(path)).collect::<Result<Vec<_>>>()?;
    disambiguate_names(&mut all);
    let benchmark = args.benchmark().or_else(|| all.iter().find_map(Results::benchmark));
    let benchmark = benchmark.context("no file names its benchmark: name it before --compare")?;
    check(benchmark, &all)?;
    let scored = all.iter().filter(|results| !results.scored.is_empty());
    let mut tables: Vec<_> = scored.map(|results| (results, Table::new(benchmark, &results.scored))).collect();
    tables.sort_by(|(_, one), (_, other)| other.score().total_cmp(&one.score()));
    let ours = tables.iter().map(|(results, table)| Ok(Standing::new(&results.name, table)));
    let published = all.iter().flat_map(|results| &results.published).map(|row| Standing::published(benchmark, row));
    let standings = ours.chain(published).collect::<Result<Vec<_>, _>>()?;
    let mut grids = vec![leaderboard(&standings)];
    let mut against = None;
    if let [(best, _), others @ ..] = &tables[..]
        && !others.is_empty()
    {
        let others = others.iter().map(|(other, _)| (&*other.name, compare(benchmark, &best.scored, &other.scored)));
        let others: Vec<_> = others.collect();
        grids.push(differences(&best.name, &others));
        against = Some((&*best.name, others));
    }
    if let Some(folder) = &args.output {
        let against = against.as_ref().map(|(best, others)| (*best, &others[..]));
        output::write_board(folder, &grids, &Board { benchmark, standings: &standings, against })?;
    }
    print(&grids)?;
    let is_sound = all.iter().all(|results| results.bad.count() == 0);
    Ok(ExitCode::from(if is_sound { 0 } else { crate::SOME_FAILED }))
}

/// Adds the path to results with the same name. They may be of one model with different settings.
fn disambiguate_names(all: &mut [Results]) {
    let names: Vec<String> = all.iter().map(|results| results.name.clone()).collect();
    for results in all {
        if names.iter().filter(|name| **name == results.name).count() > 1 {
            results.name = format!("{} ({})", results.name, results.path.display());
        }
    }
}

/// Checks that all files have results, and that these are of the same benchmark and data.
fn check(benchmark: &Benchmark, all: &[Results]) -> Result<()> {
    for results in all {
        results.check(benchmark)?;
        warn(&results.bad, "could not be used");
        let has_some = !results.scored.is_empty() || !results.published.is_empty();
        ensure!(has_some, "{} has neither scores nor results", results.path.display());
        ensure!(
            benchmark.name != "pairs" || results.published.is_empty(),
            "{} has benchmark results, but the other files are for your own pairs",
            results.path.display()
        );
    }
    let mut headers = all.iter().filter_map(|results| results.header.as_ref());
    if let Some(first) = headers.next() {
        let other = headers.find(|header| !header.has_data_of(first));
        let name = |header: &Header| header.model.clone();
        ensure!(
            other.is_none(),
            "{} and {} have scores for different data",
            name(first),
            other.map(name).unwrap_or_default()
        );
    }
    Ok(())
}
