//! Best of n: how often the response with the highest score is right, among k samples for one question.
//!
//! The accuracy is the exact mean over all subsets of k samples, and equal scores share the win. So it does not depend
//! on the order of the samples.

use serde::{Deserialize, Serialize};

use crate::compare::sign_test;
use crate::grid::{percent, percent_interval, signed};
use crate::interval::{paired_interval, wilson_interval};
use crate::{Difference, Gap, Grid};

/// The name of this benchmark on the command line.
pub const SAMPLES: &str = "samples";

/// A prompt with its responses.
#[derive(Debug, Clone)]
pub struct Question {
    /// A hash of the prompt, by which the results of two rewards are joined.
    pub id: u32,
    /// The responses, in any order.
    pub samples: Vec<Sample>,
}

/// A labelled response to a question.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// The label.
    pub is_right: bool,
    /// The reward, if it has one.
    pub score: Option<f64>,
    /// The size of its conversation in bytes.
    pub bytes: usize,
}

/// The results of a reward.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BestOfN {
    /// The name of the reward.
    pub model: String,
    /// The accuracies for k = 1, which is chance, and then up to the largest number of samples.
    pub curve: Vec<CurvePoint>,
    /// The number of samples without a score.
    pub unscored: usize,
    /// Sorted by their [keys](QuestionResult::key).
    questions: Vec<QuestionResult>,
}

/// The shares of questions for which the best of k samples is right.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct CurvePoint {
    /// The number of samples. A question with fewer takes all that it has.
    pub k: usize,
    /// The number of questions that have that many.
    pub questions: usize,
    /// The share if the reward picks.
    pub accuracy: f64,
    /// Its 95 % confidence interval.
    pub interval: [f64; 2],
    /// The share if the longest response is picked.
    pub longest: f64,
    /// The share if a right response is picked whenever there is one, also called pass@k.
    pub best_possible: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct QuestionResult {
    id: u32,
    samples: usize,
    right: usize,
    /// The accuracy of the best of all its samples.
    accuracy: f64,
}

/// The samples of a question in blocks of equal rank, the best first. A block has its size and its right samples.
struct Ranks(Vec<(usize, usize)>);

// === impl BestOfN ===

impl BestOfN {
    /// Computes the results from the samples of each question. Scores that are `relative` depend on all samples of
    /// their question, so they cannot tell the winner among fewer.
    pub fn new(model: &str, questions: &[Question], are_relative: bool) -> Self {
        let ranks = |key: fn(&Sample) -> f64| {
            Vec::from_iter(questions.iter().map(|question| Ranks::new(&question.samples, key)))
        };
        let by_reward = ranks(Sample::worst_case_score);
        let by_length = ranks(|sample| sample.bytes as f64);
        let by_label = ranks(|sample| f64::from(u8::from(sample.is_right)));

        let n = questions.iter().map(|question| question.samples.len()).max().unwrap_or(1);
        let powers = std::iter::successors(Some(1), |k| (!are_relative).then_some(2 * k)).take_while(|k| *k < n);
        let point = |k| {
            let mean = |ranks: &[Ranks]| ranks.iter().map(|ranks| ranks.accuracy(k)).sum::<f64>() / ranks.len() as f64;
            let accuracy = mean(&by_reward);
            CurvePoint {
                k,
                questions: questions.iter().filter(|question| question.samples.len() >= k).count(),
                accuracy,
                interval: wilson_interval(accuracy, questions.len() as f64),
                longest: mean(&by_length),
                best_possible: mean(&by_label),
            }
        };
        let result = |(Question { id, samples }, ranks): (&Question, &Ranks)| QuestionResult {
            id: *id,
            samples: samples.len(),
            right: samples.iter().filter(|sample| sample.is_right).count(),
            accuracy: ranks.accuracy(n),
        };
        let mut results = Vec::from_iter(questions.iter().zip(&by_reward).map(result));
        results.sort_by_key(QuestionResult::key);

        Self {
            model: model.to_owned(),
            curve: powers.chain([n]).map(point).collect(),
            unscored: questions
                .iter()
                .flat_map(|question| &question.samples)
                .filter(|sample| sample.score.is_none())
                .count(),
            questions: results,
        }
    }

    /// Returns the accuracy of the best of all samples.
    pub fn accuracy(&self) -> f64 {
        self.curve.last().map_or(0.0, |point| point.accuracy)
    }

