//! `assay plan`: estimates the replicas and GPUs that a load needs, and the cost of a million tokens.
//!
//! [`capacity`] does the arithmetic; this module reads the flags and the benchmark, and prints the report.

pub(crate) mod args;
mod capacity;
mod gpus;
mod models;
mod report;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use architecture::{Config, Output};
use serde::Deserialize;

use self::args::Plan;
use self::capacity::{DeploymentShape, Layout, PlanRequest, Speed, layouts};
use self::report::PlanReport;
use crate::screen;

/// The fields used from the output of `assay bench --json`.
#[derive(Deserialize)]
struct BenchFigures {
    computed_tokens_per_second: f64,
    /// The measured model; missing in files of older versions.
    #[serde(default)]
    model: Option<String>,
    #[serde(default)]
    gpu: Option<String>,
}

/// Minimum share of the roofline. Replicas under full load reach more with any model.
const MIN_ROOFLINE_SHARE: f64 = 0.01;

/// Runs the command.
pub(crate) fn run(args: &Plan) -> Result<ExitCode> {
    let report = build_report(args)?;
    let text = if args.json { serde_json::to_string_pretty(&report)? + "\n" } else { report.text() };
    screen::print(&text)?;
    Ok(ExitCode::from(if report.has_possible_layout() { 0 } else { crate::EXIT_SOME_FAILED }))
}

fn build_report(args: &Plan) -> Result<PlanReport> {
    let (model, config) = models::find(&args.model, args.output_kind.into())?;
    let mut request = args.request();
    request.compute().check(&config)?;

    let longest = request.work.tokens();
    let limit = config.max_positions;
    ensure!(longest <= limit, "conversations of {longest} tokens exceed the limit of {model}, which is {limit}");

    if let Some(path) = &args.bench {
        let measure = || {
            let bench = BenchFigures::read(path)?;
            bench.check(args.bench_model.as_deref().unwrap_or(&model), request.gpu.name)?;
            bench.speed(&config, &request, args.bench_on)
        };
        request.speed = measure().with_context(|| path.display().to_string())?;
    }

    let report = PlanReport::new(model, args.beside.clone(), &config, request, plan_layouts(args, &config, &request)?);
    if request.work.group == 1 {
        return Ok(report);
    }
    request.work.group = 1;
    Ok(report.with_singles(&plan_layouts(args, &config, &request)?))
}

/// Returns the layouts for a load, with the other models and the prefix cache of the flags.
fn plan_layouts(args: &Plan, config: &Config, request: &PlanRequest) -> Result<Vec<Layout>> {
    let mut layouts = layouts(config, request)?;
    for other in &args.beside {
        let (name, other) = models::find(other, Output::Score)?;
        layouts = layouts
            .into_iter()
            .map(|layout| layout.with_other_model(&name, &other, request))
            .collect::<Result<_, _>>()?;
    }

    let add_cache =
        |layout: Layout| layout.with_prefix_cache(args.prefix_cache, 1 + args.beside.len(), config, request);
    Ok(layouts.into_iter().map(add_cache).collect())
}

// === impl BenchFigures ===

impl BenchFigures {
    fn read(path: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(path)?;
        serde_json::from_str(&text).context("not a file written by `assay bench --json`")
    }

    /// Refuses measurements of another model or another GPU.
    fn check(&self, model: &str, gpu: &str) -> Result<()> {
        let name = |model: &str| model.rsplit('/').next().unwrap_or_default().to_owned();
        match &self.model {
            Some(measured) => ensure!(
                name(measured) == name(model),
                "it was measured with {measured}, not with {model}; if they are the same model, pass --bench-model \
                 {measured}"
            ),
            None => tracing::warn!("the benchmark does not name its model: assuming {model}"),
        }

        match &self.gpu {
            Some(measured) => ensure!(measured == gpu, "it was measured on {measured}, but --gpu is {gpu}"),
            None => tracing::warn!(
                "the benchmark does not name its GPUs: assuming {gpu}; record them with `assay bench --gpu`"
            ),
        }
        Ok(())
    }

    /// Returns the speed of the measured deployment.
    fn speed(&self, config: &Config, request: &PlanRequest, deployment: DeploymentShape) -> Result<Speed> {
        config.check_world_size(deployment.ranks)?;
        let speed = Speed::measured(config, request, self.computed_tokens_per_second, deployment);

        // Files that name the GPU are trusted to be of a full load.
        let min_share = if self.gpu.is_some() { f64::MIN_POSITIVE } else { MIN_ROOFLINE_SHARE };
        ensure!(
            (min_share..=1.0).contains(&speed.share),
            "{:.0} computed tokens/s are {:.2} % of what {} can do: check that --gpu and --bench-on match the \
             benchmark, as --dtype must, and that it ran at full load",
            self.computed_tokens_per_second,
            speed.share * 100.0,
            request.gpu.name
        );
        Ok(speed)
    }
}

#[cfg(test)]
mod tests;
