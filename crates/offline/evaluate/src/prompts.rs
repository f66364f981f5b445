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

    /// Returns true if some rows share a prompt.
    pub(crate) fn has_shared(&self) -> bool {
        matches!(self.0.first_key_value(), Some((Prompt::Shared(_), _)))
    }

    /// Returns the mean square of the prompts' means. Shared prompts count as they do in the variance of the mean.
    pub(crate) fn mean_square(&self) -> f64 {
        let weight = |term: &Term| if self.has_shared() { term.weight.powi(2) } else { term.weight };
        let squares: f64 = self.0.values().map(|term| weight(term) * (term.sum / term.weight).powi(2)).sum();
        squares / self.0.values().map(weight).sum::<f64>().max(f64::MIN_POSITIVE)
    }

    /// Returns the numbers of heads and tails of a coin whose lead is as many standard deviations as that of the sums.
    /// If all sums that are not 0 have one size, these are the numbers of positive and of negative ones.
    pub(crate) fn as_tosses(&self) -> [usize; 2] {
        let sums = || self.0.values().map(|term| term.sum);
        let toss = sums().map(|sum| sum * sum).sum::<f64>() / sums().map(f64::abs).sum::<f64>();
        [1.0, -1.0].map(|sign| (sums().map(|sum| (sign * sum).max(0.0)).sum::<f64>() / toss).round() as usize)
    }
}
