//! Checks the golden language model against Hugging Face in float64, and measures the head of a large one.

use std::sync::Arc;

use anyhow::{Context, Result};
use model::trial::Trial;
use model::{Compute, Config, Dtype, Output, PackedBatch, Packer};
use protocol::{LabelLogits, Partials};
use serde::Deserialize;
use serde_json::json;

use crate::args::Args;
use crate::checkpoint::{self, Checkpoint};
use crate::{ranks, report, work};

/// Maximum tokens of a step; more than those of all golden conversations.
const STEP_TOKENS: usize = 2048;
/// Number of conversations in the measured step: 8 responses with 10 criteria.
const MEASURED_ROWS: usize = 80;

/// A conversation with Hugging Face's results in float64.
#[derive(Deserialize)]
struct LabelRow {
    input_ids: Vec<u32>,
    labels: Vec<u32>,
    logits: Vec<f64>,
    log_sum_exp: f64,
}

/// The results of one rank.
struct RankResults {
    together: Partials,
    /// True if each conversation has the same results in a step of its own.
    has_same_bits: bool,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let devices = args.devices()?;
    let checkpoint = Checkpoint::open_for(Output::Labels, &args.path("golden")?.join("language-model"))?;
    let rows: Vec<LabelRow> = checkpoint.rows_as(args.number("rows")?)?;

    for dtype in [Dtype::F32, Dtype::Bf16] {
        let load = |device, collective| {
            let compute = Compute { device, dtype, step_tokens: STEP_TOKENS, ..Compute::default() };
            Ok(Trial::prepare(compute, &checkpoint.config, collective)?.load(&checkpoint.files)?)
        };
        let results = ranks::run(&devices, load, |trial| compute_rows(trial, &rows))?;

        let has_same_bits = results.iter().all(|rank| rank.has_same_bits);
        let partials: Vec<_> = results.into_iter().map(|rank| rank.together).collect();
        report::line(&json!({
            "dtype": dtype.to_string(),
            "ranks": devices.len(),
            "worst": largest_error(&partials, &rows)?,
            "same_bits": has_same_bits,
        }))?;
    }

    args.path("config").map_or(Ok(()), |file| measure(args, &checkpoint::config_for(Output::Labels, &file)?))
}

fn compute_rows(trial: &Trial, rows: &[LabelRow]) -> Result<RankResults> {
    let together = trial.forward(&step(rows))?;
    let mut has_same_bits = true;
    for index in 0..rows.len() {
        has_same_bits &= trial.forward(&step(&rows[index..=index]))? == together.select(&[index]);
    }
    Ok(RankResults { together, has_same_bits })
}

fn step(rows: &[LabelRow]) -> PackedBatch {
    let mut packer = Packer::default();
    rows.iter().for_each(|row| packer.push(row.input_ids.as_slice().into()));
    PackedBatch { labels: rows.iter().map(|row| row.labels.as_slice().into()).collect(), ..packer.pack() }
}

/// Returns the largest error of a logit or a log-sum-exp, relative to the largest of them.
fn largest_error(partials: &[Partials], rows: &[LabelRow]) -> Result<f64> {
    let mut error: f64 = 0.0;
    let mut largest: f64 = 1.0;
    for (index, row) in rows.iter().enumerate() {
        let outputs = tests::add_up(partials, index).with_context(|| format!("conversation {index}"))?;
        let LabelLogits { logits, log_normalizer } = LabelLogits::new(&outputs, row.labels.len());

        for (found, expected) in logits.iter().zip(&row.logits).chain([(&log_normalizer, &row.log_sum_exp)]) {
            error = error.max((found - expected).abs());
            largest = largest.max(expected.abs());
        }
    }
    Ok(error / largest)
}

/// Measures the head in a full step of a model with random weights, on one rank.
fn measure(args: &Args, config: &Config) -> Result<()> {
    let step_tokens = args.required_number("step-tokens")?;
    let compute = Compute { device: args.device()?, dtype: Dtype::Bf16, step_tokens, ..Compute::default() };
    let trial = Trial::random(compute, config, 0)?;

    let conversation = |seed| work::sequence(&[(seed, step_tokens / MEASURED_ROWS)], config.vocab);
    let conversations: Vec<_> = (1..).take(MEASURED_ROWS).map(conversation).collect();
    let mut batch = work::steps(&conversations, step_tokens).pop().context("the step is empty")?;
    batch.labels = vec![Arc::from([3, 4]); batch.ends.len()];

    // the first step loads the kernels
    trial.forward(&batch)?;
    let profile = trial.profile(&batch)?;
    let head = profile.kernels.iter().filter(|kernel| kernel.name.starts_with("label_"));
    report::line(&json!({
        "rows": batch.ends.len(),
        "head_seconds": head.map(|kernel| kernel.seconds).sum::<f64>(),
        "seconds": profile.seconds,
        "profile": profile,
    }))
}
