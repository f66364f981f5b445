//! Runs checks and measurements on a GPU for tests/gpu/run.py. Each finding is a line of JSON on standard output.
//!
//!     gpu device  --device cuda:0
//!     gpu kernels --device cuda:0 [--only A,B] [--config config.json --step-tokens N]
//!     gpu ptx     --device cuda:0
//!     gpu algorithms --device cuda:0 --config config.json --step-tokens N
//!     gpu golden  --device cuda:0 --golden DIR [--checkpoints A,B] [--rows N]
//!     gpu bits    --device cuda:0 --golden DIR [--checkpoints A,B] [--rows N] --config config.json --step-tokens N [--sweep N]
//!     gpu tp2     --device cuda:0,0 --golden DIR [--checkpoints A,B] [--rows N]
//!     gpu full-step --device cuda:0,1 --config config.json --step-tokens N --rounds N --nccl-multiprocessors N
//!     gpu labels  --device cuda:0,1 --golden DIR [--rows N] [--config config.json --step-tokens N]
//!     gpu nccl    --device cuda:0
//!     gpu load    --device cuda:0 --model DIR
//!     gpu load-check --device cuda:0 --model DIR
//!     gpu hash    --device cuda:0 --name TENSOR
//!     gpu speed   --device cuda:0 --work FILE
//!
//! `--device host` runs the same kernels on the CPU.

mod args;
mod bits;
mod checkpoint;
mod full_step;
mod golden;
mod labels;
mod ranks;
mod report;
mod speed;
mod work;

use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, bail};
use collective::Solo;
use model::trial::{self, Trial};
use model::{Arithmetic, Compute, Dtype, LoadCheck, Model, Output, Pass};
use serde_json::json;

use crate::args::Args;
use crate::checkpoint::Checkpoint;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let args = Args::parse(std::env::args().skip(1))?;
    match args.command() {
        "device" => report::line(&trial::describe(args.device()?)?),
        "kernels" => kernels(&args),
        "ptx" => report_checks(trial::check_portable_ptx(args.device()?)?),
        "algorithms" => algorithms(&args),
        "golden" => golden::one_rank(&args),
        "bits" => bits::run(&args),
        "tp2" => golden::two_ranks(&args),
        "full-step" => full_step::run(&args),
        "labels" => labels::run(&args),
        "nccl" => report::line(&json!({ "one_rank": trial::check_nccl(args.device()?)? })),
        "load" => load(&args),
        "load-check" => load_check(&args),
        "hash" => hash(&args),
        "speed" => speed::run(&args),
        other => bail!("{other:?} is no command: see tests/gpu/main.rs"),
    }
}

/// Checks every kernel. With a model's config, also checks matmuls of its shapes for a full step.
fn kernels(args: &Args) -> Result<()> {
    let only = args.text("only").map_or_else(|_| Vec::new(), |only| only.split(',').collect());
    report_checks(trial::check_kernels(args.device()?, &only)?)?;
    if let Ok(config) = args.path("config") {
        let config = checkpoint::config(&config)?;
        for dtype in [Dtype::Bf16, Dtype::F32] {
            let compute = Compute {
                device: args.device()?,
                dtype,
                step_tokens: args.number("step-tokens")?,
                ..Compute::default()
            };
            report_checks(trial::check_products(compute, &config)?)?;
        }
    }
    Ok(())
}

/// Tries the algorithms that the matmul library suggests for steps of many sizes.
fn algorithms(args: &Args) -> Result<()> {
    let config = checkpoint::config(&args.path("config")?)?;
    // in f32, which is not used in production, a trial takes seconds
    let step_sizes =
        [(Dtype::Bf16, &[8192, 1, 16, 64, 128, 256, 512, 1024, 2048, 4096][..]), (Dtype::F32, &[8192, 1024, 128])];
    for (dtype, rows) in step_sizes {
        let compute =
            Compute { device: args.device()?, dtype, step_tokens: args.number("step-tokens")?, ..Compute::default() };
        let report_algorithm = &mut |algorithm: trial::AlgorithmTrial| {
            let line = report::line(&json!({ "dtype": dtype.to_string(), "algorithm": algorithm }));
            line.map_err(|error| model::Error::Device(format!("standard output: {error}")))
        };
        trial::try_algorithms(compute, &config, rows, report_algorithm)?;
    }
    Ok(())
}

fn report_checks(checks: Vec<trial::Check>) -> Result<()> {
    for check in checks {
        report::line(&json!({
            "check": check.name,
            "worst": check.worst,
            "largest": check.largest,
            "tolerance": check.tolerance,
            "holds": check.holds(),
        }))?;
    }
    Ok(())
}

/// Prints the first random weights of a tensor, as the device generates them.
fn hash(args: &Args) -> Result<()> {
    let name = args.text("name")?;
    report::line(&json!({ "name": name, "numbers": trial::random_weights(args.device()?, Dtype::Bf16, name, 64)? }))
}

/// Loads a checkpoint in bf16, as a server does, and measures the speed.
fn load(args: &Args) -> Result<()> {
    let checkpoint = Checkpoint::open(&args.path("model")?)?;
    let bytes = checkpoint.bytes()?;
    let compute = Compute { device: args.device()?, dtype: Dtype::Bf16, step_tokens: 512, ..Compute::default() };

    let start = Instant::now();
    let prepared_device = Trial::prepare(compute, &checkpoint.config, Arc::new(Solo))?;
    let prepare_seconds = start.elapsed().as_secs_f64();
    let loaded = prepared_device.load(&checkpoint.files)?;
    let seconds = start.elapsed().as_secs_f64() - prepare_seconds;
    drop(loaded);

    report::line(&json!({
        "bytes": bytes,
        "prepared_in": prepare_seconds,
        "seconds": seconds,
        "gb_per_s": bytes as f64 / seconds / 1e9,
    }))
}

/// Measures the difference from the CPU that the check at load finds in each dtype. The model needs no reward head.
fn load_check(args: &Args) -> Result<()> {
    const STEP_TOKENS: usize = 512;
    let Checkpoint { config, files, .. } = Checkpoint::open_for(Output::Features, &args.path("model")?)?;
    let files = files.into();
    let device = args.device()?;

    let floats = trial::dtypes(device)?.iter().map(|&dtype| Compute::new(device, Some(dtype), STEP_TOKENS));
    let int8 = Compute::new(device, None, STEP_TOKENS)?.with_arithmetic(Arithmetic::Int8);
    for compute in floats.chain(trial::has_int8(device)?.then_some(int8)) {
        let compute = compute?;
        if compute.check(&config).is_err() {
            continue;
        }

        let check = LoadCheck::new(&config, &files, &compute)?;
        let (model, _) = Model::load(&config, &files, Arc::new(Solo), &compute)?;
        let ranks = [model.submit_pass(&check.parts()[0], Pass::LoadCheck)?.wait()?];
        let outputs = (0..ranks[0].len()).map(|index| tests::add_up(&ranks, index)).collect::<Result<Vec<_>, _>>()?;
        report::line(&json!({ "dtype": compute.dtype_name(), "error": check.error(&outputs) }))?;
    }
    Ok(())
}
