//! `assay status`: shows the state of a gateway, its models and their replicas, as tables or JSON.

mod scores;
mod tables;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::future::pending;
use std::io::{self, IsTerminal as _};
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use client::{Endpoints, GatewayConnection, status_text};
use proto::v1;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::args;
use crate::connection;
use crate::screen;

/// The status of a gateway, with the facts that need other calls.
struct GatewayReport {
    /// The URL of the gateway.
    endpoint: String,
    status: v1::GetStatusResponse,
    /// The names of the models that `assay models sleep` has unloaded.
    asleep: Vec<String>,
    /// True if the rates are those since an earlier status, and not the gateway's own.
    has_measured_rates: bool,
}

const OTHER_GATEWAYS: &str = "\nRuns include the scores of the other gateways, usually up to 15 seconds ago.\n";

/// Runs the command.
pub(crate) fn run(args: &args::Status) -> Result<ExitCode> {
    let poller = StatusPoller { endpoints: Endpoints::new(args.gateways.endpoints()?)?, gateway: None, last: None };
    connection::runtime()?.block_on(watch(poller, args))
}

/// Shows the status once, or repeatedly until Ctrl-C.
async fn watch(mut poller: StatusPoller, args: &args::Status) -> Result<ExitCode> {
    let in_place = args.watch.is_some() && !args.json && io::stdout().is_terminal();
    let mut interrupted = pin!(interrupted(args.watch));

    loop {
        let result = tokio::select! {
            result = poller.read() => result,
            () = &mut interrupted => return Ok(ExitCode::SUCCESS),
        };

        let result = result.and_then(|mut report| select_runs(&mut report.status, args).map(|()| report));

        // With `--watch` an error does not end the command: the gateway may come back.
        let (exit_code, text) = match result {
            Ok(report) => {
                (if is_ready(&report.status) { 0 } else { crate::EXIT_SOME_FAILED }, render_report(report, args)?)
            }
            Err(error) if args.watch.is_none() => return Err(error),
            Err(error) if args.json => {
                tracing::warn!("{error:#}");
                (crate::EXIT_ERROR, String::new())
            }
            Err(error) => (crate::EXIT_ERROR, format!("{error:#}\n")),
        };
        let is_pipe_open = if in_place { screen::redraw(&text)? } else { screen::print(&text)? };

        let Some(interval) = args.watch.filter(|_| is_pipe_open) else { return Ok(ExitCode::from(exit_code)) };
        tokio::select! {
            () = sleep(interval) => {}
            () = &mut interrupted => return Ok(ExitCode::from(exit_code)),
        }
    }
}

/// Waits for Ctrl-C if `--watch` is set. Otherwise it never returns, and Ctrl-C ends the process.
async fn interrupted(watch: Option<Duration>) {
    if watch.is_none() || tokio::signal::ctrl_c().await.is_err() {
        pending::<()>().await;
    }
}

/// True if each model has a ready replica.
fn is_ready(status: &v1::GetStatusResponse) -> bool {
    status.models.iter().all(|model| model.replicas_ready > 0)
}

/// Removes the runs that the flags do not select.
fn select_runs(status: &mut v1::GetStatusResponse, args: &args::Status) -> Result<()> {
    if !args.selects_runs() {
        return Ok(());
    }
    // the models of parts have only tokens
    status.usage.retain(|usage| !usage.generations.is_empty());

    let is_selected = |usage: &v1::Usage| {
        args.tenant.as_ref().is_none_or(|name| *name == usage.tenant)
            && args.model.as_ref().is_none_or(|name| *name == usage.model)
    };
    if !status.runs().any(is_selected) {
        let flags = status.runs().map(|usage| format!("\n  --tenant {} --model {}", usage.tenant, usage.model));
        match String::from_iter(BTreeSet::from_iter(flags)).as_str() {
            "" => bail!("there is no run yet"),
            flags => bail!("there is no such run; these select one:{}", screen::visible_lines(flags)),
        }
    }
    status.usage.retain(is_selected);
    status.named_runs.retain(is_selected);
    Ok(())
}

