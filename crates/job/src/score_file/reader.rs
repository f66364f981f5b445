//! Reads a score file, for commands that use its results after the job has ended, or in a later run.

use std::path::Path;

use proto::v1::Status;
use records::{BadRow, Row, Rows};
use serde::de::DeserializeOwned;

use crate::error::Result;
use crate::row::TEMPORARY_STATUSES;

/// An iterator over the lines of a score file.
pub struct ScoreLines {
    rows: Rows,
}

/// The results of one row. Each field is parsed on demand, so a file of another tool needs only those that are used.
#[derive(Debug)]
pub struct ScoreLine {
    row: Row,
    is_in_table: bool,
}

// === impl ScoreLines ===

impl ScoreLines {
    /// Opens a score file in any format of rows.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn open(path: &Path) -> Result<Self> {
        Ok(Self { rows: Rows::open(path)? })
    }

    fn read_line(&mut self) -> Result<Option<ScoreLine>> {
        let Some(row) = self.rows.next().transpose()? else { return Ok(None) };
        Ok(Some(ScoreLine::new(row?, self.rows.is_table())))
    }
}

impl Iterator for ScoreLines {
    type Item = Result<ScoreLine>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_line().transpose()
    }
}

// === impl ScoreLine ===

impl ScoreLine {
    /// Takes a row of a score file.
    pub fn new(row: Row, is_in_table: bool) -> Self {
        Self { row, is_in_table }
    }

    /// Returns the line as it is stored.
    pub fn row(&self) -> &Row {
        &self.row
    }

    /// Returns the id of the row that was scored.
    ///
    /// # Errors
    /// If the line has no id of this type.
    pub fn id<T: DeserializeOwned>(&self) -> Result<T, BadRow> {
        self.row.require("id")
    }

    /// Returns the score of each conversation; `None` for one without a score.
    ///
    /// # Errors
    /// If the line has no results, or a score is not a finite number.
    pub fn scores(&self) -> Result<Vec<Option<f64>>, BadRow> {
        // a table has a column for each conversation, and only its status is never empty
        let mut numbered = Vec::new();
        while self.is_in_table && self.row.json_text(&format!("status_{}", numbered.len() + 1)).is_some() {
            numbered.push(self.number(&format!("scores_{}", numbered.len() + 1))?);
        }

        match self.row.json_text("scores") {
            _ if !numbered.is_empty() => Ok(numbered),
            Some(json) if !json.starts_with('[') => Ok(vec![self.number("scores")?]),
            None if self.is_in_table && self.row.json_text("status").is_some() => Ok(vec![None]),
            _ => self.row.require("scores"),
        }
    }

    /// Returns true if one of its conversations was truncated.
    pub fn has_truncation(&self) -> bool {
        let columns = self.row.columns().filter(|column| column.starts_with("status"));
        columns.filter_map(|column| self.row.json_text(column)).any(|json| json.contains(&Status::Truncated.word()))
    }

    /// Reads a number, which a table has as text.
    fn number(&self, column: &str) -> Result<Option<f64>, BadRow> {
        let Some(json) = self.row.json_text(column) else { return Ok(None) };
        match json.trim_matches('"').parse::<f64>() {
            Ok(number) if number.is_finite() => Ok(Some(number)),
            _ => Err(self.row.error(format!("{column} is not a finite number"))),
        }
    }

    /// Returns the scores of a row with two conversations; `None` for one without a score.
    ///
    /// # Errors
    /// If the line does not have two scores.
    pub fn pair_scores(&self) -> Result<[Option<f64>; 2], BadRow> {
        self.row.require("scores")
    }

    /// Returns the features of each conversation.
    ///
    /// # Errors
    /// If a conversation has none.
    pub fn features(&self) -> Result<Vec<Vec<f32>>, BadRow> {
        self.row.require("features")
    }

    /// Returns the scores of the steps of the first conversation that has any.
    ///
    /// # Errors
    /// If the line is damaged.
    pub fn first_steps(&self) -> Result<Option<Vec<f64>>, BadRow> {
        self.first_entry("steps")
    }

    /// Returns the error of the first conversation without a score. It starts with the place of the row.
    ///
    /// # Errors
    /// If the line is damaged.
    pub fn first_error(&self) -> Result<Option<String>, BadRow> {
        self.first_entry("errors")
    }

    /// Returns true if a conversation has no score for a reason that may be gone in the next run.
    ///
    /// # Errors
    /// If the line is damaged.
    pub fn has_temporary_failure(&self) -> Result<bool, BadRow> {
        let statuses: Vec<String> = self.row.get("status")?.unwrap_or_default();
        let temporary_statuses = TEMPORARY_STATUSES.map(Status::word);
        Ok(statuses.iter().any(|status| temporary_statuses.contains(status)))
    }

    /// Returns the first entry of an optional list that is not null.
    fn first_entry<T: DeserializeOwned>(&self, column: &str) -> Result<Option<T>, BadRow> {
        let entries: Vec<Option<T>> = self.row.get(column)?.unwrap_or_default();
        Ok(entries.into_iter().flatten().next())
    }
}
