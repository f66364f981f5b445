//! Writes report.html: the accuracy before and after, the loss curves, the margins of the held-out pairs, and the
//! pairs that the model still gets wrong.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use conversation::ReadOptions;
use evaluate::{EvaluationReport, Example, LossCurves, ScoredComparison, Table, TrainingSummary};
use records::{Columns, Comparison, Rows};
use train::TrainingExample;

use super::args::Train as Args;
use super::report::{HeldOutAccuracy, TRAINED_MODEL, TrainReport};
use crate::research::write_text;

/// Maximum number of wrong pairs in the report, and of right ones.
const MAX_EXAMPLES: usize = 50;

/// Writes the report. The texts of wrong pairs are read from `pair_files` again.
pub(super) fn write(
    args: &Args,
    pair_files: &[PathBuf],
    held_out: &[TrainingExample],
    train_report: &TrainReport<'_>,
    settings: &[(&str, String)],
) -> Result<()> {
    let folder = &args.output;
    let columns = args.columns.columns(ReadOptions::default());
    let history = train_report.history;
    let benchmark = evaluate::find_benchmark("pairs").context("there is no benchmark for pairs")?;
    let scored: Vec<_> =
        held_out.iter().zip(&history.best_rewards).map(|(example, rewards)| to_comparison(example, rewards)).collect();
    let held_out_losses: Vec<_> =
        history.evaluations.iter().map(|evaluation| (evaluation.step, evaluation.loss)).collect();

    let accuracies: Vec<_> = train_report.accuracies.iter().map(HeldOutAccuracy::to_line).collect();
    let training = TrainingSummary {
        before: accuracies.first().context("there is no accuracy")?,
        after: accuracies.iter().find(|line| line.name == TRAINED_MODEL).context("the model has no accuracy")?,
        accuracies: &accuracies,
        settings,
        losses: LossCurves { steps: &history.losses, held_out: &held_out_losses },
    };
    let report = EvaluationReport {
        model: &folder.display().to_string(),
        benchmark,
        table: &Table::new(benchmark, &scored),
        scored: &scored,
        examples: &worst_examples(pair_files, &columns, held_out, &scored),
        facts: &train_report.facts(),
        training: Some(training),
        has_logits: true,
    };
    write_text(&folder.join("report.html"), &report.html()?)
}

/// Presents a held-out pair as a comparison of a benchmark.
fn to_comparison(example: &TrainingExample, rewards: &[f64; 2]) -> ScoredComparison {
    let pair = &example.tokens;
    ScoredComparison {
        number: pair.number as u64,
        chosen: 1,
        scores: rewards.to_vec(),
        tokens: vec![pair.chosen.len() as u32, pair.rejected.len() as u32],
        ..ScoredComparison::default()
    }
}

/// Returns the pairs that the report shows, with their texts.
fn worst_examples(
    pair_files: &[PathBuf],
    columns: &Columns,
    held_out: &[TrainingExample],
    scored: &[ScoredComparison],
) -> Vec<Example> {
    let worst_numbers = Example::choose(scored, MAX_EXAMPLES);
    let worst = held_out.iter().zip(scored).filter(|(_, scored)| worst_numbers.contains(&scored.number));
    let worst_by_place: BTreeMap<_, _> = worst.map(|(example, scored)| (example.place.as_str(), scored)).collect();

    let mut examples = BTreeMap::new();
    for row in Rows::chain_files(pair_files.iter().map(|file| Rows::open_with_names(file, &columns.names()))) {
        if let Some(scored) = worst_by_place.get(row.place().to_string().as_str())
            && let Ok(row) = row.parse()
            && let Ok(pair) = Comparison::pair_from_row(&row, columns)
        {
            examples.insert(scored.number, Example::new(row.place(), &pair, scored));
        }
    }

    worst_numbers.iter().filter_map(|number| examples.remove(number)).collect()
}
