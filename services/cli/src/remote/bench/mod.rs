//! `assay bench`: puts load on a gateway and measures throughput and latency.

mod gateway_client;
mod report;
mod run;
mod schedule;
mod totals;
mod workload;

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use client::{Endpoints, RequestParams, status_text};
use proto::v1;
use runtime::Shutdown;
use tonic::Status;

use self::gateway_client::BenchClient;
use self::report::BenchReport;
use self::run::BenchRun;
use super::args::Bench;
use crate::{connection, screen};

/// Runs the command.
pub(crate) fn run(args: &Bench) -> Result<ExitCode> {
    // The file is created first, so that a wrong path fails before the measurement.
    let create = |path: &PathBuf| File::create(path).with_context(|| format!("cannot write {}", path.display()));
    let file = args.json.as_ref().map(create).transpose()?;

    let endpoints = Endpoints::new(args.gateways.endpoints()?)?;
    let names = endpoints.names().join(", ");
    let shutdown = Shutdown::on_signals().context("signals")?;

    let (model, totals) = connection::runtime()?.block_on(async {
        let (model, clients) = tokio::select! {
            connected = connect(endpoints, args) => connected?,
            () = shutdown.begun() => return Err(anyhow!("stopped before the load began")),
        };
        Ok((model, BenchRun::new(clients, args)?.run(&shutdown).await?))
    })?;

    let report = BenchReport::new(args, names, model, &totals);
    screen::print(&report.text())?;
    if let Some(mut file) = file {
        let text = serde_json::to_string_pretty(&report)? + "\n";
        file.write_all(text.as_bytes()).context("cannot write the results")?;
    }
    Ok(ExitCode::from(if report.all_scored() { 0 } else { crate::EXIT_SOME_FAILED }))
}

/// Connects to each gateway. Returns the name of the model and the clients.
async fn connect(mut endpoints: Endpoints, args: &Bench) -> Result<(String, Vec<Arc<BenchClient>>)> {
    let options = v1::Options { model: args.model.clone().unwrap_or_default(), ..v1::Options::default() };
    let mut terms =
        RequestParams { options, tenant: args.tenant.clone(), timeout: Some(args.timeout), ..RequestParams::default() };
    let failed = |name: &str, status: &Status| {
        anyhow!("{name}: {}: run `assay status --endpoint {name}` for details", status_text(status))
    };

    let mut model = String::new();
    let mut clients = Vec::new();
    for _ in 0..endpoints.count() {
        let gateway = endpoints.dial().await.map_err(|(name, status)| failed(&name, &status))?;
        let served = gateway.models().await.map_err(|status| failed(&gateway.name, &status))?;
        let chosen = gateway.select_model(served, &terms.options)?;
        ensure!(
            chosen.judge.is_empty(),
            "{} is a judge, and cannot be asked about random token ids: measure it on your own rows with `assay score \
             --stats`",
            chosen.name
        );

        // A model that serves features is measured too: they take as long as scores.
        terms.options.output = chosen.output;
        model = chosen.name;
        clients.push(Arc::new(BenchClient::new(gateway, terms.clone(), args.stream)));
    }
    Ok((model, clients))
}
