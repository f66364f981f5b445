//! The report of `assay train`, as JSON and as a table.

use std::collections::HashSet;
use std::path::Path;

use anyhow::Result;
use records::{BadRows, Writer};
use serde::Serialize;
use serde_json::{Value, json};
use train::{ExampleSplit, HeldOutLoss, RunHistory, TrainingExample};

use crate::research::percent;
use crate::screen;

/// The quantile of the normal distribution for a confidence interval of 95 %.
const Z_95: f64 = 1.96;

/// The contents of train.json. The same files and flags give the same report.
#[derive(Debug, Serialize)]
pub(super) struct TrainReport<'a> {
    #[serde(flatten)]
    origin: &'a Value,
    pairs: PairCounts,
    #[serde(rename = "held_out_pairs")]
    accuracies: Vec<HeldOutAccuracy>,
    /// The step after which the model was best.
    best_step: usize,
    evaluations: &'a [HeldOutLoss],
    losses: &'a [f64],
    bad_rows: &'a BadRows,
}

#[derive(Debug, Serialize)]
struct PairCounts {
    training: usize,
    held_out: usize,
    truncated_conversations: usize,
}

/// The accuracy of one way to choose the better response.
#[derive(Debug, Serialize)]
struct HeldOutAccuracy {
    name: &'static str,
    /// The share of the held-out pairs for which it is right.
    #[serde(rename = "right")]
    share: f64,
    /// The 95 % confidence interval, if prompts are independent.
    interval: [f64; 2],
}

/// Writes the rewards of the held-out pairs to held-out.jsonl, the chosen response first.
pub(super) fn write_rewards(folder: &Path, held_out: &[TrainingExample], rewards: &[[f64; 2]]) -> Result<()> {
    let mut writer = Writer::create(&folder.join("held-out.jsonl"))?;
    for (example, rewards) in held_out.iter().zip(rewards) {
        writer
            .write_line(&json!({"row": example.place, "rewards": rewards.map(|reward| reward as f32)}).to_string())?;
    }
    Ok(writer.finish()?)
}

// === impl TrainReport ===

impl<'a> TrainReport<'a> {
    pub(super) fn new(
        origin: &'a Value,
        examples: &ExampleSplit,
        history: &'a RunHistory,
        bad_rows: &'a BadRows,
    ) -> Self {
        let best_evaluation = history.evaluations.iter().min_by(|a, b| a.loss.total_cmp(&b.loss));

        Self {
            origin,
            pairs: PairCounts {
                training: examples.training.len(),
                held_out: examples.held_out.len(),
                truncated_conversations: examples.truncated_conversations(),
            },
            accuracies: accuracies(&examples.held_out, history),
            best_step: best_evaluation.map_or(0, |evaluation| evaluation.step),
            evaluations: &history.evaluations,
            losses: &history.losses,
            bad_rows,
        }
    }

    /// Returns the facts that report.html shows.
    pub(super) fn facts(&self) -> Vec<(&'static str, String)> {
        let mut facts = Vec::new();
        for &HeldOutAccuracy { name, share, interval: [low, high] } in &self.accuracies {
            facts.push((name, format!("{} ({} to {})", percent(share), percent(low), percent(high))));
        }

        let PairCounts { training, held_out, truncated_conversations } = self.pairs;
        facts.extend([
            ("Pairs", format!("{training} for training, {held_out} held out")),
            ("Truncated conversations", truncated_conversations.to_string()),
            ("Rows that could not be used", self.bad_rows.count().to_string()),
            ("Step of the model", format!("{} of {}", self.best_step, self.losses.len())),
            ("Settings", self.origin.to_string()),
        ]);
        facts
    }

    /// Formats the results as a table.
    pub(super) fn text(&self) -> String {
        let mut table = screen::table(&["HELD OUT", "RIGHT", "95 % INTERVAL"], &[1, 2]);
        for &HeldOutAccuracy { name, share, interval: [low, high] } in &self.accuracies {
            table.add_row([name.to_owned(), percent(share), format!("{} - {}", percent(low), percent(high))]);
        }

        let PairCounts { training, held_out, .. } = self.pairs;
        format!(
            "{}\n{training} pairs for training, {held_out} held out. The model is from step {} of {}.\n",
            screen::render_table(&table),
            self.best_step,
            self.losses.len()
        )
    }
}

/// Returns the accuracies of the model before and after training, and of choices by length.
fn accuracies(held_out: &[TrainingExample], history: &RunHistory) -> Vec<HeldOutAccuracy> {
    let prompts: HashSet<u64> = held_out.iter().map(|example| example.prompt_hash).collect();
    let accuracy = |name, right_pairs: usize| {
        let share = right_pairs as f64 / held_out.len() as f64;
        HeldOutAccuracy { name, share, interval: wilson_interval(share, prompts.len()) }
    };
    let count_right = |rewards: &[[f64; 2]]| rewards.iter().filter(|[chosen, rejected]| chosen > rejected).count();
    let lengths = || held_out.iter().map(|example| example.lengths);

    let mut accuracies = Vec::new();
    if let Some(rewards) = &history.own_head_rewards {
        accuracies.push(accuracy("the model before", count_right(rewards)));
    }
    accuracies.extend([
        accuracy("a fitted head", count_right(&history.fitted_head_rewards)),
        accuracy("the trained model", count_right(&history.best_rewards)),
        accuracy("longer wins", lengths().filter(|[chosen, rejected]| chosen > rejected).count()),
        accuracy("shorter wins", lengths().filter(|[chosen, rejected]| chosen < rejected).count()),
    ]);
    accuracies
}

/// Returns Wilson's 95 % interval for a share of independent samples.
fn wilson_interval(share: f64, samples: usize) -> [f64; 2] {
    let n = samples as f64;
    let z_squared = Z_95 * Z_95;
    let center = share + z_squared / (2.0 * n);
    let half_width = Z_95 * (share * (1.0 - share) / n + z_squared / (4.0 * n * n)).sqrt();

    [center - half_width, center + half_width].map(|bound| bound / (1.0 + z_squared / n))
}
