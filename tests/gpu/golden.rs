//! Compares scores of the golden checkpoints with Hugging Face's in float64, on one rank and on two.

use std::sync::Arc;

use anyhow::{Context, Result};
use collective::Solo;
use model::trial::{self, Trial};
use model::{Compute, Device, Dtype};
use protocol::{Disagreement, Partials};
use serde_json::json;
use tests::add_up;

use crate::args::Args;
use crate::checkpoint::{GoldenRow, golden};
use crate::{ranks, report, work};

/// Maximum tokens of a step; more than the longest golden conversation.
const STEP_TOKENS: usize = 4096;

/// Computes the scores with one rank.
pub(crate) fn one_rank(args: &Args) -> Result<()> {
    let device = args.device()?;
    for (name, checkpoint) in golden(args)? {
        let rows = checkpoint.rows(args.number("rows")?)?;
        for &dtype in dtypes(device)? {
            let trial = Trial::prepare(compute(device, dtype), &checkpoint.config, Arc::new(Solo))?;
            let scores = scores(&[partials(&trial.load(&checkpoint.files)?, &rows)?])?;
            report::line(&finding(name, dtype, &rows, &scores))?;
        }
    }
    Ok(())
}

/// Computes the scores with two ranks, on a thread each.
pub(crate) fn two_ranks(args: &Args) -> Result<()> {
    let devices = args.devices()?;
    for (name, checkpoint) in golden(args)? {
        let rows = checkpoint.rows(args.number("rows")?)?;
        for &dtype in dtypes(devices[0])? {
            let load = |device, collective| {
                Ok(Trial::prepare(compute(device, dtype), &checkpoint.config, collective)?.load(&checkpoint.files)?)
            };
            let rank_partials = ranks::run(&devices, load, |trial| partials(trial, &rows))?;
            report::line(&finding(name, dtype, &rows, &scores(&rank_partials)?))?;
        }
    }
    Ok(())
}

/// Returns f32 and the device's preferred dtype of 16 bits.
fn dtypes(device: Device) -> Result<&'static [Dtype]> {
    Ok(&trial::dtypes(device)?[..2])
}

fn compute(device: Device, dtype: Dtype) -> Compute {
    Compute { device, dtype, step_tokens: STEP_TOKENS, ..Compute::default() }
}

fn partials(trial: &Trial, rows: &[GoldenRow]) -> Result<Partials> {
    let sequences: Vec<_> = rows.iter().map(|row| row.input_ids.as_slice().into()).collect();
    let steps = work::steps(&sequences, STEP_TOKENS);
    let mut results = Partials::empty(1);
    for step in steps {
        trial.forward(&step)?.iter().for_each(|partial| results.push(partial));
    }
    Ok(results)
}

/// Returns the sums over the ranks, which must agree; NaN if a sum is not finite.
fn scores(rank_partials: &[Partials]) -> Result<Vec<f64>> {
    let score = |i: usize| match add_up(rank_partials, i) {
        Ok(outputs) => Ok(f64::from(outputs.score)),
        Err(Disagreement::NotFinite) => Ok(f64::NAN),
        Err(disagreement) => Err(disagreement).with_context(|| format!("sequence {i}")),
    };
    (0..rank_partials.first().context("no ranks")?.len()).map(score).collect()
}

fn finding(name: &str, dtype: Dtype, rows: &[GoldenRow], scores: &[f64]) -> serde_json::Value {
    let rms = |errors: Vec<f64>| (errors.iter().map(|x| x * x).sum::<f64>() / errors.len().max(1) as f64).sqrt();
    let relative_errors =
        scores.iter().zip(rows).map(|(score, row)| (score - row.score).abs() / row.score.abs().max(1.0));
    json!({
        "checkpoint": name,
        "dtype": dtype.to_string(),
        "rows": rows.len(),
        // NaN must not count as an error of 0
        "worst": relative_errors.fold(0.0, |worst: f64, x| if x.is_nan() { f64::INFINITY } else { worst.max(x) }).min(f64::MAX),
        "rms": rms(scores.iter().zip(rows).map(|(score, row)| score - row.score).collect()),
        "rms_bf16_cpu": rms(rows.iter().map(|row| row.score_bf16 - row.score).collect()),
    })
}
