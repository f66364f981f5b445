//! `assay status`: shows the state of a gateway, its models and their replicas, as tables or JSON.

mod scores;
mod tables;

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

/// Moves a terminal's cursor to the upper left, and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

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

        // With `--watch` an error does not end the command: the gateway may come back.
        let (exit_code, text) = match result {
            Ok(status) => (if is_ready(&status) { 0 } else { crate::EXIT_SOME_FAILED }, render_status(&status, args)?),
            Err(error) if args.watch.is_none() => return Err(error),
            Err(error) if args.json => {
                tracing::warn!("{error:#}");
                (crate::EXIT_ERROR, String::new())
            }
            Err(error) => (crate::EXIT_ERROR, format!("{error:#}\n")),
        };
        let is_pipe_open = screen::print(&if in_place { format!("{CLEAR_SCREEN}{text}") } else { text })?;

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

fn render_status(status: &v1::GetStatusResponse, args: &args::Status) -> Result<String> {
    let json = StatusJson { ready: is_ready(status), status };
    Ok(match (args.json, args.watch) {
        (false, None) => tables::render(status),
        (false, Some(_)) => tables::render(status) + "\n",
        (true, None) => serde_json::to_string_pretty(&json)? + "\n",
        (true, Some(_)) => serde_json::to_string(&json)? + "\n",
    })
}

/// The status for scripts.
#[derive(Serialize)]
struct StatusJson<'a> {
    ready: bool,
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
    async fn read(&mut self) -> Result<v1::GetStatusResponse> {
        if let Some(gateway) = self.gateway.take()
            && let Ok(status) = gateway.status().await
        {
            return Ok(self.record(gateway, status));
        }

        let mut reasons = Vec::new();
        let mut hint = "; is the gateway up, and is this its port for gRPC?";
        for _ in 0..self.endpoints.count() {
            let (name, error) = match self.endpoints.dial().await {
                Ok(gateway) => match gateway.status().await {
                    Ok(status) => return Ok(self.record(gateway, status)),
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
    fn record(&mut self, gateway: GatewayConnection, mut status: v1::GetStatusResponse) -> v1::GetStatusResponse {
        let now = Instant::now();
        let reported = status.clone();
        if let Some((last_time, last)) = &self.last {
            measure_since(&mut status, last, now - *last_time);
        }

        self.last = Some((now, reported));
        self.gateway = Some(gateway);
        status
    }
}

#[cfg(test)]
mod tests;
