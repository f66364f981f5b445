//! Reads the rows of all files into a temporary one, and returns single rows again.

use std::path::{self, Path};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use curate::{Candidate, RowResponses};
use job::StoredRow;
use records::{BadRow, Row, RowSpool};

use super::lost_types::StringColumns;
use super::source::Source;
use super::summary::{RowCounts, Summary};
use crate::research::parallel;

/// The rows that have a candidate.
pub(super) struct RowStore<'a> {
    spool: RowSpool,
    /// Each source, after the position at which its rows end.
    sources: Vec<(u64, Source<'a>)>,
    /// For each row of the input, the end of the spool before it. A row that is not kept has that of the next one.
    row_starts: Vec<u64>,
    /// The last row that was returned, because it often has the next response too.
    last_row: Option<(u64, Arc<RowResponses>)>,
}

/// A row with its candidates. The outer error ends the file, and the inner one only this row.
type ExaminedRow = Result<Result<(Vec<Candidate>, Row), BadRow>, records::Error>;

const SPOOL_ERROR: &str = "cannot keep a temporary copy of the rows in the folder of --output";

impl<'a> RowStore<'a> {
    /// Creates a store in the folder of a file. The system's folder for temporary files is often small, or in memory.
    pub(super) fn beside(output: &Path) -> Result<Self> {
        let file = tempfile::tempfile_in(path::absolute(output)?.with_file_name("")).context(SPOOL_ERROR)?;
        Ok(Self { spool: RowSpool::new(file), sources: Vec::new(), row_starts: Vec::new(), last_row: None })
    }

    /// Reads a file, and adds its responses to `candidates`.
    pub(super) fn add(
        &mut self,
        source: Source<'a>,
        candidates: &mut Vec<Candidate>,
        summary: &mut Summary,
    ) -> Result<()> {
        let mut strings = StringColumns::default();
        let may_have_lost_types = source.may_have_lost_types();
        let mut has_other_text = false;
        let mut rows = source.scored.rows()?.peekable();
        if let Some(Ok(Ok(first_row))) = rows.peek() {
            source.warn_if_unrecorded(first_row);
        }
        let rows = rows.inspect(|row| {
            if may_have_lost_types && let Ok(Ok(row)) = row {
                strings.observe(row);
            }
        });

        let bytes = |row: &StoredRow| if let Ok(Ok(row)) = row { row.text().len() } else { 0 };
        let examine = |(): &mut (), row: StoredRow| {
            let mut counts = RowCounts::default();
            let found = row.map(|row| row.and_then(|row| Ok((source.candidates(&row, &mut counts)?, row))));
            (found, counts)
        };
        let keep = |(found, counts): (ExaminedRow, RowCounts)| {
            summary.add_row(counts);
            self.row_starts.push(self.spool.end());
            match found? {
                Ok((found, _)) if found.is_empty() => {}
                Ok((found, row)) => {
                    has_other_text = has_other_text || source.changes_text(&row);
                    candidates.extend(found.into_iter().map(|found| Candidate { row: self.spool.end(), ..found }));
                    self.spool.push(&row).context(SPOOL_ERROR)?;
                }
                Err(bad_row) => summary.bad_rows.add(bad_row),
            }
            Ok(())
        };
        parallel::map_in_order(rows, bytes, || (), examine, keep)?;

        if has_other_text {
            let name = &source.scored.name;
            tracing::warn!(
                "--column changes the text that was scored in {name}: score the rows again with these columns"
            );
        }
        strings.check(&source.scored.name)?;
        self.sources.push((self.spool.end(), source));
        Ok(())
    }

    /// Returns the row of a candidate.
    pub(super) fn row_of(&mut self, candidate: Candidate) -> Result<Arc<RowResponses>> {
        if let Some((position, responses)) = &self.last_row
            && *position == candidate.row
        {
            return Ok(Arc::clone(responses));
        }

        let (_, source) = &self.sources[self.sources.partition_point(|(end, _)| *end <= candidate.row)];
        let row = self.spool.read(candidate.row, Arc::clone(&source.scored.name)).context(SPOOL_ERROR)?;
        let mut responses = source.responses(&row)?;
        responses.row_index = self.row_starts.partition_point(|start| *start <= candidate.row) - 1;
        let responses = Arc::new(responses);
        self.last_row = Some((candidate.row, Arc::clone(&responses)));
        Ok(responses)
    }
}
