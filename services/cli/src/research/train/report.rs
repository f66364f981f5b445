//! The report of `assay train`, as JSON and as a table.

use std::path::Path;

use anyhow::Result;
use records::{BadRows, Writer};
use serde::Serialize;
use serde_json::{Value, json};

use super::pairs::{Example, Examples};
use super::run::{Evaluation, Progress};
use crate::research::percent;
use crate::screen::{shown, table};

/// Writes the rewards of the held-out pairs to held-out.jsonl, the chosen response first.
pub(super) fn write_rewards(folder: &Path, held_out: &[Example], rewards: &[[f64; 2]]) -> Result<()> {
    let mut writer = Writer::create(&folder.join("held-out.jsonl"))?;
    for (example, rewards) in held_out.iter().zip(rewards) {
        writer.line(&json!({"row": example.row, "rewards": rewards.map(|reward| reward as f32)}).to_string())?;
    }
    Ok(writer.finish()?)
}

/// The contents of train.json. The same files and flags give the same report.
#[derive(Debug, Serialize)]
pub(super) struct TrainReport<'a> {
    #[serde(flatten)]
    origin: &'a Value,
    pairs: PairCounts,
    held_out_pairs: Vec<Contender>,
    /// The step after which the model was best.
    best_step: usize,
    evaluations: &'a [Evaluation],
    losses: &'a [f64],
    bad_rows: &'a BadRows,
}

#[derive(Debug, Serialize)]
struct PairCounts {
    training: usize,
    held_out: usize,
    truncated_conversations: usize,
}

/// A way to choose the better response, and the share of the held-out pairs for which it is right.
#[derive(Debug, Serialize)]
struct Contender {
    name: &'static str,
    right: f64,
    /// The 95 % confidence interval, if prompts are independent.
    interval: [f64; 2],
}

// === impl TrainReport ===

impl<'a> TrainReport<'a> {
    pub(super) fn new(origin: &'a Value, examples: &'a Examples, progress: &'a Progress) -> Self {
        let held_out = &examples.held_out;
        let by_reward = |rewards: &[[f64; 2]]| rewards.iter().filter(|[chosen, rejected]| chosen > rejected).count();
        let by_length = |is_right: fn(&Example) -> bool| held_out.iter().filter(|example| is_right(example)).count();
        let base = progress.base.as_deref().map(|rewards| ("the model before", by_reward(rewards)));
        let others = [
            ("a fitted head", by_reward(&progress.fitted)),
            ("the trained model", by_reward(&progress.best)),
            ("longer wins", by_length(|example| example.lengths[0] > example.lengths[1])),
            ("shorter wins", by_length(|example| example.lengths[0] < example.lengths[1])),
        ];
        let mut prompts: Vec<u64> = held_out.iter().map(|example| example.prompt).collect();
        prompts.sort_unstable();
        prompts.dedup();
        let contender = |(name, right)| Contender::new(name, right as f64 / held_out.len() as f64, prompts.len());
        let evaluations = &progress.evaluations;
        let best = evaluations.iter().min_by(|a, b| a.loss.total_cmp(&b.loss));
        Self {
            origin,
            pairs: PairCounts {
                training: examples.training.len(),
                held_out: held_out.len(),
                truncated_conversations: examples.truncated,
            },
            held_out_pairs: base.into_iter().chain(others).map(contender).collect(),
            best_step: best.map_or(0, |best| best.step),
            evaluations,
            losses: &progress.losses,
            bad_rows: &examples.bad,
        }
    }

    /// Writes train.json.
    pub(super) fn write(&self, folder: &Path) -> Result<()> {
        let mut writer = Writer::create(&folder.join("train.json"))?;
        writer.line(&serde_json::to_string_pretty(self)?)?;
        Ok(writer.finish()?)
    }

    /// Returns the facts that report.html shows.
    pub(super) fn facts(&self) -> Vec<(&'static str, String)> {
        let PairCounts { training, held_out, truncated_conversations } = self.pairs;
        let shares = self.held_out_pairs.iter().map(|Contender { name, right, interval: [low, high] }| {
            (*name, format!("{} ({} to {})", percent(*right), percent(*low), percent(*high)))
        });
        let counts = [
            ("Pairs", format!("{training} for training, {held_out} held out")),
            ("Truncated conversations", truncated_conversations.to_string()),
            ("Rows that could not be used", self.bad_rows.count().to_string()),
            ("Step of the model", format!("{} of {}", self.best_step, self.losses.len())),
            ("Settings", self.origin.to_string()),
        ];
        shares.chain(counts).collect()
    }

    /// Formats the results as a table.
    pub(super) fn text(&self) -> String {
        let mut shares = table(&["HELD OUT", "RIGHT", "95 % INTERVAL"], &[1, 2]);
        for Contender { name, right, interval: [low, high] } in &self.held_out_pairs {
            shares.add_row([(*name).to_owned(), percent(*right), format!("{} - {}", percent(*low), percent(*high))]);
        }
        let (PairCounts { training, held_out, .. }, steps) = (&self.pairs, self.losses.len());
        let best = self.best_step;
        format!(
            "{}\n{training} pairs for training, {held_out} held out. The model is from step {best} of {steps}.\n",
            shown(&shares)
        )
    }
}

// === impl Contender ===

impl Contender {
    /// Computes Wilson's interval for a share of `count` independent prompts.
    fn new(name: &'static str, right: f64, count: usize) -> Self {
        let (z, n) = (1.96f64, count as f64);
        let (middle, width) =
            (right + z * z / (2.0 * n), z * (right * (1.0 - right) / n + z * z / (4.0 * n * n)).sqrt());
        let interval = [middle - width, middle + width].map(|edge| edge / (1.0 + z * z / n));
        Self { name, right, interval }
    }
}
