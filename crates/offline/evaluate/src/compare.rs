//! Compares two models on the same rows, and tests whether their difference is due to chance.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::interval::paired_interval;
use crate::strata::Strata;
use crate::{Benchmark, ScoredComparison};

/// The difference between two models.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Difference {
    /// The number of comparisons that both models have scored.
    pub rows: usize,
    /// The difference of their scores on these comparisons.
    pub score: Gap,
    /// The difference of their length-controlled scores, if lengths are known.
    pub length_controlled: Option<Gap>,
    /// The number of comparisons in which the first model does better.
    pub better: usize,
    /// The number of comparisons in which the second model does better.
    pub worse: usize,
    /// The p-value of McNemar's exact test: the probability that equal models differ at least as much as `better` and
    /// `worse`. Comparisons with one prompt win or lose together.
    pub p: f64,
}

/// A difference of two scores.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Gap {
    /// From -1 to 1.
    pub value: f64,
    /// The 95 % confidence interval.
    pub interval: [f64; 2],
}

/// Compares two models on the comparisons that both have scored. Those with one number must be the same comparison.
pub fn compare(benchmark: &Benchmark, first: &[ScoredComparison], second: &[ScoredComparison]) -> Difference {
    let second_by_number: BTreeMap<u64, &ScoredComparison> = second.iter().map(|row| (row.number, row)).collect();
    let pairs = Vec::from_iter(first.iter().filter_map(|row| Some((row, *second_by_number.get(&row.number)?))));

    // lengths are those of the first model: the other may have another tokenizer
    let first_by_length = Strata::by_length(benchmark, pairs.iter().map(|(row, _)| (*row, *row)));
    let second_by_length = Strata::by_length(benchmark, pairs.iter().copied());
    let first_strata = Strata::new(benchmark, pairs.iter().map(|(row, _)| *row));
    let second_strata = Strata::new(benchmark, pairs.iter().map(|(_, second_row)| *second_row));

    let orderings: Vec<_> =
        first_strata.units().zip(second_strata.units()).map(|(first, second)| first.total_cmp(&second)).collect();
    let better = orderings.iter().filter(|order| order.is_gt()).count();
    let worse = orderings.iter().filter(|order| order.is_lt()).count();
    let leads = first_strata.lead_over(&second_strata);
    let [heads, tails] = if leads.has_shared() { leads.as_tosses() } else { [better, worse] };

    Difference {
        rows: pairs.len(),
        score: Gap::between(&first_strata, &second_strata),
        length_controlled: first_by_length
            .zip(second_by_length)
            .map(|(first_strata, second_strata)| Gap::between(&first_strata, &second_strata)),
        better,
        worse,
        p: sign_test(heads, tails),
    }
}

/// Returns the probability that a fair coin falls at least as unevenly.
pub(crate) fn sign_test(heads: usize, tails: usize) -> f64 {
    let tosses = (heads + tails) as f64;
    let fewer = heads.min(tails);

    // the logarithm of the probability of `count`, computed from that of `count - 1`
    let mut log_probability = -tosses * std::f64::consts::LN_2;
    let mut sum = log_probability.exp();
    for count in 0..fewer {
        log_probability += ((tosses - count as f64) / (count as f64 + 1.0)).ln();
        sum += log_probability.exp();
    }
    (2.0 * sum).min(1.0)
}

// === impl Gap ===

impl Gap {
    /// Compares two strata of the same rows.
    fn between(first: &Strata, second: &Strata) -> Self {
        let score = |strata: &Strata| strata.values()[0][0];
        let value = score(first) - score(second);
        let leads = first.lead_over(second);
        Self { value, interval: paired_interval(value, leads.mean_square(), leads.samples()) }
    }
}

#[cfg(test)]
mod tests;
