//! Cross-validation. Prompts are dealt into folds, and the pairs of each fold are judged by a head that was fitted to
//! the other folds. No head is judged by a pair or a prompt that it was fitted to, also if there are duplicates.

use std::collections::HashMap;

use serde::Serialize;

use crate::newton::SmoothProblem;
use crate::pairs::{PreferencePairs, ScaledPairs};
use crate::{Error, Loss, Objective, optimum};

/// The results of cross-validation.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Judgement {
    /// The number of pairs.
    pub pairs: usize,
    /// The number of different prompts, which count as independent samples.
    #[serde(skip)]
    pub prompts: usize,
    /// The number of folds.
    pub folds: usize,
    /// The pairs whose chosen response has the higher reward.
    pub accuracy: Proportion,
    /// The pairs whose chosen response is the shorter one.
    pub shorter_wins: Proportion,
    /// The pairs whose chosen response is the longer one.
    pub longer_wins: Proportion,
    /// The differences of the rewards, chosen minus rejected.
    pub differences: Histogram,
    /// The uncertainty of these differences; `None` for losses that are not likelihoods.
    pub uncertainty: Option<Uncertainty>,
}

/// A share of the pairs.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Proportion {
    /// From 0 to 1.
    pub share: f64,
    /// The standard error, if prompts are independent.
    pub error: f64,
}

/// A histogram with bins of width 1. The first and the last bin are open-ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Histogram {
    /// The lower edge of the second bin.
    pub from: i32,
    /// The number of values in each bin.
    pub counts: [usize; BINS],
}

/// The uncertainty of reward differences, by Laplace's approximation.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Uncertainty {
    /// The number of pairs that it was estimated from.
    pub pairs: usize,
    /// The mean standard deviation of a difference.
    pub deviation: f64,
    /// The share of these pairs whose difference is within two standard deviations of 0.
    pub open: f64,
}

/// Number of bins of a histogram.
const BINS: usize = 12;
const FIRST_BIN_EDGE: i32 = -5;
/// Number of pairs in each fold whose uncertainty is estimated. Each takes as long as a step of Newton's method.
const UNCERTAINTY_SAMPLES: usize = 40;

/// Cross-validates heads that are fitted with this objective.
///
/// # Errors
/// If there are fewer prompts than folds, fewer than two folds, or no optimum that can be found.
pub fn judge(pairs: &PreferencePairs, objective: &Objective, folds: usize) -> Result<Judgement, Error> {
    let fold_of = assign_folds(pairs.prompts().to_vec(), folds)?;

    let mut differences = Vec::with_capacity(pairs.len());
    let mut sampled = Vec::new();
    for fold in 0..folds {
        let is_held_out = |pair: &usize| fold_of.get(&pairs.prompts()[*pair]) == Some(&fold);
        let (held_out, training): (Vec<_>, Vec<_>) = (0..pairs.len()).partition(is_held_out);

        let training = ScaledPairs::new(pairs, &training);
        let (head, _) = optimum(&training, objective)?;
        let weight = training.scaled(head.clone());

        let difference = |&pair: &usize| {
            let [chosen, rejected] = pairs.rewards(pair, &weight);
            chosen - rejected
        };
        let fold_differences: Vec<f64> = held_out.iter().map(difference).collect();

        if matches!(objective.loss, Loss::BradleyTerry { .. } | Loss::CrossEntropy) {
            let samples: Vec<_> =
                held_out.iter().take(UNCERTAINTY_SAMPLES).map(|&pair| training.difference(pair)).collect();
            let variances = SmoothProblem { pairs: &training, objective }.variances(head, &samples);
            sampled.extend(fold_differences.iter().copied().zip(variances.into_iter().map(f64::sqrt)));
        }
        differences.extend(fold_differences);
    }

    let lengths = pairs.lengths();
    let count = pairs.len();
    let share = |part: usize| Proportion::new(part, count, fold_of.len());
    Ok(Judgement {
        pairs: count,
        prompts: fold_of.len(),
        folds,
        accuracy: share(differences.iter().filter(|&&difference| difference > 0.0).count()),
        shorter_wins: share(lengths.iter().filter(|[chosen, rejected]| chosen < rejected).count()),
        longer_wins: share(lengths.iter().filter(|[chosen, rejected]| chosen > rejected).count()),
        differences: Histogram::new(&differences),
        uncertainty: Uncertainty::new(&sampled),
    })
}

/// Returns the fold of each prompt.
pub(crate) fn assign_folds(mut prompts: Vec<u64>, folds: usize) -> Result<HashMap<u64, usize>, Error> {
    prompts.sort_unstable();
    prompts.dedup();
    if prompts.len() < folds.max(2) {
        return Err(Error::TooFew { found: prompts.len(), least: folds.max(2) });
    }
    if folds < 2 {
        return Err(Error::Objective("cross-validation needs at least two folds"));
    }

    fastrand::Rng::with_seed(0).shuffle(&mut prompts);
    Ok(prompts.iter().enumerate().map(|(index, prompt)| (*prompt, index % folds)).collect())
}

// === impl Proportion ===

impl Proportion {
    fn new(part: usize, total: usize, prompts: usize) -> Self {
        let share = part as f64 / total as f64;
        Self { share, error: (share * (1.0 - share) / prompts as f64).sqrt() }
    }
}

// === impl Histogram ===

impl Histogram {
    fn new(values: &[f64]) -> Self {
        let mut counts = [0; BINS];
        for number in values {
            let bin = (number.floor() - f64::from(FIRST_BIN_EDGE) + 1.0).clamp(0.0, (BINS - 1) as f64);
            counts[bin as usize] += 1;
        }
        Self { from: FIRST_BIN_EDGE, counts }
    }
}

// === impl Uncertainty ===

impl Uncertainty {
    /// Summarises differences with their standard deviations.
    fn new(differences: &[(f64, f64)]) -> Option<Self> {
        let pairs = differences.len();
        let deviation = differences.iter().map(|(_, deviation)| deviation).sum::<f64>() / pairs as f64;
        let open = differences.iter().filter(|(difference, deviation)| difference.abs() < 2.0 * deviation).count();
        (pairs > 0).then(|| Self { pairs, deviation, open: open as f64 / pairs as f64 })
    }
}
