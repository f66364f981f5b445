//! A comparison of a benchmark, before it is scored.

use conversation::{ItemError, Unread, row_rubric};
use records::{BadRow, Comparison, Row, RowLocation};
use serde_json::Value;

use crate::ScoredComparison;

/// A comparison: a prompt with right and wrong responses.
#[derive(Debug, Clone, PartialEq)]
pub struct ComparisonItem {
    /// The number of the comparison in the data, from 1.
    pub number: u64,
    /// The position of its row; of the first one if there are several.
    pub place: RowLocation,
    /// The id in the data.
    pub id: Value,
    /// The subset of the benchmark.
    pub subset: String,
    /// True if the right response wins when both have the same score.
    pub wins_ties: bool,
    /// The prompt and the responses to be scored.
    pub comparison: Comparison,
    /// The JSON text of the row's rubric, or an error in its columns.
    pub rubric: Result<Option<String>, ItemError>,
    /// The parts that the row has, and the comparison lacks.
    pub unread: Unread,
    /// The row, of which a judge may read other columns.
    pub source: Option<Row>,
}

// === impl ComparisonItem ===

impl ComparisonItem {
    /// Creates a comparison from a row.
    pub(crate) fn new(row: &Row, id: Value, subset: impl Into<String>, comparison: Comparison) -> Self {
        let place = row.place().clone();
        let rubric = row_rubric(row);
        let unread = comparison.unread;
        Self {
            number: 0,
            place,
            id,
            subset: subset.into(),
            wins_ties: false,
            comparison,
            rubric,
            unread,
            source: Some(row.clone()),
        }
    }

    /// Adds the scores, one for each response.
    pub fn scored(&self, scores: Vec<f64>) -> ScoredComparison {
        let Self { number, id, subset, wins_ties, comparison, .. } = self;
        ScoredComparison {
            number: *number,
            id: id.clone(),
            subset: subset.clone(),
            wins_ties: *wins_ties,
            chosen: comparison.chosen,
            scores,
            ..ScoredComparison::default()
        }
    }

    /// Adds the responses of another row with the same prompt.
    pub(crate) fn extend(&mut self, other: Comparison) {
        self.comparison.extend(other);
    }

    /// Checks that there are right and wrong responses.
    pub(crate) fn validate(self) -> Result<Self, BadRow> {
        let problem = match (self.comparison.chosen, self.comparison.responses.len()) {
            (0, _) => "no response is right",
            (right, total) if right >= total => "no response is wrong",
            _ => return Ok(self),
        };
        Err(BadRow { place: self.place, problem: problem.to_owned() })
    }
}
