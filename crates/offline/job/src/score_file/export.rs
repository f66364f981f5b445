//! Makes the final output from a complete file of score lines: compressed, as Parquet, as a table, or with the input's
//! columns.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use conversation::{ColumnNames, RUBRIC_FIELD, spelling_of, standard_name};
use records::{REWARD_NUMBERS, ResultColumn, Row, RowStart, Rows, Writer};
use serde_json::Value;

use super::results::RowResults;
use crate::error::{Error, Result};

/// The input whose columns are copied to the output. Without files, none are.
#[derive(Debug, Default)]
pub struct JoinedInput {
    /// The files, in order.
    pub files: Vec<PathBuf>,
    /// The names under which their columns were read.
    pub names: ColumnNames,
    /// The first row that was scored.
    pub first_row: RowStart,
    /// The columns from which the reward reads a number for each response.
    pub number_columns: Vec<String>,
}

/// Writes the lines of `scores` to `output`, in the format of its extension. Each line is joined with its row of the
/// input.
pub(super) fn write_output(scores: &Path, input: &JoinedInput, output: &Path) -> Result<()> {
    let mut input_rows = input.first_row.rows(input.files.clone(), input.names.clone(), |_| ());
    let table_conversations = records::is_table_name(output).then(|| max_conversations(scores)).transpose()?;
    let mut writer = Writer::create_with_names(output, &input.names)?;
    if !input.files.is_empty() {
        writer = writer.with_cell_types(input.names.clone());
    }
    let partition_columns = records::partition_columns(&input.files);
    let mut replaced = BTreeSet::new();

    for score_line in Rows::open(scores)? {
        let mut line = score_line??;
        if let Some(conversations) = table_conversations {
            line = spread_lists(&line, conversations)?;
        }

        // an unreadable row has no columns, and the line has its error
        if !input.files.is_empty()
            && let Ok(input_row) = input_rows.next().ok_or(Error::InputShrank)?.parse()
        {
            let mut results = results_for(&input_row, &line)?;
            let names = results.iter().map(|(name, _)| *name);
            replaced.extend(names.filter(|name| input_row.json_text(name).is_some()).map(str::to_owned));
            results.extend(name_number_columns(&input_row, input).map(|names| (REWARD_NUMBERS, names.into())));

            // the file's own column wins, because that one was scored
            let of_folders = partition_columns.get(&*input_row.place().file).into_iter().flatten();
            let of_folders = of_folders.filter(|(name, _)| input_row.find_column(name).is_none());
            let of_folders = Vec::from_iter(of_folders.map(|(name, value)| (partition_name(name), value)));
            let mut added = Vec::from_iter(of_folders.iter().map(|(name, value)| (name.as_str(), (*value).clone())));
            added.extend(results);
            writer.write_line(&input_row.with_columns(&added))?;
        } else {
            writer.write_line(line.text())?;
        }
    }

    if !replaced.is_empty() {
        let replaced = Vec::from_iter(replaced).join(", ");
        tracing::warn!("the results replace these columns of the input: {replaced}; rename them to keep them");
    }
    Ok(writer.finish()?)
}

/// Returns the name of a partition column in the output. The next command must not read `system=old` as a system prompt.
fn partition_name(name: &str) -> String {
    let has_meaning = standard_name(name).is_some() || ResultColumn::find(name).is_some();
    if has_meaning { format!("partition_{name}") } else { name.to_owned() }
}

/// Names the number columns of this reward that the row has, if any, with those of rewards that have scored it before.
fn name_number_columns(input_row: &Row, input: &JoinedInput) -> Option<String> {
    let mut names = BTreeSet::from_iter(input.number_columns.iter().cloned());
    names.retain(|name| spelling_of(input_row.text().as_bytes(), name).is_some());
    if names.is_empty() {
        return None;
    }
    names.extend(RowResults::new(input_row).number_columns());
    Some(Vec::from_iter(names).join(","))
}

/// Returns the results to add to an input row. The row keeps its own id.
fn results_for<'a>(input_row: &'a Row, score_line: &'a Row) -> Result<Vec<(&'a str, Value)>> {
    let has_id = input_row.columns().any(|column| column == "id");
    let mut results = Vec::new();
    for column in score_line.columns().filter(|column| !(has_id && *column == "id")) {
        results.push((column, score_line.get(column)?.unwrap_or_default()));
    }

    // a judge's verdicts take this name, and the scores mean nothing without their rubric
    let loses_rubric = score_line.json_text("criteria").is_some() && !is_earlier_result(input_row, "criteria");
    if loses_rubric
        && input_row.find_column(RUBRIC_FIELD).is_none()
        && let Some(rubric) = input_row.get("criteria")?
    {
        results.push((RUBRIC_FIELD, rubric));
    }

    let is_stale =
        |column: &&str| is_earlier_result(input_row, column) && score_line.columns().all(|result| result != *column);
    results.extend(input_row.columns().filter(is_stale).map(|column| (column, Value::Null)));
    Ok(results)
}

/// Returns true for a column that an earlier run has written. It does not belong to the new scores.
fn is_earlier_result(row: &Row, column: &str) -> bool {
    let name = column.trim_end_matches(|character: char| character.is_ascii_digit()).trim_end_matches('_');
    let has_sibling = |sibling: &str| row.json_text(&column.replacen(name, sibling, 1)).is_some();
    match ResultColumn::find(name) {
        None | Some(ResultColumn::Kept) => false,
        Some(ResultColumn::Main) => has_sibling("status") && has_sibling("tokens"),
        Some(ResultColumn::Named) => has_sibling("status"),
        Some(ResultColumn::Shaped(has_shape)) => {
            has_sibling("status") && has_sibling("tokens") && row.json_text(column).is_some_and(has_shape)
        }
        // the numbers of an earlier reward still belong to their responses
        Some(ResultColumn::OfRow) => {
            name != REWARD_NUMBERS && row.columns().any(|other| other.starts_with("named_outputs"))
        }
    }
}

/// Returns the largest number of conversations in a row.
fn max_conversations(scores: &Path) -> Result<usize> {
    let mut max = 0;
    for line in Rows::open(scores)? {
        max = max.max(line??.require::<Vec<Value>>("status")?.len());
    }
    Ok(max)
}

/// Gives each entry of a list a column of its own, so that a score is a number in a table. If there is more than one
/// conversation, the columns are numbered: `scores_1`, `scores_2`.
fn spread_lists(line: &Row, conversations: usize) -> Result<Row> {
    let mut fields = Vec::new();
    for column in line.columns() {
        let json = line.json_text(column).unwrap_or("null");
        match conversation::split_elements(json) {
            Ok(entries) if column != "id" => {
                for index in 0..conversations {
                    let name = if conversations > 1 { format!("{column}_{}", index + 1) } else { column.to_owned() };
                    fields.push((name, entries.get(index).copied().unwrap_or("null")));
                }
            }
            _ => fields.push((column.to_owned(), json)),
        }
    }
    Ok(Row::parse(line.place().clone(), conversation::join_columns(fields).into_bytes())?)
}
