//! Preference pairs as features, and the two products that the solvers need: all responses times a head, and the
//! transposed product.

use rayon::prelude::*;

/// Preference pairs with the backbone's features. Features are stored as f32; all sums are computed in f64.
#[derive(Debug, Clone, Default)]
pub struct PreferencePairs {
    width: usize,
    /// Shape: `[pairs, chosen and rejected, width]`.
    features: Vec<f32>,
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
/// Number of partial sums in a dot product.
const LANES: usize = 8;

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
            self.features.extend(chosen.iter().chain(rejected));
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

    fn features(&self, pair: usize) -> [&[f32]; 2] {
        let (chosen, rejected) = self.features[2 * pair * self.width..][..2 * self.width].split_at(self.width);
        [chosen, rejected]
    }

    /// Returns the rewards of the two responses, with a head for unscaled features.
    pub(crate) fn rewards(&self, pair: usize, weight: &[f64]) -> [f64; 2] {
        self.features(pair).map(|features| mixed_dot(features, weight))
    }
}

// === impl ScaledPairs ===

impl<'a> ScaledPairs<'a> {
    pub(crate) fn new(pairs: &'a PreferencePairs, indices: &'a [usize]) -> Self {
        let unscaled = Self { pairs, indices, scale: vec![1.0; pairs.width] };
        let count = 2.0 * indices.len().max(1) as f64;
        let mean: Vec<f64> = unscaled.sum(|_| [1.0, 1.0], |x| x).into_iter().map(|sum| sum / count).collect();
        let squares = unscaled.sum(|_| [1.0, 1.0], |x| x * x);

        let scale = squares.into_iter().zip(mean).map(|(square, mean)| {
            let square = square / count;
            let variance = square - mean * mean;
            // a variance within the rounding error is 0
            if variance > 1e-12 * square { variance.sqrt().recip() } else { 0.0 }
        });
        Self { scale: scale.collect(), ..unscaled }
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
        self.pairs.margins[self.indices[index]]
    }

    /// Scales features. The same product converts a head for scaled features to one for unscaled features.
    pub(crate) fn scaled(&self, mut features: Vec<f64>) -> Vec<f64> {
        features.iter_mut().zip(&self.scale).for_each(|(feature, scale)| *feature *= scale);
        features
    }

    /// Returns the rewards of the two responses of each pair.
    pub(crate) fn rewards(&self, head: &[f64]) -> Vec<[f64; 2]> {
        let weight = self.scaled(head.to_vec());
        self.indices.par_iter().map(|&pair| self.pairs.rewards(pair, &weight)).collect()
    }

    /// Returns the sum of all responses' features, weighted by the two numbers of each pair.
    pub(crate) fn weighted(&self, weights: &[[f64; 2]]) -> Vec<f64> {
        self.scaled(self.sum(|index| weights[index], |x| x))
    }

    /// Returns the difference of the features, chosen minus rejected, for a pair of the full set.
    pub(crate) fn difference(&self, pair: usize) -> Vec<f64> {
        let [chosen, rejected] = self.pairs.features(pair);
        let difference =
            chosen.iter().zip(rejected).map(|(&chosen, &rejected)| f64::from(chosen) - f64::from(rejected));
        self.scaled(difference.collect())
    }

    /// Returns the same for a pair of this subset.
    pub(crate) fn difference_at(&self, index: usize) -> Vec<f64> {
        self.difference(self.indices[index])
    }

    /// Returns the weighted sum of the transformed features of all responses. `weights` returns those of a pair.
    fn sum(&self, weights: impl Fn(usize) -> [f64; 2] + Sync, transform: impl Fn(f64) -> f64 + Sync) -> Vec<f64> {
        let block = |(block, pairs): (usize, &[usize])| {
            let mut sum = vec![0.0; self.pairs.width];
            for (index, &pair) in (block * PAIRS_PER_TASK..).zip(pairs) {
                for (features, weight) in self.pairs.features(pair).into_iter().zip(weights(index)) {
                    sum.iter_mut().zip(features).for_each(|(sum, &x)| *sum += weight * transform(f64::from(x)));
                }
            }
            sum
        };

        let blocks: Vec<Vec<f64>> = self.indices.par_chunks(PAIRS_PER_TASK).enumerate().map(block).collect();
        blocks.into_iter().fold(vec![0.0; self.pairs.width], |mut sum, block| {
            add_scaled(&mut sum, 1.0, &block);
            sum
        })
    }
}

/// Adds a multiple of another vector.
pub(crate) fn add_scaled(target: &mut [f64], factor: f64, other: &[f64]) {
    target.iter_mut().zip(other).for_each(|(target, other)| *target += factor * other);
}

pub(crate) fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

/// Returns the dot product of features and a head. Several partial sums avoid waiting for each addition.
fn mixed_dot(features: &[f32], weight: &[f64]) -> f64 {
    let (features, tail) = features.as_chunks::<LANES>();
    let (weight, tail_weight) = weight.as_chunks::<LANES>();

    let mut lanes = [0.0; LANES];
    for (x, w) in features.iter().zip(weight) {
        lanes.iter_mut().zip(x.iter().zip(w)).for_each(|(lane, (&x, w))| *lane += f64::from(x) * w);
    }

    let tail = tail.iter().zip(tail_weight).map(|(&x, w)| f64::from(x) * w);
    lanes.into_iter().chain(tail).sum()
}
