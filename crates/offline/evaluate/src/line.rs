//! A line of a table of results: the overall score, a section or a subset.

use serde::Serialize;

/// A line of a table.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TableLine {
    /// The level of the line.
    pub kind: Kind,
    /// The name of the score, section or subset.
    pub name: String,
    /// The number of comparisons.
    pub rows: usize,
    /// The number of comparisons in which a right and a wrong response have the same score.
    pub ties: usize,
    /// The values from 0 to 1, one for each column.
    pub values: Vec<f64>,
    /// The 95 % confidence interval of the first value. `None` if no subset has more than one row.
    pub interval: Option<[f64; 2]>,
}

/// The level of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The whole benchmark.
    Overall,
    /// Several subsets.
    Section,
    /// A single subset.
    Subset,
}
