//! Preference pairs as features, and the pass over them that the solvers need.

use std::array;

use ops::{add_rows, dot_rows};
use rayon::prelude::*;

/// Preference pairs with the backbone's features. Features are stored as f32; all sums are computed in f64.
#[derive(Debug, Clone, Default)]
pub struct PreferencePairs {
    width: usize,
    /// Chosen minus rejected, `[pairs, width]`. Most objectives read only these, which halves their time.
    differences: Vec<f32>,
    /// Chosen plus rejected, `[pairs, width]`.
    sums: Vec<f32>,
    lengths: Vec<[usize; 2]>,
    margins: Vec<f64>,
    prompts: Vec<u64>,
}

/// One pair, the chosen response first.
#[derive(Debug, Clone, Copy)]
pub struct PreferencePair<'a> {
    /// The backbone's features of each response.
    pub features: [&'a [f32]; 2],
    /// The length of each response, in any unit.
    pub lengths: [usize; 2],
    /// The desired difference of the rewards.
    pub margin: f64,
    /// An identifier of the prompt. All pairs of a prompt are in the same fold.
    pub prompt: u64,
}

/// A subset of the pairs, with features that are divided by their standard deviations in this subset.
pub(crate) struct ScaledPairs<'a> {
    pairs: &'a PreferencePairs,
    indices: &'a [usize],
    /// The factor of each feature; 0 for a constant one.
    scale: Vec<f64>,
}

/// Number of pairs that are summed in one task. It is fixed, so that the order of additions does not depend on the
/// number of threads.
const PAIRS_PER_TASK: usize = 256;
/// Number of pairs that a pass reads at a time. They stay in the cache between their two products.
const BLOCK: usize = 4;

// === impl PreferencePairs ===

impl PreferencePairs {
    /// Adds a pair. Returns false if it has another number of features than the pairs before.
    #[must_use]
    pub fn push(&mut self, pair: PreferencePair<'_>) -> bool {
        let [chosen, rejected] = pair.features;
        if self.is_empty() {
            self.width = chosen.len();
        }

        let fits = self.width > 0 && [chosen.len(), rejected.len()] == [self.width; 2];
        if fits {
            self.differences.extend(chosen.iter().zip(rejected).map(|(chosen, rejected)| chosen - rejected));
            self.sums.extend(chosen.iter().zip(rejected).map(|(chosen, rejected)| chosen + rejected));
            self.lengths.push(pair.lengths);
            self.margins.push(pair.margin);
            self.prompts.push(pair.prompt);
        }
        fits
    }

    /// Returns the number of pairs.
    pub fn len(&self) -> usize {
        self.margins.len()
    }

    /// Returns true if there are no pairs.
    pub fn is_empty(&self) -> bool {
        self.margins.is_empty()
    }

    pub(crate) fn prompts(&self) -> &[u64] {
        &self.prompts
    }

    pub(crate) fn lengths(&self) -> &[[usize; 2]] {
        &self.lengths
    }

    pub(crate) fn margin(&self, pair: usize) -> f64 {
        self.margins[pair]
    }

    fn difference(&self, pair: usize) -> &[f32] {
        &self.differences[pair * self.width..][..self.width]
    }

    fn sum(&self, pair: usize) -> &[f32] {
        &self.sums[pair * self.width..][..self.width]
    }

    /// Returns the rewards of the two responses, with a head for unscaled features.
    pub(crate) fn rewards(&self, pair: usize, weight: &[f64]) -> [f64; 2] {
        let [sum, difference] = dot_rows([self.sum(pair), self.difference(pair)], weight);
        split(sum, difference)
    }
}

// === impl ScaledPairs ===

impl<'a> ScaledPairs<'a> {
    pub(crate) fn new(pairs: &'a PreferencePairs, indices: &'a [usize]) -> Self {
        let width = pairs.width;
        let moments = indices.par_chunks(PAIRS_PER_TASK).map(|task| {
            let mut moments = vec![0.0; 2 * width];
            let (sums, squares) = moments.split_at_mut(width);
            for &pair in task {
                add_rows(sums, [pairs.sum(pair)], [1.0]);
                for ((square, sum), difference) in squares.iter_mut().zip(pairs.sum(pair)).zip(pairs.difference(pair)) {
                    *square += 0.5 * (f64::from(*sum).powi(2) + f64::from(*difference).powi(2));
                }
            }
            moments
        });
        let moments = total(&moments.collect::<Vec<_>>(), 2 * width);

        let count = 2.0 * indices.len().max(1) as f64;
        let scale = moments[..width].iter().zip(&moments[width..]).map(|(sum, square)| {
            let square = square / count;
            let variance = square - (sum / count).powi(2);
            // a variance within the rounding error is 0
            if variance > 1e-12 * square { variance.sqrt().recip() } else { 0.0 }
        });
        Self { pairs, indices, scale: scale.collect() }
    }

