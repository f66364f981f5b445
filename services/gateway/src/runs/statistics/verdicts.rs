//! The means of a judge's verdicts: the label mass, and the value of each named criterion.

use std::collections::BTreeMap;

use judge::Verdict;
use serde::{Deserialize, Serialize};

use super::means::{Mean, NamedMeans};

/// Sums over verdicts.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub(crate) struct VerdictSummary {
    label_mass: Mean,
    criteria: NamedMeans,
    /// The names in the rubrics of rows are a tenant's text, which is never stored.
    #[serde(skip)]
    criteria_of_rows: NamedMeans,
}

impl VerdictSummary {
    /// Summarizes the verdicts of a call.
    pub(crate) fn new<'a>(verdicts: impl Iterator<Item = &'a Verdict> + Clone, has_row_rubric: bool) -> Self {
        let label_mass = Mean::new(verdicts.clone().map(|verdict| verdict.label_mass));
        let means = NamedMeans::new(verdicts.map(|verdict| (verdict.name.as_str(), verdict.value)));
        if has_row_rubric {
            return Self { label_mass, criteria_of_rows: means, ..Self::default() };
        }
        Self { label_mass, criteria: means, ..Self::default() }
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.label_mass.add(other.label_mass);
        self.criteria.add(&other.criteria);
        self.criteria_of_rows.add(&other.criteria_of_rows);
    }

    pub(super) fn label_mass(&self) -> Option<f64> {
        self.label_mass.value()
    }

    /// Returns the mean value of each criterion.
    pub(super) fn criteria(&self) -> BTreeMap<Box<str>, f64> {
        let mut all = self.criteria.clone();
        all.add(&self.criteria_of_rows);
        all.values()
    }
}