fn render_report(report: GatewayReport, args: &args::Status) -> Result<String> {
    let json = StatusJson { ready: is_ready(&report.status), asleep: &report.asleep, status: &report.status };
    let note = if args.gateways.endpoint.len() > 1 { OTHER_GATEWAYS } else { "" };
    let render =
        if args.selects_runs() { |report: GatewayReport| tables::render_runs(&report.status) } else { render_text };
    Ok(match (args.json, args.watch) {
        (false, None) => render(report) + note,
        (false, Some(_)) => render(report) + note + "\n",
        (true, None) => serde_json::to_string_pretty(&json)? + "\n",
        (true, Some(_)) => serde_json::to_string(&json)? + "\n",
    })
}

/// Formats a report for people.
fn render_text(report: GatewayReport) -> String {
    let GatewayReport { endpoint, mut status, asleep, has_measured_rates } = report;

    // The gateway's own rate leaves out idle time, so it keeps its value after the last call.
    for model in status.models.iter_mut().filter(|model| !has_measured_rates && model.conversations == 0) {
        model.tokens_per_second = 0.0;
    }
    status.gateway = match status.gateway.as_str() {
        "gateway" => format!("at {endpoint}"),
        name => format!("{name} at {endpoint}"),
    };

    let mut text = tables::render(&status);
    if !status.registry_fault.is_empty() {
        let _ = writeln!(text, "\n{}", status.registry_fault);
    }
    for model in asleep {
        let _ = writeln!(text, "\n{model} is asleep: calls wait until `assay models wake`");
    }
    text
}

/// The status for scripts.
#[derive(Serialize)]
struct StatusJson<'a> {
    ready: bool,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    asleep: &'a [String],
    #[serde(flatten)]
    status: &'a v1::GetStatusResponse,
}

/// Replaces the gateway's own rates with those since an earlier status.
fn measure_since(status: &mut v1::GetStatusResponse, previous: &v1::GetStatusResponse, elapsed: Duration) {
    if previous.gateway != status.gateway || elapsed.is_zero() {
        return;
    }

    for model in &mut status.models {
        let previous_model = previous.models.iter().find(|previous_model| previous_model.name == model.name);
        // A lower count means that the gateway was restarted.
        if let Some(tokens) =
            previous_model.and_then(|previous_model| model.scored_tokens.checked_sub(previous_model.scored_tokens))
        {
            model.tokens_per_second = tokens as f64 / elapsed.as_secs_f64();
        }
    }
}

/// A client that polls the gateways.
struct StatusPoller {
    endpoints: Endpoints,
    gateway: Option<GatewayConnection>,
    /// The previous status, to compute rates.
    last: Option<(Instant, v1::GetStatusResponse)>,
}

// === impl StatusPoller ===

impl StatusPoller {
    /// Reads the status of the same gateway as before, or of the first that responds.
    async fn read(&mut self) -> Result<GatewayReport> {
        if let Some(gateway) = self.gateway.take()
            && let Ok(status) = gateway.status().await
        {
            return Ok(self.record(gateway, status).await);
        }

        let mut reasons = Vec::new();
        let mut hint = "; is the gateway up, and is this its port for gRPC?";
        for _ in 0..self.endpoints.count() {
            let (name, error) = match self.endpoints.dial().await {
                Ok(gateway) => match gateway.status().await {
                    Ok(status) => {
                        reasons.iter().for_each(|reason| tracing::warn!("a gateway is unreachable: {reason}"));
                        return Ok(self.record(gateway, status).await);
                    }
                    Err(error) => (gateway.name, error),
                },
                Err(failure) => failure,
            };

            // A gateway that refuses the key is up.
            if matches!(error.code(), Code::Unauthenticated | Code::PermissionDenied) {
                hint = "";
            }
            reasons.push(format!("{name}: {}", status_text(&error)));
        }
        bail!("{}{hint}", reasons.join("; "))
    }

    /// Remembers a gateway and its status. Returns the status with the rates since the previous one.
    async fn record(&mut self, gateway: GatewayConnection, mut status: v1::GetStatusResponse) -> GatewayReport {
        let now = Instant::now();
        let reported = status.clone();
        if let Some((last_time, last)) = &self.last {
            measure_since(&mut status, last, now - *last_time);
        }

        let asleep =
            status.models.iter().filter(|model| status.is_asleep(model)).map(|model| model.name.clone()).collect();
        let report =
            GatewayReport { endpoint: gateway.name.clone(), status, asleep, has_measured_rates: self.last.is_some() };
        self.last = Some((now, reported));
        self.gateway = Some(gateway);
        report
    }
}

#[cfg(test)]
mod tests;
