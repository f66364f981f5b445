//! Finds the responses and their values in the rows of one scored file.

use conversation::{ColumnNames, Conversations, StoredResult, find_column, find_column_in_any_case, spelling_of};
use curate::{Candidate, GroupKey, RowResponses};
use job::{FinishedFile, RowResults, ScoredFile};
use records::{BadRow, Row};
use reward::{ResponseNumber, check_readable, read_numbers};

use super::args::Select as Args;
use super::summary::RowCounts;
use crate::research::group_by::group_name;

/// A scored file with the flags of the selection.
pub(super) struct Source<'a> {
    pub(super) scored: ScoredFile<'a>,
    args: &'a Args,
}

impl<'a> Source<'a> {
    /// Warns if the scores may not fit the rows.
    pub(super) fn new(file: &'a FinishedFile, args: &'a Args) -> Self {
        let scored = ScoredFile::new(file, &args.columns, args.policy_format);
        if file.manifest.is_some() && file.is_edited && !args.unchecked {
            tracing::warn!("{} has changed since it was scored: edited texts keep their earlier scores", scored.name);
        }
        Self { scored, args }
    }

    /// Warns if nothing tells with which columns and format the rows were scored.
    pub(super) fn warn_if_unrecorded(&self, first_row: &Row) {
        let Args { unchecked, policy_format, columns, .. } = self.args;
        let is_sample_without_format = first_row.json_text("sample.options.policy_format") == Some(r#""auto""#);
        let is_recorded = self.scored.file.manifest.is_some() || is_sample_without_format;
        if !is_recorded && !unchecked && policy_format.is_none() && columns.is_empty() {
            tracing::warn!(
                "{} has no record of its scoring: if that had --column, --policy or --policy-format, pass them here too",
                self.scored.name
            );
        }
    }

    /// Returns true for a Parquet file that another program may have saved, unless it is to be taken as it is.
    pub(super) fn may_have_lost_types(&self) -> bool {
        let is_parquet = self.scored.file.path.extension().is_some_and(|extension| extension == "parquet");
        is_parquet && !self.args.unchecked && (self.scored.file.manifest.is_none() || self.scored.file.is_edited)
    }

    /// True if `--column` gives a row other conversations than it was scored with. Renamed columns do not count.
    pub(super) fn changes_text(&self, row: &Row) -> bool {
        let ScoredFile { file, names, options, .. } = &self.scored;
        let Some(manifest) = &file.manifest else { return false };
        if manifest.header.columns == names.pairs {
            return false;
        }

        let scored = Conversations::read(row, &ColumnNames::new(manifest.header.columns.clone()), *options).inputs;
        !scored.is_empty() && scored != Conversations::read(row, names, *options).inputs
    }

    pub(super) fn has_declared_format(&self) -> bool {
        self.scored.options.format.is_declared()
    }

    /// Returns the responses of a row that can be ranked, and counts all of them. The store sets their position.
    pub(super) fn candidates(&self, row: &Row, counts: &mut RowCounts) -> Result<Vec<Candidate>, BadRow> {
        let columns = RowResults::new(row);
        let results = self.results(columns)?;
        let scored = results.iter().filter(|result| result.score.is_some()).count();
        counts.unscored = results.len() - scored;
        if scored == 0 {
            counts.has_no_score = true;
            return Ok(Vec::new());
        }

        let responses = match RowResponses::read(row, &self.scored.names, self.scored.options, &results) {
            Err(_) if columns.lacks_input() => {
                return Err(row.error("it has only results: score the rows again with --with-input"));
            }
            responses => responses?,
        };
        let (group, is_relative) = match &self.args.group_by {
            Some(column) => (GroupKey::of(group_name(row, column)?), false),
            None => (responses.prompt_key(), self.scored.file.has_relative_scores() || columns.has_pair_verdict()),
        };
        let values = match &self.args.rank_by {
            Some(column) => ranking_values(row, column, results.len())?,
            None => results.iter().map(|result| result.score).collect(),
        };
        if let Some(column) = &self.args.rank_by
            && values.is_empty()
        {
            let mut paths = row.columns().map(|outer| format!("{outer}.{column}"));
            counts.ranking_field =
                paths.find(|path| columns.numbers(path).unwrap_or_default().iter().any(Option::is_some));
        }

        let substitutes = columns.substitutes();
        let mut candidates = Vec::with_capacity(scored);
        for (response, (result, value)) in (0..).zip(results.iter().zip(values)) {
            // without the record of its scoring, the text may not show that a response has given up
            let is_fallback = result.score.is_some() && substitutes.get(response as usize) == Some(&result.score);
            if is_fallback || responses.lacks_answer(response as usize) {
                counts.unanswered += 1;
            } else if let (Some(_), Some(value)) = (result.score, value) {
                candidates.push(Candidate { group, row: 0, response, value, is_relative });
            }
        }

        counts.missing_numbers = check_number_columns(row, results.len()).err();
        counts.scored = scored;
        counts.is_truncated = columns.has_truncation();
        counts.unranked = scored - counts.unanswered - candidates.len();
        Ok(candidates)
    }

    /// Returns the responses of a row, with the columns that are written beside them.
    pub(super) fn responses(&self, row: &Row) -> Result<RowResponses, BadRow> {
        let columns = RowResults::new(row);
        let results = self.results(columns)?;
        let responses = RowResponses::read(row, &self.scored.names, self.scored.options, &results)?;
        let mut responses = responses.with_other_columns(row, &self.scored.names, &columns.columns());
        let json = row.text().as_bytes();
        for name in columns.number_columns().iter().filter_map(|name| spelling_of(json, name)) {
            let Some(value) = find_column(json, &name) else { continue };
            let numbers = read_numbers(Some(&value), results.len()).iter().map(ResponseNumber::get).collect();
            responses.set_numbers(&name, value, numbers);
        }
        Ok(responses)
    }

    fn results(&self, columns: RowResults<'_>) -> Result<Vec<StoredResult>, BadRow> {
        let mut results = columns.read()?;
        // a result without guesses points to a declared format, unless the caller knows that they were removed
        if self.args.policy_format.is_some() && !self.has_declared_format() {
            for result in &mut results {
                result.guesses.take_if(|guesses| guesses.is_empty());
            }
        }
        Ok(results)
    }
}

/// Checks that the row has the number columns which it names.
fn check_number_columns(row: &Row, responses: usize) -> Result<(), BadRow> {
    for name in RowResults::new(row).number_columns() {
        let value = find_column_in_any_case(row.text().as_bytes(), &name);
        let numbers = read_numbers(value.as_ref(), responses);
        check_readable(&numbers, &name).map_err(|problem| row.error(problem))?;
        if numbers.iter().all(|number| number.get().is_none()) {
            let place = "as a column, or in metadata that is valid JSON";
            return Err(row.error(format!("expected {responses} in {name}, which reward_numbers names, {place}")));
        }
    }
    Ok(())
}

/// Returns the value of each response in a column; none if the row lacks it.
fn ranking_values(row: &Row, column: &str, responses: usize) -> Result<Vec<Option<f64>>, BadRow> {
    let values = RowResults::new(row).numbers(column)?;
    if !values.is_empty() && values.len() != responses {
        let count = values.len();
        return Err(
            row.error(format!("--rank-by needs a number for each of {responses} responses, but {column} has {count}"))
        );
    }
    Ok(values)
}
