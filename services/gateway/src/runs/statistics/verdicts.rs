//! The means of a judge's verdicts: the label mass, and the value of each named criterion.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use judge::Verdict;

/// Sums over verdicts. Rows can bring any number of names, so only the most frequent ones stay.
#[derive(Debug, Clone, Default)]
pub(crate) struct VerdictSummary {
    label_mass: Mean,
    criteria: Vec<(Box<str>, Mean)>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Mean {
    sum: f64,
    count: u64,
}

pub(super) const MAX_CRITERIA: usize = 16;
/// Criteria with longer names have no curve.
const MAX_NAME_BYTES: usize = 100;

// === impl VerdictSummary ===

impl VerdictSummary {
    /// Summarizes the verdicts of a call.
    pub(crate) fn new<'a>(verdicts: impl Iterator<Item = &'a Verdict>) -> Self {
        let mut label_mass = Mean::default();
        let mut criteria: BTreeMap<&str, Mean> = BTreeMap::new();
        for verdict in verdicts {
            label_mass.add(Mean::single(verdict.label_mass));
            if (1..=MAX_NAME_BYTES).contains(&verdict.name.len()) {
                criteria.entry(&verdict.name).or_default().add(Mean::single(verdict.value));
            }
        }

        let criteria = criteria.into_iter().map(|(name, mean)| (name.into(), mean)).collect();
        let mut summary = Self { label_mass, criteria };
        summary.keep_frequent();
        summary
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.label_mass.add(other.label_mass);
        for (name, mean) in &other.criteria {
            match self.criteria.iter_mut().find(|(known, _)| known == name) {
                Some((_, known)) => known.add(*mean),
                None => self.criteria.push((name.clone(), *mean)),
            }
        }
        self.keep_frequent();
    }

    pub(super) fn label_mass(&self) -> Option<f64> {
        self.label_mass.value()
    }

    /// Returns the mean value of each criterion.
    pub(super) fn criteria(&self) -> BTreeMap<Box<str>, f64> {
        self.criteria.iter().filter_map(|(name, mean)| Some((name.clone(), mean.value()?))).collect()
    }

    fn keep_frequent(&mut self) {
        self.criteria.sort_by_key(|(_, mean)| Reverse(mean.count));
        self.criteria.truncate(MAX_CRITERIA);
    }
}

// === impl Mean ===

impl Mean {
    fn single(value: f32) -> Self {
        Self { sum: value.into(), count: 1 }
    }

    fn add(&mut self, other: Self) {
        self.sum += other.sum;
        self.count += other.count;
    }

    fn value(self) -> Option<f64> {
        if self.count == 0 { None } else { Some(self.sum / self.count as f64) }
    }
}
