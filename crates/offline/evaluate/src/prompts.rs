//! The prompt as the unit of intervals and tests. Pairs that share a prompt are not independent: a reward that misreads
//! the prompt, or one of its responses, gets many of them wrong.

use std::collections::BTreeMap;

/// The prompt of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Prompt {
    /// The prompt of several rows, with the number of the first one.
    Shared(u64),
    /// The prompt of the row at this position alone.
    Own(usize),
}

/// The terms of a weighted mean over rows, by prompt.
#[derive(Debug, Default)]
pub(crate) struct PromptSums(BTreeMap<Prompt, Term>);

#[derive(Debug, Default, Clone, Copy)]
struct Term {
    weight: f64,
    /// The sum of the rows' values, each times its weight.
    sum: f64,
}

impl PromptSums {
    /// Sums the values of rows that have the same weight.
    pub(crate) fn new(rows: impl Iterator<Item = (Prompt, f64)>) -> Self {
        let mut sums = Self::default();
        rows.for_each(|(prompt, value)| sums.add(prompt, Term { weight: 1.0, sum: value }, 1.0));
        sums
    }

    /// Returns the terms of a weighted mean of means.
    pub(crate) fn combine(parts: &[(&Self, f64)]) -> Self {
        let mut sums = Self::default();
        for (part, weight) in parts.iter().filter(|(_, weight)| *weight > 0.0) {
            let factor = weight / part.weight();
            part.0.iter().for_each(|(prompt, term)| sums.add(*prompt, *term, factor));
        }
        sums
    }

    fn add(&mut self, prompt: Prompt, term: Term, factor: f64) {
        let total = self.0.entry(prompt).or_default();
        total.weight += factor * term.weight;
        total.sum += factor * term.sum;
    }

    fn weight(&self) -> f64 {
        self.0.values().map(|term| term.weight).sum()
    }

    /// Returns the number of prompts of equal weight that would be as precise (Kish).
    pub(crate) fn samples(&self) -> f64 {
        let squares: f64 = self.0.values().map(|term| term.weight * term.weight).sum();
        if squares > 0.0 { self.weight().powi(2) / squares } else { 0.0 }
    }

    /// Returns the weighted mean square of the prompts' means.
    pub(crate) fn mean_square(&self) -> f64 {
        let squares: f64 = self.0.values().map(|term| term.sum * term.sum / term.weight).sum();
        squares / self.weight().max(f64::MIN_POSITIVE)
    }

    /// Returns the numbers of prompts with a positive and with a negative mean.
    pub(crate) fn signs(&self) -> [usize; 2] {
        [1.0, -1.0].map(|sign| self.0.values().filter(|term| sign * term.sum > 0.0).count())
    }
}
