//! Computes a full step of a model with random weights on several ranks, compares it with one rank, and measures it.
//!
//! A full step is split in two parts, so that NCCL sends one while the other is computed. The ranks run twice: without
//! and with multiprocessors that are reserved for NCCL.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use collective::{Collective, Solo};
use model::trial::Trial;
use model::{Compute, Config, Device, Dtype, GpuOptions, Output, PackedBatch};
use protocol::Partials;
use serde_json::json;

use crate::args::Args;
use crate::{checkpoint, ranks, report, speed, work};

/// Number of conversations in the step. They have equal lengths and share nothing.
const CONVERSATIONS: usize = 16;

/// A step and the model that computes it.
struct FullStep {
    config: Config,
    batch: PackedBatch,
    /// Number of times that the step is computed for the measurement.
    rounds: usize,
}

/// The result of one rank.
struct RankMeasurement {
    partials: Partials,
    /// Time of one step, with two steps in flight.
    seconds: f64,
    /// True if all rounds gave the same numbers.
    is_repeatable: bool,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let devices = args.devices()?;
    let step = FullStep::new(args)?;

    let alone = [step.measure(&step.load(args.device()?, Arc::new(Solo), 0)?)?];
    let expected = features(&alone)?;

    let mut unreserved = None;
    for reserved in [0, args.required_number("nccl-multiprocessors")?] {
        let load = |device, collective| step.load(device, collective, reserved);
        let measurements = ranks::run(&devices, load, |trial| step.measure(trial))?;
        let found = features(&measurements)?;
        let has_same_bits = found == *unreserved.get_or_insert_with(|| found.clone());

        report::line(&json!({
            "ranks": devices.len(),
            "nccl_multiprocessors": reserved,
            "tokens": step.batch.tokens.len(),
            "seconds": measurements.iter().map(|rank| rank.seconds).fold(0.0, f64::max),
            "seconds_on_one_rank": alone[0].seconds,
            "error": largest_relative_distance(&found, &expected),
            "same_bits": has_same_bits && measurements.iter().all(|rank| rank.is_repeatable),
        }))?;
    }
    Ok(())
}

// === impl FullStep ===

impl FullStep {
    fn new(args: &Args) -> Result<Self> {
        // the score of a random head may be near zero, so the head's input is compared
        let config = checkpoint::config_for(Output::Features, &args.path("config")?)?;

        let step_tokens = args.required_number("step-tokens")?;
        let conversation = |seed| work::sequence(&[(seed, step_tokens / CONVERSATIONS)], config.vocab);
        let conversations: Vec<_> = (1..).take(CONVERSATIONS).map(conversation).collect();
        let batch = work::steps(&conversations, step_tokens).pop().context("the step is empty")?;
        Ok(Self { config, batch, rounds: args.required_number("rounds")? })
    }

    fn load(&self, device: Device, collective: Arc<dyn Collective>, reserved: usize) -> Result<Trial> {
        let gpu = GpuOptions { nccl_multiprocessors: reserved, ..GpuOptions::DEFAULT };
        let compute =
            Compute { device, dtype: Dtype::Bf16, step_tokens: self.batch.tokens.len(), gpu, ..Compute::default() };
        Ok(Trial::prepare(compute, &self.config, collective)?.load_random(0)?)
    }

    fn measure(&self, trial: &Trial) -> Result<RankMeasurement> {
        // the first step is not measured, because NCCL connects the ranks in it
        let partials = trial.forward(&self.batch)?;

        let steps = vec![self.batch.clone(); self.rounds];
        let start = Instant::now();
        let values = speed::submit_all(trial, &steps)?;
        let seconds = start.elapsed().as_secs_f64() / self.rounds as f64;

        let (first_values, _) = partials.clone().into_parts();
        Ok(RankMeasurement { partials, seconds, is_repeatable: values == first_values.repeat(self.rounds) })
    }
}

/// Returns the features of each conversation. They are finite, and the ranks agree on them.
fn features(measurements: &[RankMeasurement]) -> Result<Vec<Vec<f32>>> {
    let partials: Vec<_> = measurements.iter().map(|rank| rank.partials.clone()).collect();
    let add_up = |index| tests::add_up(&partials, index).with_context(|| format!("conversation {index}"));
    (0..CONVERSATIONS).map(|index| Ok(add_up(index)?.iter().collect())).collect()
}

/// Returns the largest distance of a row from the expected one, relative to the length of the expected one.
fn largest_relative_distance(found: &[Vec<f32>], expected: &[Vec<f32>]) -> f64 {
    let square = |value: f32| f64::from(value).powi(2);
    let relative_distance = |(found, expected): (&Vec<f32>, &Vec<f32>)| {
        let distance: f64 = found.iter().zip(expected).map(|(found, expected)| square(found - expected)).sum();
        (distance / expected.iter().copied().map(square).sum::<f64>()).sqrt()
    };
    found.iter().zip(expected).map(relative_distance).fold(0.0, f64::max)
}
