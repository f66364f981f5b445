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
        Ok(Some(ScoreLine { row: row? }))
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
