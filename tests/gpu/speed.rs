//! Measures speed with random weights and the workloads of a file, with two steps in flight as in a server.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use model::trial::Trial;
use model::{ADAPTER_ID_BASE, Arithmetic, Compute, Device, Dtype, PackedBatch, tokens};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::args::Args;
use crate::work::{TokenRun, sequence, steps};
use crate::{checkpoint, report};

/// The workloads.
#[derive(Deserialize)]
struct Workloads {
    config: PathBuf,
    models: Vec<ModelWork>,
}

/// The workloads for a model that is prepared for steps of one size.
#[derive(Deserialize)]
struct ModelWork {
    step_tokens: usize,
    /// Number of random LoRA adapters. The conversations use them in turns.
    #[serde(default)]
    adapters: usize,
    /// Computes the projections in int8.
    #[serde(default)]
    int8: bool,
    /// Duration of separate matmuls with a full step's number of rows; 0 for none.
    matmul_seconds: f64,
    measures: Vec<Measure>,
}

/// One workload, and the findings to report for it.
#[derive(Deserialize)]
struct Measure {
    name: String,
    sequences: Vec<Vec<TokenRun>>,
    /// Minimum duration; the workload is repeated until then.
    seconds: f64,
    /// Measures latency: submits one sequence at a time and waits for it.
    #[serde(default)]
    latency: bool,
    /// Reports the scores.
    #[serde(default)]
    scores: bool,
    /// Profiles the first full step.
    #[serde(default)]
    profile: bool,
}

const MAX_STEPS_IN_FLIGHT: usize = 2;

pub(crate) fn run(args: &Args) -> Result<()> {
    let file = args.path("work")?;
    let work: Workloads =
        serde_json::from_str(&checkpoint::read(&file)?).with_context(|| file.display().to_string())?;
    for model_work in &work.models {
        // another step size may need less memory
        if let Err(error) = measure_model(&work, model_work, args.device()?) {
            report::line(&json!({ "step_tokens": model_work.step_tokens, "error": format!("{error:#}") }))?;
        }
    }
    Ok(())
}

fn measure_model(work: &Workloads, model_work: &ModelWork, device: Device) -> Result<()> {
    let step_tokens = model_work.step_tokens;
    let config = checkpoint::config(&work.config)?;

    let arithmetic = if model_work.int8 { Arithmetic::Int8 } else { Arithmetic::Float };
    let start = Instant::now();
    let trial = Trial::random(
        Compute { device, dtype: Dtype::Bf16, arithmetic, step_tokens, ..Compute::default() },
        &config,
        model_work.adapters,
    )?;
    report::line(&json!({ "step_tokens": step_tokens, "opened_in": start.elapsed().as_secs_f64() }))?;

    for measure in &model_work.measures {
        let sequences = sequences(&trial, measure, model_work.adapters);
        let result = if measure.latency {
            latency(&trial, measure, &sequences)
        } else {
            throughput(&trial, measure, &sequences, step_tokens)
        };
        let result = result.unwrap_or_else(|error| json!({ "error": format!("{error:#}") }));
        report::line(&json!({ "step_tokens": step_tokens, "name": measure.name, "found": result }))?;
    }

    if model_work.matmul_seconds > 0.0 {
        let rate = trial.matmul_rate(step_tokens, model_work.matmul_seconds)?;
        report::line(&json!({ "step_tokens": step_tokens, "matmul_rate": rate }))?;
    }
    Ok(())
}

fn sequences(trial: &Trial, measure: &Measure, adapters: usize) -> Vec<Arc<[u32]>> {
    let sequences = measure.sequences.iter().map(|runs| sequence(runs, trial.config().vocab));
    if adapters == 0 {
        return sequences.collect();
    }
    let adapter_ids = (1..=adapters as u32).cycle().map(|adapter| ADAPTER_ID_BASE + adapter);
    sequences.zip(adapter_ids).map(|(sequence, adapter_id)| [&[adapter_id], &*sequence].concat().into()).collect()
}

fn throughput(trial: &Trial, measure: &Measure, sequences: &[Arc<[u32]>], budget: usize) -> Result<Value> {
    let steps = steps(sequences, budget);
    let input: usize = sequences.iter().map(|sequence| tokens(sequence)).sum();
    let computed: usize = steps.iter().map(|step| step.tokens.len()).sum();
    let operations: f64 = steps.iter().map(|step| trial.matmul_operations(step)).sum();

    let first = steps.first().context("a measure without sequences")?;
    trial.forward(first)?; // warm-up

    let mut rounds = Vec::new();
    let mut scores = Vec::new();
    let start = Instant::now();
    while rounds.is_empty() || start.elapsed().as_secs_f64() < measure.seconds {
        let round = Instant::now();
        scores = submit_all(trial, &steps)?;
        rounds.push(round.elapsed().as_secs_f64());
    }

    let seconds = rounds.iter().sum::<f64>() / rounds.len() as f64;
    rounds.sort_by(f64::total_cmp);
    let profile = measure.profile.then(|| trial.profile(first)).transpose()?;
    Ok(json!({
        "sequences": sequences.len(),
        "steps": steps.len(),
        "input_tokens": input,
        "computed_tokens": computed,
        "rounds": rounds.len(),
        "seconds": seconds,
        "fastest": rounds.first(),
        "slowest": rounds.last(),
        "input_tokens_per_s": input as f64 / seconds,
        "computed_tokens_per_s": computed as f64 / seconds,
        "matmul_flops": operations / seconds,
        "scores": measure.scores.then_some(scores),
        "profile": profile,
        "profiled_tokens": first.tokens.len(),
    }))
}

/// Computes all steps, with two of them in flight.
pub(crate) fn submit_all(trial: &Trial, steps: &[PackedBatch]) -> Result<Vec<f32>> {
    let mut in_flight = VecDeque::new();
    let mut scores = Vec::new();
    for step in steps {
        if in_flight.len() == MAX_STEPS_IN_FLIGHT {
            finish_oldest(&mut in_flight, &mut scores)?;
        }
        in_flight.push_back(trial.submit(step)?);
    }
    while !in_flight.is_empty() {
        finish_oldest(&mut in_flight, &mut scores)?;
    }
    Ok(scores)
}

fn finish_oldest(in_flight: &mut VecDeque<model::Pending>, scores: &mut Vec<f32>) -> Result<()> {
    if let Some(step) = in_flight.pop_front() {
        scores.extend(step.wait()?.into_parts().0);
    }
    Ok(())
}

fn latency(trial: &Trial, measure: &Measure, sequences: &[Arc<[u32]>]) -> Result<Value> {
    let mut times = Vec::new();
    let start = Instant::now();
    while times.len() < 4 || start.elapsed().as_secs_f64() < measure.seconds {
        for step in sequences.iter().flat_map(|sequence| steps(std::slice::from_ref(sequence), usize::MAX)) {
            let start = Instant::now();
            trial.forward(&step)?;
            times.push(start.elapsed().as_secs_f64());
        }
    }

    times.remove(0); // warm-up
    times.sort_by(f64::total_cmp);
    let quantile = |fraction: f64| times.get(((times.len() - 1) as f64 * fraction) as usize);
    Ok(json!({ "median": quantile(0.5), "p95": quantile(0.95), "fastest": quantile(0.0), "times": times.len() }))
}
