//! The results of a model on a benchmark: the score, its sections and their subsets, with confidence intervals.

use serde::Serialize;

use crate::strata::Strata;
use crate::{Benchmark, Kind, ScoredComparison, TableLine};

/// The results of a model on a benchmark.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Table {
    /// The benchmark's title.
    pub benchmark: &'static str,
    /// The names of the columns.
    pub columns: &'static [&'static str],
    /// The lines: the score first, then sections and subsets.
    pub lines: Vec<TableLine>,
    /// The length-controlled score, followed by its two halves: rows whose right response is the shorter one, and rows
    /// whose right response is the longer one. Empty if lengths are not known or one half has no rows.
    pub by_length: Vec<TableLine>,
    /// The way in which the rows differ from the benchmark's, such as `8 of 2985 rows`; `None` if they do not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_rows: Option<String>,
}

// === impl Table ===

impl Table {
    /// Computes the results from scores.
    pub fn new(benchmark: &Benchmark, scored: &[ScoredComparison]) -> Self {
        let by_length = Strata::by_length(benchmark, scored.iter().map(|row| (row, row)));
        let lines = Strata::new(benchmark, scored.iter()).lines();
        Self {
            benchmark: benchmark.title,
            columns: benchmark.columns,
            other_rows: describe_other_rows(benchmark, &lines),
            lines,
            by_length: by_length.map(|strata| strata.lines()).unwrap_or_default(),
        }
    }

    /// Marks the results if they lack some of the `rows` comparisons that their data has.
    #[must_use]
    pub fn of_rows(mut self, rows: usize) -> Self {
        let scored = self.lines.first().map_or(0, |line| line.rows);
        if scored < rows {
            self.other_rows.get_or_insert_with(|| format!("{scored} of {rows} rows"));
        }
        self
    }

    /// Returns the lines that are usually quoted: the score and its sections, or its subsets if there are no sections.
    pub fn headlines(&self) -> impl Iterator<Item = &TableLine> {
        let has_sections = self.lines.iter().any(|line| line.kind == Kind::Section);
        let quoted = if has_sections { Kind::Section } else { Kind::Subset };

        // a single subset repeats the score
        let has_parts = self.lines.iter().filter(|line| line.kind == quoted).count() > 1;
        self.lines.iter().filter(move |line| line.kind == Kind::Overall || (has_parts && line.kind == quoted))
    }

    /// Returns the name of a model or a line, with a mark if the score is not that of the benchmark.
    pub fn marked_name(&self, name: &str) -> String {
        marked_name(name, self.other_rows.as_deref())
    }

    /// Returns the overall score.
    pub fn score(&self) -> f64 {
        self.lines.first().map_or(0.0, |line| line.values[0])
    }
}

pub(crate) fn marked_name(model: &str, other_rows: Option<&str>) -> String {
    other_rows.map_or_else(|| model.to_owned(), |rows| format!("{model} ({rows})"))
}

/// Compares the rows of a table with those of the benchmark, as far as their number and their subsets are known.
fn describe_other_rows(benchmark: &Benchmark, lines: &[TableLine]) -> Option<String> {
    let rows_of =
        |kind: Kind, name: &str| lines.iter().find(|line| line.kind == kind && line.name == name).map(|line| line.rows);

    let mut rows = lines.first()?.rows;
    let mut subsets = benchmark.subsets.to_vec();
    for section in benchmark.sections {
        if section.weight < 1.0 {
            // RewardBench's prior sets are optional, and not a part of its size
            rows -= rows_of(Kind::Section, section.name).unwrap_or_default();
        } else {
            subsets.extend(section.subsets.iter().map(|(name, _)| *name));
        }
    }
    subsets.retain(|name| rows_of(Kind::Subset, name).is_none());

    let nearest_size = benchmark.sizes.iter().min_by_key(|size| size.abs_diff(rows));
    match (nearest_size, subsets.first()) {
        (Some(&size), _) if rows < size => Some(format!("{rows} of {size} rows")),
        (Some(&size), _) if rows > size => Some(format!("{rows} rows instead of {size}")),
        (_, Some(missing)) => Some(format!("{rows} rows without {missing}")),
        (_, None) => None,
    }
}

#[cfg(test)]
mod tests;
