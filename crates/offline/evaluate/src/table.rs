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
}

// === impl Table ===

impl Table {
    /// Computes the results from scores.
    pub fn new(benchmark: &Benchmark, scored: &[ScoredComparison]) -> Self {
        let by_length = Strata::by_length(benchmark, scored.iter().map(|row| (row, row)));
        Self {
            benchmark: benchmark.title,
            columns: benchmark.columns,
            lines: Strata::new(benchmark, scored.iter()).lines(),
            by_length: by_length.map(|strata| strata.lines()).unwrap_or_default(),
        }
    }

    /// Returns the lines that are usually quoted: the score and its sections, or its subsets if there are no sections.
    pub fn headlines(&self) -> impl Iterator<Item = &TableLine> {
        let has_sections = self.lines.iter().any(|line| line.kind == Kind::Section);
        let quoted = if has_sections { Kind::Section } else { Kind::Subset };

        // a single subset repeats the score
        let has_parts = self.lines.iter().filter(|line| line.kind == quoted).count() > 1;
        self.lines.iter().filter(move |line| line.kind == Kind::Overall || (has_parts && line.kind == quoted))
    }

    /// Returns the sections of the benchmark without any row, although they count for the score.
    pub fn missing_sections(&self, benchmark: &Benchmark) -> Vec<&'static str> {
        let has_rows = |name: &str| self.lines.iter().any(|line| line.kind == Kind::Section && line.name == name);
        let required = benchmark.sections.iter().filter(|section| section.weight >= 1.0);
        required.map(|section| section.name).filter(|name| !has_rows(name)).collect()
    }

    /// Returns the overall score.
    pub fn score(&self) -> f64 {
        self.lines.first().map_or(0.0, |line| line.values[0])
    }
}

#[cfg(test)]
mod tests;
