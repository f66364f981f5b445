//! Starts the services: `assay up`, `assay gateway`, `assay shard` and `assay config`. Each service reads its settings,
//! starts logs and metrics, builds its parts, serves, and drains. Invalid settings end it before it binds a port.

pub(crate) mod args;
mod config;
mod dtype_hint;
mod gateway;
mod shard;
mod up;

use std::cell::{Cell, OnceCell};
use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use ::shard::HostedModel;
use anyhow::{Context as _, Result};
use runtime::axum::Router;
use runtime::net::is_loopback;
use runtime::server::ConnectionLimits;
use runtime::telemetry::{self, Guard, Telemetry};
use runtime::{Ended, Health, Metrics, Network, Shutdown, descriptors, http};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub(crate) use self::config::run as config;
use self::dtype_hint::dtype_hint;
pub(crate) use self::gateway::{load_settings as gateway_settings, run as gateway};
pub(crate) use self::shard::{load_settings as shard_settings, run as shard};
pub(crate) use self::up::run as up;
use crate::EXIT_SOME_FAILED;

/// The common parts of every service process.
struct ServiceProcess {
    shutdown: Shutdown,
    metrics: Metrics,
    /// True if weights are read from disk, so that a step may take minutes.
    has_long_steps: Cell<bool>,
    /// The advice of a faster dtype, for a terminal that does not show the log.
    dtype_hint: OnceCell<String>,
    _telemetry: Guard,
}

/// Time after Ctrl-C for which a process with long steps still finishes accepted work.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(2);

// === impl ServiceProcess ===

impl ServiceProcess {
    /// Starts the log, the metrics and the signal handlers.
    fn start(service: &'static str, telemetry: &Telemetry) -> Result<Self> {
        let ansi = std::io::stderr().is_terminal();
        let guard = telemetry::init(telemetry, service, ansi)?;
        let metrics = Metrics::install(&[::gateway::METRICS, ::shard::METRICS].concat())?;

        let shutdown = Shutdown::on_signals().context("cannot watch for signals")?;
        descriptors::raise();
        Ok(Self { shutdown, metrics, has_long_steps: Cell::new(false), dtype_hint: OnceCell::new(), _telemetry: guard })
    }

    /// Runs a service until it ends.
    fn run(self, serve: impl AsyncFnOnce(&Self) -> Result<Ended>) -> Result<ExitCode> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start threads")?;
        let outcome = runtime.block_on(async {
            tokio::select! {
                outcome = serve(&self) => outcome,
                true = self.interrupts_long_steps() => Ok(Ended::GaveUp),
            }
        });

        // A thread may still be loading weights, and must not delay the exit.
        runtime.shutdown_background();
        outcome.map(|ended| match ended {
            Ended::Finished => ExitCode::SUCCESS,
            Ended::GaveUp => ExitCode::from(EXIT_SOME_FAILED),
        })
    }

    /// Notes if one of the models of the process reads weights from disk, and logs if another dtype is much faster.
    fn adapt_to<'a>(&self, models: impl IntoIterator<Item = &'a HostedModel>) {
        let workers: Vec<_> = models.into_iter().filter_map(|model| Some(&model.configured.as_ref()?.ranks)).collect();
        self.has_long_steps.set(workers.iter().any(|worker| worker.placement.reads_from_disk()));

        // the dtype is a setting of the process
        let compute = workers.iter().find_map(|worker| worker.computes.first());
        if let Some(hint) = compute.and_then(|compute| dtype_hint(compute, model::fastest_arithmetic)) {
            tracing::info!("{hint}");
            self.dtype_hint.get_or_init(|| hint);
        }
    }

    /// Waits for Ctrl-C and a moment longer. Returns true if the remaining work is to be given up.
    async fn interrupts_long_steps(&self) -> bool {
        let is_interrupted = tokio::signal::ctrl_c().await.is_ok();
        tokio::time::sleep(INTERRUPT_TIMEOUT).await;
        is_interrupted && self.has_long_steps.get()
    }

    /// Opens the admin port, unless it is disabled. It stays open while accepted requests are finished.
    async fn open_admin_port(
        &self,
        address: &str,
        health: &Health,
        extra_routes: Router,
    ) -> Result<Option<JoinHandle<()>>> {
        if address.is_empty() || address == "none" {
            return Ok(None);
        }

        let network = Network::tcp(None, None);
        let listener = network
            .listen(address)
            .await
            .with_context(|| format!("cannot listen on {address} for health and metrics (--http)"))?;
        tracing::info!(address = listener.address(), "http");
        if !is_loopback(listener.address()) {
            tracing::warn!(
                "anyone who can reach the admin port {} can read the metrics, which may name tenants: limit access to it \
                 with a firewall (docs/security.md)",
                listener.address()
            );
        }

        let routes = http::admin(self.metrics.clone(), health.clone()).merge(extra_routes);
        let server = network.server(ConnectionLimits::default()).serve(listener, routes, CancellationToken::new());
        Ok(Some(tokio::spawn(server)))
    }
}

/// Logs the ports and services that are unprotected.
fn warn_of_exposures(exposures: impl IntoIterator<Item = String>) {
    for exposure in exposures {
        tracing::warn!("{exposure}");
    }
}

/// Replaces a setting if the flag is set.
fn apply_flag<T>(setting: &mut T, flag: Option<T>) {
    if let Some(flag) = flag {
        *setting = flag;
    }
}
