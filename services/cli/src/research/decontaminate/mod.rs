//! `assay decontaminate`: separates training rows whose prompts are in evaluation sets from the others, and reports the
//! matches.

pub(crate) mod args;
mod report;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use curate::{Contamination, ContaminationRule, Prompts, Searcher, first_turn};
use records::{BadRow, BadRows, Row, RowLocation, Rows, Unparsed, Writer};

use self::args::Decontaminate as Args;
use self::report::{Counts, DecontaminationReport, Matches};
use super::{stream, warn_of};
use crate::{screen, sources};

/// The prompts of all evaluation sets, and their locations.
pub(crate) struct EvaluationPrompts {
    pub(crate) prompts: Prompts,
    places: Vec<RowLocation>,
}

/// The output files.
struct DecontaminationFiles {
    clean: Writer,
    removed: Writer,
    matches: Writer,
    report: Writer,
}

/// A row, and its match with the evaluation sets if there is one.
type Judged = Result<(Row, Option<Contamination>), BadRow>;

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    let hub = args.hub.options();
    let (training, against) = (sources::files(&args.training, &hub)?, sources::files(&args.against, &hub)?);
    stream::check(training.iter().chain(&against), &args.output)?;
    let mut bad = BadRows::default();
    let evaluation = EvaluationPrompts::read(&against, args.against_column.as_deref(), args.rule(), &mut bad)?;
    let (short, ngram) = (evaluation.prompts.too_short(), args.ngram);
    if short > 0 {
        tracing::warn!(
            "{short} evaluation prompts have fewer than {ngram} words: rows that contain them are kept (--ngram)"
        );
    }
    let mut report = DecontaminationReport::new(args, evaluation.places.len(), bad);
    let mut output = DecontaminationFiles::create(&args.output)?;
    for path in &training {
        let mut counts = Counts { file: path.display().to_string(), ..Counts::default() };
        let judge = |searcher: &mut Searcher, row: Unparsed| judge(searcher, row, args.column.as_deref());
        let take = |judged| output.take(judged, &evaluation.places, &mut counts, &mut report);
        stream::each(path, || evaluation.prompts.searcher(), judge, take)?;
        report.training.push(counts);
    }
    output.finish(&report)?;
    screen::print(&report.text(&evaluation.places))?;
    warn_of(&report.bad_rows, "report.json");
    Ok(ExitCode::from(if report.bad_rows.count() > 0 { crate::SOME_FAILED } else { 0 }))
}

fn judge(searcher: &mut Searcher, row: Unparsed, column: Option<&str>) -> Judged {
    let row = row.parse()?;
    let found = searcher.search(&first_turn(&row, column)?);
    Ok((row, found))
}

// === impl EvaluationPrompts ===

impl EvaluationPrompts {
    pub(crate) fn read(
        files: &[PathBuf],
        column: Option<&str>,
        rule: ContaminationRule,
        bad: &mut BadRows,
    ) -> Result<Self> {
        let (mut prompts, mut places) = (Vec::new(), Vec::new());
        for row in Rows::chain_files(files.iter().map(|path| Rows::open(path))) {
            let place = row.place().clone();
            match row.parse().and_then(|row| first_turn(&row, column)) {
                Ok(prompt) => {
                    prompts.push(prompt);
                    places.push(place);
                }
                Err(row) => bad.add(row),
            }
        }
        match bad.first() {
            [first, ..] if prompts.is_empty() => bail!("the evaluation sets have no prompts; the first row: {first}"),
            [] if prompts.is_empty() => bail!("the evaluation sets are empty"),
            _ => Ok(Self { prompts: Prompts::new(rule, prompts), places }),
        }
    }
}

// === impl DecontaminationFiles ===

impl DecontaminationFiles {
    fn create(folder: &Path) -> Result<Self> {
        fs::create_dir_all(folder).with_context(|| format!("cannot write {}", folder.display()))?;
        let create = |name: &str| Writer::create(&folder.join(name));
        let (clean, removed) = (create("clean.jsonl")?, create("removed.jsonl")?);
        Ok(Self { clean, removed, matches: create("matches.jsonl")?, report: create("report.json")? })
    }

    fn take(
        &mut self,
        judged: Judged,
        places: &[RowLocation],
        counts: &mut Counts,
        report: &mut DecontaminationReport,
    ) -> Result<()> {
        counts.rows += 1;
        match judged {
            Ok((row, None)) => {
                counts.clean += 1;
                self.clean.line(row.text())?;
            }
            Ok((row, Some(found))) => {
                counts.removed += 1;
                self.removed.line(row.text())?;
                self.matches.line(&serde_json::to_string(&Matches::new(row.place(), &found, places))?)?;
                report.count(found);
            }
            Err(row) => {
                counts.bad += 1;
                report.bad_rows.add(row);
            }
        }
        Ok(())
    }

    fn finish(mut self, report: &DecontaminationReport) -> Result<()> {
        self.report.line(&serde_json::to_string_pretty(report)?)?;
        let files = [self.clean, self.removed, self.matches, self.report];
        files.into_iter().try_for_each(|file| Ok(file.finish()?))
    }
}
