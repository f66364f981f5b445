//! `assay decontaminate`: separates training rows whose prompts are in evaluation sets from the others, and reports the
//! matches.

pub(crate) mod args;
mod prompts;
mod report;

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use conversation::ColumnNames;
use curate::{Contamination, Searcher};
use records::{BadRow, BadRows, Row, Unparsed, Writer};

use self::args::Decontaminate as Args;
pub(super) use self::prompts::EvaluationPrompts;
use self::prompts::first_turn;
use self::report::{DecontaminationReport, FileCounts, MatchesLine};
use super::{check_inputs_outside, exit_code, parallel, warn_of_bad_rows};
use crate::{screen, sources};

/// The output files, and the report on the rows that were written to them.
struct DecontaminationOutput {
    clean_file: Writer,
    removed_file: Writer,
    matches_file: Writer,
    report_file: Writer,
    report: DecontaminationReport,
}

/// A training row, and its matches in the evaluation sets if it has any.
struct SearchedRow {
    row: Row,
    contamination: Option<Contamination>,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    let hub = args.hub.options();
    let training_files = sources::files(&args.training, &hub)?;
    let evaluation_files = sources::files(&args.against, &hub)?;
    check_inputs_outside(training_files.iter().chain(&evaluation_files), &args.output)?;

    let mut bad_rows = BadRows::default();
    let evaluation =
        EvaluationPrompts::read(&evaluation_files, args.against_column.as_deref(), args.rule(), &mut bad_rows)?;

    let report = DecontaminationReport::new(args, evaluation.places.len(), bad_rows);
    let mut output = DecontaminationOutput::create(&args.output, report)?;
    for path in &training_files {
        output.add_file(path, args.column.as_deref(), &evaluation)?;
    }
    let report = output.finish()?;

    screen::print(&report.text(&evaluation.places))?;
    warn_of_bad_rows(&report.bad_rows, "report.json");
    Ok(exit_code(report.bad_rows.count()))
}

fn search_row(searcher: &mut Searcher, row: Unparsed, column: Option<&str>) -> Result<SearchedRow, BadRow> {
    let row = row.parse()?;
    let contamination = first_turn(&row, column)?.iter().find_map(|form| searcher.search(form));
    Ok(SearchedRow { row, contamination })
}

// === impl DecontaminationOutput ===

impl DecontaminationOutput {
    fn create(folder: &Path, report: DecontaminationReport) -> Result<Self> {
        fs::create_dir_all(folder).with_context(|| format!("cannot write {}", folder.display()))?;

        Ok(Self {
            clean_file: Writer::create(&folder.join("clean.jsonl"))?,
            removed_file: Writer::create(&folder.join("removed.jsonl"))?,
            matches_file: Writer::create(&folder.join("matches.jsonl"))?,
            report_file: Writer::create(&folder.join("report.json"))?,
            report,
        })
    }

    /// Sorts the rows of a training file into clean and removed ones.
    fn add_file(&mut self, path: &Path, column: Option<&str>, evaluation: &EvaluationPrompts) -> Result<()> {
        let mut counts = FileCounts { file: path.display().to_string(), ..FileCounts::default() };
        let new_searcher = || evaluation.prompts.searcher();
        let search = |searcher: &mut Searcher, row: Unparsed| search_row(searcher, row, column);

        parallel::map_rows_with_state(path, &ColumnNames::default(), new_searcher, search, |searched| {
            counts.rows += 1;
            match searched {
                Ok(SearchedRow { row, contamination: None }) => {
                    counts.clean += 1;
                    self.clean_file.write_line(row.text())?;
                }
                Ok(SearchedRow { row, contamination: Some(contamination) }) => {
                    counts.removed += 1;
                    self.removed_file.write_line(row.text())?;
                    let matches = MatchesLine::new(row.place(), &contamination, &evaluation.places);
                    self.matches_file.write_line(&serde_json::to_string(&matches)?)?;
                    self.report.count_best_match(contamination);
                }
                Err(bad_row) => {
                    counts.bad += 1;
                    self.report.bad_rows.add(bad_row);
                }
            }
            Ok(())
        })?;

        self.report.training.push(counts);
        Ok(())
    }

    /// Completes all files, and returns the report.
    fn finish(mut self) -> Result<DecontaminationReport> {
        self.report_file.write_line(&serde_json::to_string_pretty(&self.report)?)?;

        for file in [self.clean_file, self.removed_file, self.matches_file, self.report_file] {
            file.finish()?;
        }
        Ok(self.report)
    }
}
