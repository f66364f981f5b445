//! The metrics of a process, in Prometheus's text format.
//!
//! Code records metrics with the macros of the `metrics` crate, which are re-exported here. They do nothing before
//! [`Metrics::install`]. A process has one recorder.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

pub use ::metrics::{counter, gauge, histogram};
use ::metrics::{describe_counter, describe_gauge, describe_histogram};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use metrics_process::Collector;

/// The metrics recorder of this process. Clones share it.
#[derive(Clone)]
pub struct Metrics {
    handle: PrometheusHandle,
}

/// The name, type and `HELP` text of a metric.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    name: &'static str,
    help: &'static str,
    kind: Kind,
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Counter,
    Gauge,
    /// The upper bounds of the buckets.
    Histogram(&'static [f64]),
}

/// An error that prevents the recording of metrics.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The buckets of a histogram are invalid.
    #[error("buckets of {metric}: {reason}")]
    Buckets {
        /// The name of the histogram.
        metric: String,
        /// The reason.
        reason: String,
    },
    /// Another recorder is already installed.
    #[error("another metrics recorder is already installed in this process: {0}")]
    AlreadyInstalled(String),
    /// The maintenance thread could not be started.
    #[error("cannot start the metrics upkeep thread: {0}")]
    Thread(io::Error),
}

static INSTALLED: Mutex<Option<Metrics>> = Mutex::new(None);

/// Interval at which measurements are folded into their histograms. This bounds their memory if no one scrapes them.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Metrics that every process records.
const PROCESS_METRICS: [Metric; 4] = [
    Metric::gauge("assay_build_info", "The version of Assay that runs; always 1"),
    Metric::gauge("assay_connections", "Connections of clients, of all ports"),
    Metric::counter(
        "assay_accept_errors_total",
        "Connections that could not be accepted, for want of descriptors mostly",
    ),
    Metric::counter("assay_log_lines_dropped_total", "Lines of the log that nobody read in time"),
];

// === impl Metric ===

impl Metric {
    /// Creates a counter, which only grows.
    pub const fn counter(name: &'static str, help: &'static str) -> Self {
        Self { name, help, kind: Kind::Counter }
    }

    /// Creates a gauge, which can rise and fall.
    pub const fn gauge(name: &'static str, help: &'static str) -> Self {
        Self { name, help, kind: Kind::Gauge }
    }

    /// Creates a histogram with these upper bounds of its buckets.
    pub const fn histogram(name: &'static str, help: &'static str, bounds: &'static [f64]) -> Self {
        Self { name, help, kind: Kind::Histogram(bounds) }
    }

    fn describe(&self) {
        match self.kind {
            Kind::Counter => describe_counter!(self.name, self.help),
            Kind::Gauge => describe_gauge!(self.name, self.help),
            Kind::Histogram(_) => describe_histogram!(self.name, self.help),
        }
    }
}

// === impl Metrics ===

impl Metrics {
    /// Installs the recorder, with these metrics and those of the process itself. Histograms that are not in the list
    /// are rendered as summaries.
    ///
    /// Further calls in the same process return the first recorder with its original buckets.
    ///
    /// # Errors
    /// [`Error`]. In this case nothing is recorded.
    pub fn install(metrics: &[Metric]) -> Result<Self, Error> {
        let mut installed = INSTALLED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(metrics) = &*installed {
            return Ok(metrics.clone());
        }

        let handle =
            builder(metrics)?.install_recorder().map_err(|error| Error::AlreadyInstalled(error.to_string()))?;
        let recorder = Self { handle };
        *installed = Some(recorder.clone());

        metrics.iter().chain(&PROCESS_METRICS).for_each(Metric::describe);
        gauge!("assay_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        Collector::default().describe();
        recorder.clone().start_upkeep()?;

        Ok(recorder)
    }

    /// Renders all metrics in Prometheus's text format.
    pub fn render(&self) -> String {
        Collector::default().collect();
        self.handle.render()
    }

    /// Starts the maintenance thread, which runs until the process ends. It works without a runtime.
    fn start_upkeep(self) -> Result<(), Error> {
        let upkeep = move || {
            loop {
                thread::sleep(UPKEEP_INTERVAL);
                self.handle.run_upkeep();
            }
        };
        thread::Builder::new().name("metrics".to_owned()).spawn(upkeep).map(drop).map_err(Error::Thread)
    }
}

fn builder(metrics: &[Metric]) -> Result<PrometheusBuilder, Error> {
    let mut builder = PrometheusBuilder::new();
    for Metric { name, kind, .. } in metrics {
        let Kind::Histogram(bounds) = kind else { continue };
        let invalid = |reason: String| Error::Buckets { metric: (*name).to_owned(), reason };
        if bounds.is_empty() || !bounds.is_sorted_by(|bound, next| bound < next) {
            return Err(invalid("expected one or more increasing bounds".to_owned()));
        }

        let matcher = Matcher::Full((*name).to_owned());
        builder = builder.set_buckets_for_metric(matcher, bounds).map_err(|error| invalid(error.to_string()))?;
    }
    Ok(builder)
}

#[cfg(test)]
mod tests;
