//! A histogram that fits the range of its scores, be they logits or probabilities. Its bins start narrow, and double
//! in width whenever the range outgrows them.

use std::collections::BTreeMap;
use std::mem;

use serde::{Deserialize, Serialize};

/// Counts of scores in bins whose width is a power of two.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(super) struct FittedHistogram {
    width: f64,
    /// The bin with index `i` starts at `i * width`.
    counts: BTreeMap<i64, u64>,
}

/// The bins from the lowest score to the highest.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct HistogramBins {
    pub(super) from: f64,
    pub(super) width: f64,
    pub(super) counts: Vec<u64>,
}

const MAX_BINS: i64 = 48;
const MIN_WIDTH: f64 = 1.0 / 65_536.0;
/// Larger scores count as this one, so that indices cannot overflow.
const MAX_MAGNITUDE: f64 = 1e12;

impl Default for FittedHistogram {
    fn default() -> Self {
        Self { width: MIN_WIDTH, counts: BTreeMap::new() }
    }
}

impl FittedHistogram {
    pub(super) fn add(&mut self, score: f64, count: u64) {
        let index = (score.clamp(-MAX_MAGNITUDE, MAX_MAGNITUDE) / self.width).floor() as i64;
        *self.counts.entry(index).or_default() += count;

        while self.bounds().is_some_and(|(first, last)| last - first >= MAX_BINS) {
            self.width *= 2.0;
            for (index, count) in mem::take(&mut self.counts) {
                *self.counts.entry(index.div_euclid(2)).or_default() += count;
            }
        }
    }

    /// Returns the histogram of both sets of scores together.
    pub(super) fn merge(&self, other: &Self) -> Self {
        if self.width < other.width {
            return other.merge(self);
        }

        let mut merged = self.clone();
        for (index, count) in &other.counts {
            merged.add(*index as f64 * other.width, *count);
        }
        merged
    }

    pub(super) fn to_bins(&self) -> HistogramBins {
        let Some((first, last)) = self.bounds() else { return HistogramBins::default() };
        let counts = (first..=last).map(|index| self.counts.get(&index).copied().unwrap_or_default());
        HistogramBins { from: first as f64 * self.width, width: self.width, counts: counts.collect() }
    }

    /// Returns the indices of the first bin and of the last.
    fn bounds(&self) -> Option<(i64, i64)> {
        Some((*self.counts.first_key_value()?.0, *self.counts.last_key_value()?.0))
    }
}
