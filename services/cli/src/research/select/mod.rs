//! `assay select`: writes the best responses or a pair for each group of scored rows.
//!
//! The files are read once. Their rows go to a temporary file, and only a [`curate::Candidate`] for each response stays
//! in memory. After the ranking, the rows of the selected responses are read again.
//!
//! | module | purpose |
//! |---|---|
//! | `source` | the responses in the rows of one file |
//! | `lost_types` | notices texts that have gained quotes |
//! | `store` | reads the rows of all files, and returns single ones again |
//! | `selection` | writes the rows for each group |
//! | `summary` | counts what is kept and dropped |

pub(super) mod args;
mod lost_types;
mod selection;
mod source;
mod store;
mod summary;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, anyhow, bail, ensure};
use conversation::ColumnNames;
use curate::Ranking;
use job::ScoreSet;
use records::Writer;

use self::args::{Select as Args, SelectionKind};
use self::selection::Selection;
use self::source::Source;
use self::store::RowStore;
use self::summary::Summary;
use super::{exit_code, first_problem};
use crate::args::HubArgs;
use crate::score::STANDARD_STREAM;
use crate::sources;

/// Runs the command.
pub(super) fn run(args: &Args) -> Result<ExitCode> {
    ensure!(args.kind == SelectionKind::Pairs || args.min_margin.is_none(), "--min-margin is only for pairs");
    ensure!(args.kind == SelectionKind::Best || args.top_k.is_none(), "--top-k is only for best");
    let hub = HubArgs::default().options();
    let mut args = args.clone();
    args.policy.apply_to(&mut args.policy_format, &hub)?;
    let args = &args;

    let mut files = [&args.files[..], &args.input].concat();
    if files != [Path::new(STANDARD_STREAM)] {
        files = sources::files(&files, &hub)?;
    }
    check_output(&args.output, &files)?;

    // several files would each need the record of their weights
    if files.len() > 1 {
        files.retain(|file| !sources::is_empty_leftover(file));
    }
    let set = ScoreSet::open(files);
    if !args.unchecked {
        set.check().map_err(|error| anyhow!("{error}; --unchecked accepts the files as they are"))?;
    }
    let sources = Vec::from_iter(set.files().map(|file| Source::new(file, args)));

    // the output may be scored again with the same format
    let has_text_cells = sources.iter().any(Source::has_declared_format);
    let names = ColumnNames { has_text_cells, ..ColumnNames::default() };
    let mut writer = Writer::create(&args.output)?.with_cell_types(names);
    match select(args, sources, &mut writer) {
        Ok(summary) => {
            writer.finish()?;
            summary.report()?;
            Ok(exit_code(summary.bad_rows.count()))
        }
        Err(error) => {
            writer.discard();
            Err(error)
        }
    }
}

/// Checks that the output may be replaced.
fn check_output(output: &Path, inputs: &[PathBuf]) -> Result<()> {
    let is_special = output.symlink_metadata().is_ok_and(|metadata| !metadata.is_file());
    ensure!(!is_special && output != Path::new(STANDARD_STREAM), "--output must be a regular file");

    if let Ok(output) = output.canonicalize() {
        let is_input = inputs.iter().any(|input| input.canonicalize().is_ok_and(|input| input == output));
        ensure!(!is_input, "--output is an input file: it would be overwritten");
    }
    Ok(())
}

/// Writes the selected rows. Fails if there are none.
fn select(args: &Args, sources: Vec<Source<'_>>, writer: &mut Writer) -> Result<Summary> {
    let mut summary = Summary::default();
    let mut store = RowStore::beside(&args.output)?;
    let mut candidates = Vec::new();
    for source in sources {
        summary.rewards.insert(source.scored.file.reward_digest().map(str::to_owned));
        summary.readers.merge(&source.scored.file.readers());
        store.add(source, &mut candidates, &mut summary)?;
    }

    ensure!(summary.rows > 0, "the input has no rows");
    ensure!(summary.unscored_rows < summary.rows, "no response has a score: see the column errors");
    ensure!(!summary.has_no_answers(), "every response ends without an answer: sample with more tokens");
    if candidates.is_empty() {
        if let Some(column) = &args.rank_by
            && summary.scored_responses > 0
        {
            let advice = match &summary.ranking_field {
                Some(path) => format!("pass --rank-by {path}"),
                None => "check --rank-by".to_owned(),
            };
            bail!("no scored response has a number in the column {column}: {advice}");
        }
        bail!("no row can be used as an output of `assay score --with-input`{}", first_problem(&summary.bad_rows));
    }

    let ranking = Ranking::new(candidates);
    summary.split_groups = ranking.split_groups();
    let mut selection = Selection { args, store, writer, summary: &mut summary };
    for group in ranking.groups() {
        selection.write_group(group)?;
    }

    if summary.written_rows == 0 {
        summary.report()?;
        let problem = match args.kind {
            SelectionKind::Best => "no response reaches --min-score",
            SelectionKind::Pairs => "no group gives a pair",
        };
        bail!("{problem}, so {} is not written", args.output.display());
    }
    Ok(summary)
}
