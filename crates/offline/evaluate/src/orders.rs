//! The results of a judge that sees each pair in both orders.
//!
//! Its score combines both orders before it decides. Published numbers do not: RewardBench shows a pair in one random
//! order, and JudgeBench counts a pair only if it is right in both.

use serde::Serialize;

use crate::{Benchmark, ScoredComparison, Table};

/// The effect of the order of responses on a benchmark's score. All values are from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct OrderResults {
    /// The expected score if each pair is shown in one random order.
    pub one_order: f64,
    /// The score if a pair must be right in both orders.
    pub both_orders: f64,
    /// The share of pairs whose winner depends on the order.
    pub depends_on_order: f64,
    /// The mean difference between the probabilities of winning in the two orders.
    pub disagreement: f64,
}

// === impl OrderResults ===

impl OrderResults {
    /// Computes the results of the comparisons that are pairs, judged in both orders. Returns `None` if there are none.
    pub fn new(benchmark: &Benchmark, scored: &[ScoredComparison]) -> Option<Self> {
        let scored: Vec<_> = scored.iter().filter(|pair| pair.disagreement.is_some()).cloned().collect();
        if scored.is_empty() {
            return None;
        }
        let disagreement: f64 = scored.iter().filter_map(|pair| pair.disagreement).sum();

        // a pair whose winner depends on the order is right in one of them
        let score_with = |scores: [f64; 2]| {
            let mut pairs = scored.clone();
            for pair in pairs.iter_mut().filter(|pair| pair.depends_on_order) {
                pair.scores = scores.into();
            }
            Table::new(benchmark, &pairs).score()
        };
        let both_orders = score_with([0.0, 1.0]);
        let any_order = score_with([1.0, 0.0]);

        let pairs = scored.len() as f64;
        Some(Self {
            one_order: f64::midpoint(both_orders, any_order),
            both_orders,
            depends_on_order: scored.iter().filter(|pair| pair.depends_on_order).count() as f64 / pairs,
            disagreement: disagreement / pairs,
        })
    }
}

// === impl ScoredComparison ===

impl ScoredComparison {
    /// Records the verdict on a pair: the mean of its logits in the two orders, and the difference of their sigmoids.
    pub fn set_orders(&mut self, logit: f64, disagreement: f64) {
        // The disagreement grows as the two logits move away from their mean. One changes its sign when the other is
        // twice the mean.
        let limit = 1.0 / (1.0 + (-2.0 * logit.abs()).exp()) - 0.5;
        self.depends_on_order = disagreement >= limit;
        self.disagreement = Some(disagreement);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::find_benchmark;

    /// Returns a pair from the logits for its right response in the two orders.
    fn pair(logits: [f64; 2]) -> ScoredComparison {
        let [first, second] = logits.map(|logit| 1.0 / (1.0 + (-logit).exp()));
        let logit = f64::midpoint(logits[0], logits[1]);

        let mut pair = ScoredComparison { chosen: 1, scores: vec![logit, -logit], ..ScoredComparison::default() };
        pair.set_orders(logit, (first - second).abs());
        pair
    }

    #[test]
    fn the_winner_depends_on_the_order_if_the_logits_have_different_signs() {
        let logits = [-30.0, -2.0, -0.01, 0.01, 0.5, 30.0];
        for first in logits {
            for second in logits {
                assert_eq!(pair([first, second]).depends_on_order, first * second < 0.0, "{first} {second}");
            }
        }
    }

    #[test]
    fn a_pair_that_depends_on_the_order_counts_half_in_one_order() {
        let benchmark = find_benchmark("pairs").unwrap();
        let pairs = [[1.0, 1.0], [3.0, -1.0], [-1.0, 2.0], [-1.0, -1.0]].map(pair);
        assert_eq!(Table::new(benchmark, &pairs).score(), 0.75);

        let results = OrderResults::new(benchmark, &pairs).unwrap();
        assert_eq!([results.one_order, results.both_orders, results.depends_on_order], [0.5, 0.25, 0.5]);
        assert!((results.disagreement - 0.3239).abs() < 1e-4, "{results:?}");
        assert_eq!(OrderResults::new(benchmark, &[ScoredComparison::default()]), None);

        let with_group = [&pairs[..], &[ScoredComparison::default()]].concat();
        assert_eq!(OrderResults::new(benchmark, &with_group), Some(results));
    }
}
