//! Means that can be merged: one, or several by name.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The mean of some values.
#[derive(Debug, Clone, Copy, Default, Deserialize, Serialize)]
pub(super) struct Mean {
    sum: f64,
    pub(super) count: u64,
}

/// A mean for each name. Rows can bring any number of names, so only the most frequent ones stay.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub(crate) struct NamedMeans(Vec<(Box<str>, Mean)>);

pub(super) const MAX_NAMES: usize = 16;
/// Values with longer names have no mean.
const MAX_NAME_BYTES: usize = 100;

// === impl Mean ===

impl Mean {
    pub(super) fn new(values: impl Iterator<Item = f32>) -> Self {
        values.fold(Self::default(), |mean, value| Self { sum: mean.sum + f64::from(value), count: mean.count + 1 })
    }

    pub(super) fn add(&mut self, other: Self) {
        self.sum += other.sum;
        self.count += other.count;
    }

    pub(super) fn value(self) -> Option<f64> {
        if self.count == 0 { None } else { Some(self.sum / self.count as f64) }
    }
}

// === impl NamedMeans ===

impl NamedMeans {
    pub(crate) fn new<'a>(values: impl Iterator<Item = (&'a str, f32)>) -> Self {
        let mut by_name: BTreeMap<&str, Mean> = BTreeMap::new();
        for (name, value) in values.filter(|(name, _)| (1..=MAX_NAME_BYTES).contains(&name.len())) {
            by_name.entry(name).or_default().add(Mean { sum: value.into(), count: 1 });
        }

        let mut means = Self(by_name.into_iter().map(|(name, mean)| (name.into(), mean)).collect());
        means.keep_frequent();
        means
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (name, mean) in &other.0 {
            match self.0.iter_mut().find(|(known, _)| known == name) {
                Some((_, known)) => known.add(*mean),
                None => self.0.push((name.clone(), *mean)),
            }
        }
        self.keep_frequent();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn values(&self) -> BTreeMap<Box<str>, f64> {
        self.0.iter().filter_map(|(name, mean)| Some((name.clone(), mean.value()?))).collect()
    }

    fn keep_frequent(&mut self) {
        if self.0.len() > MAX_NAMES {
            self.0.sort_by_key(|(_, mean)| Reverse(mean.count));
            self.0.truncate(MAX_NAMES);
        }
    }
}
