//! ProcessBench: solutions of mathematical problems in steps, some of which are wrong. A model finds the first wrong step.
//!
//! The score is computed as in the authors' repository. That of a subset is the harmonic mean of two accuracies: over the
//! solutions with a wrong step, and over those without. The overall score is the mean of the subsets.
//!
//! The prompt and the probability of a step are those of the model card of Qwen2.5-Math-PRM-7B. A step is wrong if that
//! is the more likely of the two labels: if the probability that it is right is below one half.

use std::collections::BTreeMap;

use records::{BadRow, Row};
use serde::Serialize;
use serde_json::{Value, json};

use crate::Grid;
use crate::grid::percent;

/// The name of the benchmark on the command line.
pub const PROCESSBENCH: &str = "processbench";
/// The system message in the model card of Qwen2.5-Math-PRM.
const SYSTEM_MESSAGE: &str = "Please reason step by step, and put your final answer within \\boxed{}.";
/// The token that ends a step.
const STEP_TOKEN: &str = "<extra_0>";

/// A solution, as the benchmark has it.
#[derive(Debug, Clone, PartialEq)]
pub struct Solution {
    /// The id, such as `gsm8k-0`.
    pub id: String,
    problem: String,
    steps: Vec<String>,
    /// The index of the first wrong step; -1 if all are right.
    label: i64,
}

/// The results of a model.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ProcessResults {
    subsets: BTreeMap<String, Tally>,
}

/// The numbers of solutions and of right answers, with a wrong step and without.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
struct Tally {
    wrong: [u32; 2],
    correct: [u32; 2],
}

// === impl Solution ===

impl Solution {
    /// Reads a row of the benchmark.
    ///
    /// # Errors
    /// If a column is missing, or the label is no step.
    pub fn read(row: &Row) -> Result<Self, BadRow> {
        let id = row.require("id")?;
        let problem = row.require("problem")?;
        let steps: Vec<String> = row.require("steps")?;
        let label: i64 = row.require("label")?;

        if steps.is_empty() || label < -1 || label >= steps.len() as i64 {
            return Err(row.error(format!("label: {label} is out of range for {} steps", steps.len())));
        }
        Ok(Self { id, problem, steps, label })
    }

    /// Returns the conversation for a model that scores steps.
    pub fn messages(&self) -> Value {
        let steps: String = self.steps.iter().flat_map(|step| [step, STEP_TOKEN]).collect();
        json!([
            {"role": "system", "content": SYSTEM_MESSAGE},
            {"role": "user", "content": self.problem},
            {"role": "assistant", "content": steps},
        ])
    }

    /// Returns true if `probabilities` has a number for each step, and the first one below one half is that of the first
    /// wrong step.
    ///
    /// # Errors
    /// If there is another number of steps.
    pub fn is_found(&self, probabilities: &[f64]) -> Result<bool, String> {
        if probabilities.len() != self.steps.len() {
            return Err(format!(
                "{} steps have a score, but the solution has {}",
                probabilities.len(),
                self.steps.len()
            ));
        }

        let found = probabilities.iter().position(|probability| *probability < 0.5);
        Ok(found.map_or(-1, |found| found as i64) == self.label)
    }
}

// === impl ProcessResults ===

impl ProcessResults {
    /// Adds a solution whose first wrong step was found, or not.
    pub fn add(&mut self, solution: &Solution, is_found: bool) {
        let subset = solution.id.rsplit_once('-').map_or("", |(subset, _)| subset);
        let tally = self.subsets.entry(subset.to_owned()).or_default();
        let [right, total] = if solution.label < 0 { &mut tally.correct } else { &mut tally.wrong };
        *right += u32::from(is_found);
        *total += 1;
    }

    /// Returns the table of results: a line for each subset, after the mean of their scores.
    pub fn grid(&self) -> Grid {
        let line = |name: &str, tally: &Tally| {
            let [wrong, correct] = [tally.wrong, tally.correct].map(accuracy);
            vec![name.to_owned(), (tally.wrong[1] + tally.correct[1]).to_string(), percent(wrong), percent(correct)]
        };

        let mean = self.subsets.values().map(Tally::score).sum::<f64>() / self.subsets.len().max(1) as f64;
        let total: u32 = self.subsets.values().map(|tally| tally.wrong[1] + tally.correct[1]).sum();
        let overall = vec!["Score".to_owned(), total.to_string(), "-".to_owned(), "-".to_owned(), percent(mean)];

        let subsets =
            self.subsets.iter().map(|(name, tally)| [line(name, tally), vec![percent(tally.score())]].concat());
        let header = ["", "Solutions", "Wrong step found", "Right as a whole", "F1"].map(str::to_owned).to_vec();
        Grid { title: String::new(), header, names: 1, rows: std::iter::once(overall).chain(subsets).collect() }
    }
}

// === impl Tally ===

impl Tally {
    /// Returns the harmonic mean of both accuracies.
    fn score(&self) -> f64 {
        let [wrong, correct] = [self.wrong, self.correct].map(accuracy);
        if wrong + correct > 0.0 { 2.0 * wrong * correct / (wrong + correct) } else { 0.0 }
    }
}

fn accuracy(counts: [u32; 2]) -> f64 {
    let [right, total] = counts;
    f64::from(right) / f64::from(total.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn solution(id: &str, label: i64) -> Solution {
        let steps = ["a", "b", "c"].map(str::to_owned).to_vec();
        Solution { id: id.to_owned(), problem: "p".to_owned(), steps, label }
    }

    #[test]
    fn the_first_wrong_step_counts() {
        assert_eq!(solution("m-0", 1).is_found(&[0.9, 0.4, 0.1]), Ok(true));
        assert_eq!(solution("m-0", 2).is_found(&[0.9, 0.4, 0.1]), Ok(false));
        assert_eq!(solution("m-0", -1).is_found(&[0.9, 0.5, 0.6]), Ok(true));
        assert!(solution("m-0", -1).is_found(&[0.9]).is_err());
        assert_eq!(solution("m-0", 1).messages()[2]["content"], "a<extra_0>b<extra_0>c<extra_0>");
    }

    #[test]
    fn the_score_is_the_mean_of_the_subsets_f1() {
        let mut results = ProcessResults::default();
        for (id, label, is_found) in
            [("a-0", 1, true), ("a-1", 2, false), ("a-2", -1, true), ("b-0", 0, true), ("b-1", -1, true)]
        {
            results.add(&solution(id, label), is_found);
        }
        let rows = results.grid().rows;
        assert_eq!(rows[0], ["Score", "5", "-", "-", "83.3"]);
        assert_eq!(rows[1], ["a", "3", "50.0", "100.0", "66.7"]);
        assert_eq!(rows[2], ["b", "2", "100.0", "100.0", "100.0"]);
    }
}
