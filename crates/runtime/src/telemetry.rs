//! The log of a process on stderr, and the export of its spans to an OpenTelemetry collector.
//!
//! Neither blocks the program. The log is written by its own thread. Spans are exported in batches by a separate small
//! runtime. Spans are dropped while the collector cannot be reached; the log reports once that it is gone, and once
//! that it is back.

mod escape;
mod queue;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry::Key;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{RetryPolicy, WithExportConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{ClientTlsConfig, Endpoint};
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, dispatcher};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt, registry};

use self::escape::{EscapedFields, EscapedLines};
use self::queue::{Flush, LogQueue};
use crate::{net, trace};

/// Settings for the log and for traces.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Telemetry {
    /// The log filter: error, warn, info, debug, or directives such as info,gateway=debug. It does not affect traces:
    /// spans are exported from info on, and the stages of a request from debug on.
    pub log: String,
    /// The log format: brief, text or json.
    pub format: Format,
    /// The address of a collector that accepts traces by OTLP over gRPC.
    #[schemars(example = "http://127.0.0.1:4317")]
    pub otlp: Option<String>,
}

/// The format of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// One line for people at a terminal, with level and message.
    Brief,
    /// One line for people, with time, level, target and message.
    #[default]
    Text,
    /// One JSON object for programs.
    Json,
}

/// An error that prevents logging or tracing.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The log filter is invalid.
    #[error("log filter {filter:?}: {reason}")]
    Filter {
        /// The filter.
        filter: String,
        /// The reason.
        reason: String,
    },
    /// The address of the collector is invalid.
    #[error("otlp endpoint {endpoint:?}: {reason}")]
    Endpoint {
        /// The address.
        endpoint: String,
        /// The reason.
        reason: String,
    },
    /// The thread for the log or for the export of spans could not be started.
    #[error("cannot start the telemetry runtime: {0}")]
    Runtime(io::Error),
    /// The log has already been started.
    #[error("logging is already initialized")]
    Started,
}

/// Flushes the last spans and log lines when it is dropped. This takes a few seconds at most.
#[must_use = "dropping the guard stops the export of spans"]
pub struct Guard {
    spans: Option<SpanExport>,
    log: Option<Flush>,
}

struct SpanExport {
    provider: SdkTracerProvider,
    runtime: Runtime,
}

/// An exporter that logs once when it starts to fail, and once when it recovers.
#[derive(Debug)]
struct LoggingExporter<E> {
    exporter: E,
    endpoint: String,
    is_failing: AtomicBool,
}

/// Timeout for connecting to the collector and for each call.
const COLLECTOR_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for exporting the last spans when the process ends.
const LAST_FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

// === impl Telemetry ===

impl Default for Telemetry {
    fn default() -> Self {
        Self { log: "info".to_owned(), format: Format::Text, otlp: None }
    }
}

/// Starts the log, and the export of spans under the name `service` if a collector is set. `ansi` enables colours,
/// except in JSON. Call this first in a process. It needs no runtime.
///
/// # Errors
/// If the filter or the endpoint is invalid, or the log has already been started. An unreachable collector is no error.
pub fn init(telemetry: &Telemetry, service: &'static str, ansi: bool) -> Result<Guard, Error> {
    let (queue, flush) = LogQueue::start(io::stderr()).map_err(Error::Runtime)?;
    let (log, mut guard) = build(telemetry, service, ansi, queue)?;
    dispatcher::set_global_default(log).map_err(|_| Error::Started)?;
    guard.log = Some(flush);
    Ok(guard)
}

/// Builds the log and the export of spans without installing them.
fn build<W>(telemetry: &Telemetry, service: &'static str, ansi: bool, writer: W) -> Result<(Dispatch, Guard), Error>
where
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    let filter = EnvFilter::try_new(&telemetry.log)
        .map_err(|error| Error::Filter { filter: telemetry.log.clone(), reason: error.to_string() })?;

    let log = fmt::layer().with_writer(writer).with_ansi(ansi);
    let log = match telemetry.format {
        Format::Brief => log.fmt_fields(EscapedFields).without_time().with_target(false).boxed(),
        Format::Text => log.fmt_fields(EscapedFields).boxed(),
        Format::Json => log.json().flatten_event(true).with_current_span(false).map_event_format(EscapedLines).boxed(),
    };
    let log = registry().with(log.with_filter(filter));

    let Some(endpoint) = &telemetry.otlp else {
        return Ok((Dispatch::new(log), Guard { spans: None, log: None }));
    };

    let spans = SpanExport::export_to(endpoint, service)?;
    let tracer = spans.provider.tracer(service);
    let layer = tracing_opentelemetry::layer().with_tracer(tracer).with_threads(false);
    let exported = Targets::new().with_default(LevelFilter::INFO).with_target(trace::STAGE, LevelFilter::DEBUG);
    Ok((Dispatch::new(log.with(layer.with_filter(exported))), Guard { spans: Some(spans), log: None }))
}