    /// Compares two rewards on the best of all samples; `None` if they have ranked other samples.
    pub fn compare(&self, other: &Self) -> Option<Difference> {
        let has_same_samples =
            self.questions.iter().map(QuestionResult::key).eq(other.questions.iter().map(QuestionResult::key));
        has_same_samples.then(|| self.lead_over(other.questions.iter().map(|question| question.accuracy)))
    }

    /// Returns the difference from another accuracy for each question.
    fn lead_over(&self, others: impl Iterator<Item = f64>) -> Difference {
        let leads = Vec::from_iter(self.questions.iter().zip(others).map(|(own, other)| own.accuracy - other));
        let count = leads.len() as f64;
        let value = leads.iter().sum::<f64>() / count;
        let mean_square = leads.iter().map(|lead| lead * lead).sum::<f64>() / count;

        let better = leads.iter().filter(|lead| **lead > 0.0).count();
        let worse = leads.iter().filter(|lead| **lead < 0.0).count();
        let score = Gap { value, interval: paired_interval(value, mean_square, count) };
        Difference { rows: leads.len(), score, length_controlled: None, better, worse, p: sign_test(better, worse) }
    }

    /// Returns the sentences that say if the reward beats chance.
    pub fn verdict(&self) -> String {
        let chance = self.questions.iter().map(|question| question.right as f64 / question.samples as f64);
        let Gap { value, interval: [low, high] } = self.lead_over(chance).score;
        let outcome = if low > 0.0 {
            "beats chance"
        } else if value > 0.0 {
            "does not beat chance clearly"
        } else {
            "does not beat chance"
        };

        let Self { model, unscored, .. } = self;
        let n = self.curve.last().map_or(1, |point| point.k);
        let [value, low, high] = [value, low, high].map(signed);
        let verdict = format!("{model} {outcome}: {value} points at k = {n} (95 % CI {low} to {high}).");
        if *unscored == 0 {
            return verdict;
        }
        format!(
            "{verdict}\n{unscored} responses have no score. They count as if they had the worst one for the reward."
        )
    }

    /// Lists the accuracies.
    pub fn grid(&self) -> Grid {
        let header = ["k", "Questions with k", "Best of k", "95 % CI", "Longest", "Best possible"];
        let row = |point: &CurvePoint| {
            let k = if point.k == 1 { "1 (chance)".to_owned() } else { point.k.to_string() };
            let [accuracy, longest, best] = [point.accuracy, point.longest, point.best_possible].map(percent);
            vec![k, point.questions.to_string(), accuracy, percent_interval(point.interval), longest, best]
        };
        let rows = self.curve.iter().map(row).collect();
        Grid { title: self.model.clone(), header: header.map(str::to_owned).into(), names: 1, rows }
    }
}

// === impl QuestionResult ===

impl QuestionResult {
    /// Returns what does not depend on the reward.
    fn key(&self) -> (u32, usize, usize) {
        (self.id, self.samples, self.right)
    }
}

// === impl Sample ===

impl Sample {
    /// Returns the score. Without one, a wrong response wins and a right one loses, which flatters no reward.
    fn worst_case_score(&self) -> f64 {
        self.score.unwrap_or(if self.is_right { f64::NEG_INFINITY } else { f64::INFINITY })
    }
}

// === impl Ranks ===

impl Ranks {
    fn new(samples: &[Sample], key: fn(&Sample) -> f64) -> Self {
        let mut sorted = samples.to_vec();
        sorted.sort_by(|a, b| key(b).total_cmp(&key(a)));
        let blocks = sorted.chunk_by(|a, b| key(a) == key(b));
        Self(blocks.map(|block| (block.len(), block.iter().filter(|sample| sample.is_right).count())).collect())
    }

    /// Returns the probability that the best of k random samples is right.
    fn accuracy(&self, k: usize) -> f64 {
        let mut remaining: usize = self.0.iter().map(|(size, _)| size).sum();
        let k = k.min(remaining);

        // the probability that none of the k is in the blocks so far
        let mut undecided = 1.0;
        let mut accuracy = 0.0;
        for &(size, right) in &self.0 {
            let before = undecided;
            for _ in 0..size {
                undecided *= remaining.saturating_sub(k) as f64 / remaining as f64;
                remaining -= 1;
            }
            accuracy += (before - undecided) * right as f64 / size as f64;
        }
        accuracy
    }
}

#[cfg(test)]
mod tests;
