//! `assay select`: streams scored rows, and writes the best response or a pair for each group.

pub(super) mod args;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, anyhow, bail, ensure};
use conversation::{ColumnNames, ReadOptions};
use curate::{NoPair, ScoredGroup};
use job::{FinishedFile, ScoreLine, ScoreSet};
use records::{BadRow, BadRows, Rows, Writer};

use self::args::{Select as Args, SelectionKind};
use super::{exit_code, first_problem};
use crate::screen;

/// A selection that is being written.
struct Selection<'a> {
    args: &'a Args,
    writer: Writer,
    /// The last group. The next row may continue it, also from the next part.
    group: Option<ScoredGroup>,
    counts: SelectionCounts,
}

#[derive(Default)]
struct SelectionCounts {
    groups: u64,
    scored_responses: usize,
    unscored_responses: usize,
    truncated_rows: usize,
    without_pair: BTreeMap<NoPair, u64>,
    bad_rows: BadRows,
}

/// Runs the command.
pub(super) fn run(args: &Args) -> Result<ExitCode> {
    ensure!(args.kind == SelectionKind::Pairs || args.min_margin.is_none(), "--min-margin is only for pairs");
    let files = args.files.iter().map(|name| records::files(name)).collect::<Result<Vec<_>, _>>()?.concat();
    check_output(&args.output, &files)?;

    let set = ScoreSet::open(files);
    if !args.unchecked {
        set.check().map_err(|error| {
            anyhow!("{error}; score each part once and alike, or pass --unchecked and its --column flags")
        })?;
    }

    let writer = Writer::create(&args.output)?;
    let mut selection = Selection { args, writer, group: None, counts: SelectionCounts::default() };
    if let Err(error) = selection.add_files(&set) {
        selection.writer.discard();
        return Err(error);
    }
    selection.writer.finish()?;

    selection.counts.report()?;
    Ok(exit_code(selection.counts.bad_rows.count()))
}

/// Checks that the output may be replaced.
fn check_output(output: &Path, inputs: &[PathBuf]) -> Result<()> {
    let is_special = output == Path::new("-") || output.symlink_metadata().is_ok_and(|metadata| !metadata.is_file());
    ensure!(!is_special, "--output must be a regular file");

    if let Ok(output) = output.canonicalize() {
        let is_input = inputs.iter().any(|input| input.canonicalize().is_ok_and(|input| input == output));
        ensure!(!is_input, "--output is an input file: it would be overwritten");
    }
    Ok(())
}

// === impl Selection ===

impl Selection<'_> {
    fn add_files(&mut self, set: &ScoreSet) -> Result<()> {
        for file in set.files() {
            self.add_file(file)?;
        }
        if self.group.is_none() {
            let problem = first_problem(&self.counts.bad_rows);
            bail!("no row has a response with its score, as `assay score --with-input` writes them{problem}");
        }
        self.write_group()?;

        if self.counts.written() == 0 {
            self.counts.report()?;
            bail!("no group gives a pair, so {} is not written", self.args.output.display());
        }
        Ok(())
    }

    fn add_file(&mut self, file: &FinishedFile) -> Result<()> {
        let mut columns = self.args.columns.clone();
        let mut options = ReadOptions { format: self.args.policy_format.unwrap_or_default(), ..ReadOptions::default() };
        if let Some(header) = &file.header {
            if columns.is_empty() {
                columns.clone_from(&header.columns);
            }
            options.format = self.args.policy_format.or(header.settings.messages.policy_format).unwrap_or_default();
            options.keeps_responses_whole = header.settings.strict_special_tokens;
        }
        let names = ColumnNames::new(columns).for_reading(options);

        let rows = Rows::open_with_names(&file.path, &names)?;
        let is_table = rows.is_table();
        for row in rows {
            match row?.and_then(|row| self.read_group(&ScoreLine::new(row, is_table), &names, options)) {
                Ok(Some(group)) => self.add_group(group)?,
                Ok(None) => {}
                Err(bad_row) => self.counts.bad_rows.add(bad_row),
            }
        }
        Ok(())
    }

    fn read_group(
        &mut self,
        line: &ScoreLine,
        names: &ColumnNames,
        options: ReadOptions,
    ) -> Result<Option<ScoredGroup>, BadRow> {
        let scores = line.scores()?;
        self.counts.unscored_responses += scores.iter().filter(|score| score.is_none()).count();
        self.counts.truncated_rows += usize::from(line.has_truncation());
        ScoredGroup::read(line.row(), &scores, names, options)
    }

    fn add_group(&mut self, next: ScoredGroup) -> Result<()> {
        if let Some(group) = &mut self.group
            && group.is_continued_by(&next)
        {
            group.merge(next);
        } else {
            self.write_group()?;
            self.group = Some(next);
        }
        Ok(())
    }

    fn write_group(&mut self) -> Result<()> {
        let Some(group) = self.group.take() else { return Ok(()) };
        self.counts.groups += 1;
        self.counts.scored_responses += group.scored_responses();

        let line = match self.args.kind {
            SelectionKind::Best => Ok(group.best_line()),
            SelectionKind::Pairs => group.pair_line(self.args.min_margin.unwrap_or_default()),
        };
        match line {
            Ok(line) => self.writer.write_line(&line)?,
            Err(reason) => *self.counts.without_pair.entry(reason).or_default() += 1,
        }
        Ok(())
    }
}

// === impl SelectionCounts ===

impl SelectionCounts {
    fn written(&self) -> u64 {
        self.groups - self.without_pair.values().sum::<u64>()
    }

    fn report(&self) -> Result<()> {
        let Self { groups, scored_responses, unscored_responses, truncated_rows, without_pair, bad_rows } = self;
        let written = self.written();
        let mut text = format!("responses: {scored_responses} scored, {unscored_responses} without a score\n");
        write!(text, "groups: {written} of {groups} written")?;
        for (reason, count) in without_pair {
            let reason = match reason {
                NoPair::OneResponse => "with one score",
                NoPair::EqualResponses => "with equal responses",
                NoPair::Tie => "tied",
                NoPair::SmallMargin => "below the margin",
            };
            write!(text, ", {count} {reason}")?;
        }
        screen::print(&(text + "\n"))?;

        if ((scored_responses + unscored_responses) as u64) < 2 * groups {
            tracing::warn!(
                "groups have under two responses on average: sort the rows by prompt, because only neighbors are compared"
            );
        }
        if *truncated_rows > 0 {
            tracing::warn!("{truncated_rows} rows were truncated for scoring, but their responses are written in full");
        }
        if bad_rows.count() > 0 {
            tracing::warn!("{} rows cannot be used; the first{}", bad_rows.count(), first_problem(bad_rows));
        }
        Ok(())
    }
}