// === impl SpanExport ===

impl SpanExport {
    fn export_to(endpoint: &str, service: &'static str) -> Result<Self, Error> {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("telemetry").enable_all().build();
        let runtime = runtime.map_err(Error::Runtime)?;

        let guard = runtime.enter();
        let exporter = exporter(endpoint);
        drop(guard);
        let exporter = match exporter {
            Ok(exporter) => {
                LoggingExporter { exporter, endpoint: endpoint.to_owned(), is_failing: AtomicBool::new(false) }
            }
            Err(error) => {
                // Dropping the runtime would block, which is not allowed if this is called from another runtime.
                runtime.shutdown_background();
                return Err(Error::Endpoint { endpoint: endpoint.to_owned(), reason: error.to_string() });
            }
        };

        let resource = resource(service);
        let provider = SdkTracerProvider::builder().with_resource(resource).with_batch_exporter(exporter).build();
        Ok(Self { provider, runtime })
    }
}

/// Returns the OpenTelemetry resource of the process. `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES`, which the SDK
/// reads, take precedence over `service`.
fn resource(service: &'static str) -> Resource {
    let from_environment = Resource::builder().build();
    if is_named(&from_environment) { from_environment } else { Resource::builder().with_service_name(service).build() }
}

/// Returns true if the service name is not the SDK's default.
fn is_named(resource: &Resource) -> bool {
    resource.get(&Key::new("service.name")).is_some_and(|name| !name.as_str().starts_with("unknown_service"))
}

fn exporter(endpoint: &str) -> Result<opentelemetry_otlp::SpanExporter, Box<dyn std::error::Error>> {
    let mut collector =
        Endpoint::from_shared(endpoint.to_owned())?.connect_timeout(COLLECTOR_TIMEOUT).timeout(COLLECTOR_TIMEOUT);
    let has_port = collector.uri().port().is_some();
    match collector.uri().scheme_str() {
        Some("http") if has_port => {}
        Some("https") if has_port => collector = collector.tls_config(ClientTlsConfig::new().with_native_roots())?,
        _ => return Err("expected an address such as http://127.0.0.1:4317".into()),
    }

    let channel = collector.connect_with_connector_lazy(tower::service_fn(net::connect));
    // Retries would delay the end of a process whose collector cannot be reached. Its last spans may be lost.
    let no_retries = RetryPolicy::default().with_max_retries(0);
    let exporter = opentelemetry_otlp::SpanExporter::builder().with_tonic().with_retry_policy(no_retries);
    Ok(exporter.with_channel(channel).with_timeout(COLLECTOR_TIMEOUT).build()?)
}

// === impl Guard ===

impl Guard {
    /// Exports the spans that have ended so far. Blocks for a few seconds at most.
    pub fn flush(&self) {
        if let Some(spans) = &self.spans {
            // Errors were already logged.
            let _ = spans.provider.force_flush();
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(SpanExport { provider, runtime }) = self.spans.take() {
            let _ = provider.shutdown_with_timeout(LAST_FLUSH_TIMEOUT);
            runtime.shutdown_background();
        }
        drop(self.log.take());
    }
}

// === impl LoggingExporter ===

impl<E: SpanExporter> SpanExporter for LoggingExporter<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let outcome = self.exporter.export(batch).await;
        let was_failing = self.is_failing.swap(outcome.is_err(), Ordering::Relaxed);
        match &outcome {
            Err(error) if !was_failing => {
                tracing::warn!(endpoint = self.endpoint, %error, "dropping spans until the collector recovers");
            }
            Ok(()) if was_failing => tracing::info!(endpoint = self.endpoint, "the collector accepts spans again"),
            _ => {}
        }
        outcome
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

#[cfg(test)]
mod tests;
