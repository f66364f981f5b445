//! The columns whose numbers were parts of the reward. They follow their responses into the output.
//!
//! A manifest names them. Without one, they are those that have the name of a part, or its scores in every row.

use std::collections::{BTreeMap, BTreeSet};

use conversation::findable_columns;
use job::{FinishedFile, RowResults};
use records::Row;
use reward::{RewardIdentity, read_numbers};

/// The number columns of one file.
pub(super) enum NumberColumns {
    Recorded(BTreeSet<String>),
    /// The evidence for each part.
    Observed(BTreeMap<String, Evidence>),
}

/// The knowledge about the column of a part.
#[derive(Default)]
pub(super) struct Evidence {
    /// The columns that have had its scores in all rows so far; None before the first.
    matching: Option<BTreeSet<String>>,
    first_score: Option<f64>,
    /// True if a row has several scores, or two rows have different ones.
    needs_order: bool,
    /// True if a column with numbers has its name.
    has_namesake: bool,
}

// === impl NumberColumns ===

impl NumberColumns {
    pub(super) fn new(file: &FinishedFile) -> Self {
        let Some(manifest) = &file.manifest else { return Self::Observed(BTreeMap::new()) };
        let names = manifest.header.reward.iter().flat_map(RewardIdentity::number_columns);
        Self::Recorded(names.map(str::to_owned).collect())
    }

    /// Compares the columns of a row with the scores of its parts.
    pub(super) fn observe(&mut self, row: &Row, responses: usize) {
        let Self::Observed(evidence) = self else { return };
        let results = RowResults::new(row);
        let parts = results.parts();
        if parts.is_empty() {
            return;
        }

        let mut columns = BTreeMap::new();
        for (name, value) in findable_columns(row.text().as_bytes()) {
            // a column hides those with the same name in a holder
            columns.entry(name).or_insert_with(|| read_numbers(Some(&value), responses));
        }
        let result_columns = results.columns();
        columns.retain(|name, numbers| numbers.iter().any(Option::is_some) && !result_columns.contains(&name.as_str()));

        for part in parts {
            let scores = results.numbers(&format!("part_scores.{part}")).unwrap_or_default();
            evidence.entry(part.clone()).or_default().add(&part, &scores, &columns);
        }
    }

    /// Returns their names, after all rows have been observed.
    pub(super) fn names(&self) -> BTreeSet<&String> {
        match self {
            Self::Recorded(names) => names.iter().collect(),
            Self::Observed(parts) => parts.iter().flat_map(|(part, evidence)| evidence.columns(part)).collect(),
        }
    }
}

// === impl Evidence ===

impl Evidence {
    fn add(&mut self, part: &str, scores: &[Option<f64>], columns: &BTreeMap<String, Vec<Option<f32>>>) {
        for &score in scores.iter().flatten() {
            self.needs_order |= scores.len() > 1 || *self.first_score.get_or_insert(score) != score;
        }
        self.has_namesake |= columns.contains_key(part);

        let matching = self.matching.get_or_insert_with(|| columns.keys().cloned().collect());
        matching.retain(|name| columns.get(name).is_some_and(|numbers| has_scores(numbers, scores)));
    }

    fn columns<'a>(&'a self, part: &'a String) -> Vec<&'a String> {
        let mut columns = Vec::new();
        if self.has_namesake {
            columns.push(part);
        }
        if self.needs_order {
            columns.extend(self.matching.iter().flatten());
        }
        columns
    }
}

/// Compares numbers with the scores that exist. A program that has saved the file may have rounded both.
fn has_scores(numbers: &[Option<f32>], scores: &[Option<f64>]) -> bool {
    const TOLERANCE: f64 = 1e-6;
    numbers.iter().zip(scores).all(|pair| match pair {
        (Some(number), Some(score)) => (f64::from(*number) - score).abs() <= TOLERANCE * score.abs().max(1.0),
        (_, score) => score.is_none(),
    })
}
