//! Propagates traces between processes, as W3C `traceparent` text.
//!
//! If [`telemetry`](crate::telemetry) exports no spans, [`current`] returns None and [`set_parent`] has no effect.

use axum::http::HeaderMap;
use opentelemetry::Context;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::TraceContextExt;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// The name of the HTTP header and of the gRPC metadata key.
pub const TRACEPARENT: &str = "traceparent";

/// The target of the spans for the stages of a request. They have the level `debug`, so that they cost nothing without
/// export and do not appear in a log at `info`. They are exported all the same.
pub const STAGE: &str = "stage";

/// Adapts a single `traceparent` to the propagator's header interface.
struct Header<'t>(&'t str);

/// Returns the context of the current span as a `traceparent`; None if there is none. It includes the flag for traces
/// that are not recorded, so that the other process does not start a trace of its own.
///
/// Call [`set_parent`] before this: the span's parent cannot change afterwards.
pub fn current() -> Option<String> {
    let context = Span::current().context();
    let span = context.span();
    let context = span.span_context();

    let flags = context.trace_flags().to_u8();
    context.is_valid().then(|| format!("00-{}-{}-{flags:02x}", context.trace_id(), context.span_id()))
}

/// Makes a span the child of another process's span. An invalid `traceparent` is ignored.
pub fn set_parent(span: &Span, traceparent: &str) {
    if span.is_disabled() {
        return;
    }
    if let Some(parent) = parse(traceparent) {
        // This fails without effect if no spans are exported or the span's context was already read.
        let _ = span.set_parent(parent);
    }
}

/// Returns the `traceparent` of a request, if it is valid.
pub fn from_headers(headers: &HeaderMap) -> Option<&str> {
    let traceparent = headers.get(TRACEPARENT)?.to_str().ok()?;
    parse(traceparent).map(|_| traceparent)
}

fn parse(traceparent: &str) -> Option<Context> {
    let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &Header(traceparent));
    context.span().span_context().is_valid().then_some(context)
}

// === impl Header ===

impl Extractor for Header<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        (key == TRACEPARENT).then_some(self.0)
    }

    fn keys(&self) -> Vec<&str> {
        vec![TRACEPARENT]
    }
}

#[cfg(test)]
mod tests;
