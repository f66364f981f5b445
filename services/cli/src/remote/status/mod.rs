//! `assay status`: shows the state of a gateway, its models and their replicas, as tables or JSON.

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

/// Runs the command.
pub(crate) fn run(args: &args::Status) -> Result<ExitCode> {
    let observer = Observer { endpoints: Endpoints::new(args.gateways.endpoints()?)?, gateway: None, last: None };
    connection::runtime()?.block_on(watch(observer, args))
}

/// Shows the status once, or repeatedly until Ctrl-C.
async fn watch(mut observer: Observer, args: &args::Status) -> Result<ExitCode> {
    let in_place = args.watch.is_some() && !args.json && io::stdout().is_terminal();
    let mut interrupted = pin!(interrupted(args.watch));
    loop {
        let reading = tokio::select! {
            reading = observer.read() => reading,
            () = &mut interrupted => return Ok(ExitCode::SUCCESS),
        };
        let (code, text) = match (&reading, args.watch) {
            (Ok(reading), _) => (if is_ready(reading) { 0 } else { crate::SOME_FAILED }, shown(reading, args)?),
            (Err(_), None) => return reading.map(|_| ExitCode::SUCCESS),
            // keep watching: the gateway may come back
            (Err(error), Some(_)) if !args.json => (crate::WRONG_CALL, format!("{error:#}\n")),
            (Err(error), Some(_)) => {
                tracing::warn!("{error:#}");
                (crate::WRONG_CALL, String::new())
            }
        };
        // in a terminal, move to the upper left and clear the screen before each output
        let is_read = screen::print(&if in_place { format!("\x1b[H\x1b[J{text}") } else { text })?;
        let Some(pace) = args.watch.filter(|_| is_read) else { return Ok(ExitCode::from(code)) };
        tokio::select! {
            () = sleep(pace) => {}
            () = &mut interrupted => return Ok(ExitCode::from(code)),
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
fn is_ready(reading: &v1::GetStatusResponse) -> bool {
    reading.models.iter().all(|model| model.replicas_ready > 0)
}

fn shown(reading: &v1::GetStatusResponse, args: &args::Status) -> Result<String> {
    let json = Json { ready: is_ready(reading), reading };
    Ok(match (args.json, args.watch) {
        (false, None) => tables::of(reading),
        (false, Some(_)) => tables::of(reading) + "\n",
        (true, None) => serde_json::to_string_pretty(&json)? + "\n",
        (true, Some(_)) => serde_json::to_string(&json)? + "\n",
    })
}

/// The status for scripts.
#[derive(Serialize)]
struct Json<'a> {
    ready: bool,
    #[serde(flatten)]
    reading: &'a v1::GetStatusResponse,
}

/// Replaces the gateway's own rates with those since an earlier status.
fn measure_since(reading: &mut v1::GetStatusResponse, before: &v1::GetStatusResponse, elapsed: Duration) {
    if before.gateway != reading.gateway || elapsed.is_zero() {
        return;
    }
    for model in &mut reading.models {
        let then = before.models.iter().find(|then| then.name == model.name);
        // a lower count means that the gateway was restarted
        if let Some(tokens) = then.and_then(|then| model.scored_tokens.checked_sub(then.scored_tokens)) {
            model.tokens_per_second = tokens as f64 / elapsed.as_secs_f64();
        }
    }
}

/// A client that polls the gateways.
struct Observer {
    endpoints: Endpoints,
    gateway: Option<GatewayConnection>,
    /// The previous status, to compute rates.
    last: Option<(Instant, v1::GetStatusResponse)>,
}

// === impl Observer ===

impl Observer {
    /// Reads the status of the same gateway as before, or of the first that responds.
    async fn read(&mut self) -> Result<v1::GetStatusResponse> {
        if let Some(gateway) = self.gateway.take()
            && let Ok(read) = gateway.status().await
        {
            return Ok(self.keep(gateway, read));
        }
        let (mut reasons, mut hint) = (Vec::new(), "; is the gateway up, and is this its port for gRPC?");
        for _ in 0..self.endpoints.count() {
            let asked = match self.endpoints.dial().await {
                Ok(gateway) => match gateway.status().await {
                    Ok(read) => Ok((gateway, read)),
                    Err(why) => Err((gateway.name, why)),
                },
                Err(failed) => Err(failed),
            };
            match asked {
                Ok((gateway, read)) => return Ok(self.keep(gateway, read)),
                Err((name, status)) => {
                    if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) {
                        hint = "";
                    }
                    reasons.push(format!("{name}: {}", status_text(&status)));
                }
            }
        }
        bail!("{}{hint}", reasons.join("; "))
    }

    fn keep(&mut self, gateway: GatewayConnection, mut reading: v1::GetStatusResponse) -> v1::GetStatusResponse {
        let (now, fresh) = (Instant::now(), reading.clone());
        if let Some((then, last)) = &self.last {
            measure_since(&mut reading, last, now - *then);
        }
        self.last = Some((now, fresh));
        self.gateway = Some(gateway);
        reading
    }
}

#[cfg(test)]
mod tests;
