//! Cross-validation. Prompts are dealt into folds, and the pairs of each fold are judged by a head that was fitted to
//! the other folds. No head is judged by a pair or a prompt that it was fitted to, also if there are duplicates.

use std::collections::HashMap;

use serde::Serialize;

use crate::pairs::{PreferencePairs, ScaledPairs};
use crate::{Error, Loss, Objective, optimum};

/// Pairs that are dealt into folds.
pub struct CrossValidation<'a> {
    pairs: &'a PreferencePairs,
    folds: usize,
    /// The fold of each prompt.
    fold_of: HashMap<u64, usize>,
    on_fit: &'a dyn Fn(&Objective),
}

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
    /// The mean loss, without the penalties.
    pub loss: f64,
    /// The mean loss of a head that gives all responses the reward 0.
    pub coin_loss: f64,
    /// The pairs whose chosen response is the shorter one.
    pub shorter_wins: Proportion,
    /// The pairs whose chosen response is the longer one.
    pub longer_wins: Proportion,
    /// The differences of the rewards, chosen minus rejected.
    pub differences: Histogram,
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

/// Number of bins of a histogram.
const BINS: usize = 12;
const FIRST_BIN_EDGE: i32 = -5;
/// The penalties that are tried, the strongest first.
const PENALTIES: [f64; 11] = [100.0, 30.0, 10.0, 3.0, 1.0, 0.3, 0.1, 0.03, 0.01, 0.003, 0.001];

// === impl CrossValidation ===

impl<'a> CrossValidation<'a> {
    /// Deals the pairs into folds. `on_fit` is called after each head.
    ///
    /// # Errors
    /// If there are fewer prompts than folds, or fewer than two folds.
    pub fn new(pairs: &'a PreferencePairs, folds: usize, on_fit: &'a dyn Fn(&Objective)) -> Result<Self, Error> {
        Ok(Self { pairs, folds, fold_of: assign_folds(pairs.prompts().to_vec(), folds)?, on_fit })
    }

    /// Returns the objective with the L2 penalty that has the lowest held-out loss. Weaker penalties take longer, so the
    /// search ends when the loss rises, or when the solver no longer reaches the optimum.
    ///
    /// # Errors
    /// If the objective is invalid.
    pub fn choose_l2(&self, objective: &Objective) -> Result<Objective, Error> {
        let mut best = (Objective { l2: PENALTIES[0], ..*objective }, f64::INFINITY);
        for l2 in PENALTIES {
            let objective = Objective { l2, ..*objective };
            let loss = match self.held_out_rewards(&objective) {
                Ok((rewards, true)) => self.mean_loss(objective.loss, &rewards),
                Ok((_, false)) | Err(Error::NotConverged { .. }) => break,
                Err(error) => return Err(error),
            };
            if loss >= best.1 {
                break;
            }
            best = (objective, loss);
        }
        Ok(best.0)
    }

    /// Judges heads that are fitted with this objective.
    ///
    /// # Errors
    /// If there is no optimum that can be found.
    pub fn judge(&self, objective: &Objective) -> Result<Judgement, Error> {
        let (rewards, _) = self.held_out_rewards(objective)?;
        let differences = Vec::from_iter(rewards.iter().map(|[chosen, rejected]| chosen - rejected));

        let lengths = self.pairs.lengths();
        let count = self.pairs.len();
        let share = |part: usize| Proportion::new(part, count, self.fold_of.len());
        Ok(Judgement {
            pairs: count,
            prompts: self.fold_of.len(),
            folds: self.folds,
            accuracy: share(differences.iter().filter(|&&difference| difference > 0.0).count()),
            loss: self.mean_loss(objective.loss, &rewards),
            coin_loss: self.mean_loss(objective.loss, &vec![[0.0; 2]; count]),
            shorter_wins: share(lengths.iter().filter(|[chosen, rejected]| chosen < rejected).count()),
            longer_wins: share(lengths.iter().filter(|[chosen, rejected]| chosen > rejected).count()),
            differences: Histogram::new(&differences),
        })
    }

    /// Returns the rewards of each pair under the head that has not seen its fold, and true if all heads are optimal.
    fn held_out_rewards(&self, objective: &Objective) -> Result<(Vec<[f64; 2]>, bool), Error> {
        let mut rewards = vec![[0.0; 2]; self.pairs.len()];
        let mut are_optimal = true;
        for fold in 0..self.folds {
            let is_held_out = |pair: &usize| self.fold_of.get(&self.pairs.prompts()[*pair]) == Some(&fold);
            let (held_out, training): (Vec<_>, Vec<_>) = (0..self.pairs.len()).partition(is_held_out);

            let training = ScaledPairs::new(self.pairs, &training);
            let head = optimum(&training, objective)?;
            are_optimal &= head.is_optimal;
            let weight = training.scaled(head.weight);
            for pair in held_out {
                rewards[pair] = self.pairs.rewards(pair, &weight);
            }
            (self.on_fit)(objective);
        }
        Ok((rewards, are_optimal))
    }

    fn mean_loss(&self, loss: Loss, rewards: &[[f64; 2]]) -> f64 {
        let costs =
            rewards.iter().enumerate().map(|(pair, rewards)| loss.cost(*rewards, self.pairs.margin(pair)).value);
        costs.sum::<f64>() / rewards.len() as f64
    }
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