    pub(crate) fn with_scale(pairs: &'a PreferencePairs, indices: &'a [usize], scale: Vec<f64>) -> Self {
        Self { pairs, indices, scale }
    }

    pub(crate) fn len(&self) -> usize {
        self.indices.len()
    }

    pub(crate) fn width(&self) -> usize {
        self.pairs.width
    }

    pub(crate) fn margin(&self, index: usize) -> f64 {
        self.pairs.margin(self.indices[index])
    }

    /// Scales features. The same product converts a head for scaled features to one for unscaled features.
    pub(crate) fn scaled(&self, mut features: Vec<f64>) -> Vec<f64> {
        features.iter_mut().zip(&self.scale).for_each(|(feature, scale)| *feature *= scale);
        features
    }

    /// Computes the rewards of each pair, and asks `weigh` for a weight of each of its responses. Returns the weighted
    /// sum of all features, and the other results of `weigh`.
    ///
    /// Without `reads_sums`, the rewards are centred on 0, and the two weights must be opposite.
    pub(crate) fn pass<T: Send>(
        &self,
        head: &[f64],
        reads_sums: bool,
        weigh: impl Fn(usize, [f64; 2]) -> ([f64; 2], T) + Sync,
    ) -> (Vec<f64>, Vec<T>) {
        let head = self.scaled(head.to_vec());
        let task = |(task, pairs): (usize, &[usize])| {
            let mut weighted = vec![0.0; self.width()];
            let mut results = Vec::with_capacity(pairs.len());
            for block in pairs.chunks(BLOCK) {
                // the last pair fills a short block, with the weight 0
                let pairs: [usize; BLOCK] = array::from_fn(|place| block[place.min(block.len() - 1)]);
                let differences = pairs.map(|pair| self.pairs.difference(pair));
                let sums = pairs.map(|pair| self.pairs.sum(pair));
                let reward_differences = dot_rows(differences, &head);
                let reward_sums = if reads_sums { dot_rows(sums, &head) } else { [0.0; BLOCK] };

                let mut factors = [[0.0; 2]; BLOCK];
                for place in 0..block.len() {
                    let rewards = split(reward_sums[place], reward_differences[place]);
                    let ([chosen, rejected], result) = weigh(task * PAIRS_PER_TASK + results.len(), rewards);
                    factors[place] = split(chosen, rejected);
                    results.push(result);
                }
                add_rows(&mut weighted, differences, factors.map(|[_, of_difference]| of_difference));
                if reads_sums {
                    add_rows(&mut weighted, sums, factors.map(|[of_sum, _]| of_sum));
                }
            }
            (weighted, results)
        };

        let (weighted, results): (Vec<_>, Vec<_>) =
            self.indices.par_chunks(PAIRS_PER_TASK).enumerate().map(task).unzip();
        (self.scaled(total(&weighted, self.width())), results.into_iter().flatten().collect())
    }

    /// Returns the difference of the features, chosen minus rejected, for a pair of this subset.
    pub(crate) fn difference_at(&self, index: usize) -> Vec<f64> {
        self.scaled(self.pairs.difference(self.indices[index]).iter().copied().map(f64::from).collect())
    }
}

/// Returns the two numbers that have this sum and this difference.
fn split(sum: f64, difference: f64) -> [f64; 2] {
    [0.5 * (sum + difference), 0.5 * (sum - difference)]
}

/// Adds up vectors of this length, in their order.
fn total(vectors: &[Vec<f64>], length: usize) -> Vec<f64> {
    let mut total = vec![0.0; length];
    vectors.iter().for_each(|vector| add_scaled(&mut total, 1.0, vector));
    total
}

/// Adds a multiple of another vector.
pub(crate) fn add_scaled(target: &mut [f64], factor: f64, other: &[f64]) {
    target.iter_mut().zip(other).for_each(|(target, other)| *target += factor * other);
}

pub(crate) fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}
