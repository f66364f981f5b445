//! Conversion of span contexts to and from text. The tests of `telemetry` check that a collector receives the same
//! context.

use axum::http::HeaderMap;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::subscriber::with_default;
use tracing::{Span, info_span};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry;

use super::{TRACEPARENT, current, from_headers, set_parent};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const UNSAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";

/// Texts that are not a valid `traceparent`.
const MALFORMED: [&str; 7] = [
    "",
    "00",
    "nonsense",
    "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
    "00-00000000000000000000000000000000-b7ad6b7169203331-01",
    "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
    "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
];

/// Runs a function with spans that are recorded but not exported.
fn traced(run: impl FnOnce()) {
    let provider = SdkTracerProvider::builder().build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("tests"));
    with_default(registry().with(layer), run);
}

/// Returns the context inside a span with this parent, and inside a child of that span.
fn contexts_inside(parent: &str) -> (Option<String>, Option<String>) {
    let span = info_span!("outer");
    set_parent(&span, parent);
    span.in_scope(|| (current(), info_span!("inner").in_scope(current)))
}

#[test]
fn no_traceparent_is_produced_without_tracing() {
    assert_eq!(current(), None);
    set_parent(&Span::none(), PARENT);
    assert_eq!(contexts_inside(PARENT), (None, None));
    with_default(registry(), || assert_eq!(contexts_inside(PARENT), (None, None)));
    traced(|| assert_eq!(current(), None, "outside of any span"));
}

#[test]
fn a_span_continues_the_trace_of_its_parent() {
    traced(|| {
        let (outer, inner) = contexts_inside(PARENT);
        let outer = outer.unwrap();
        let inner = inner.unwrap();
        assert!(outer.starts_with(&format!("00-{TRACE}-")) && outer.ends_with("-01"), "{outer}");
        assert!(inner.starts_with(&format!("00-{TRACE}-")), "{inner}");
        assert!(outer != inner && outer != PARENT, "{outer} {inner}");
        assert_eq!(outer.len(), PARENT.len());
        assert!(
            contexts_inside(&outer).0.unwrap().starts_with(&format!("00-{TRACE}-")),
            "what goes out comes in again"
        );
    });
}

#[test]
fn an_unsampled_trace_stays_unsampled() {
    traced(|| {
        let (outer, inner) = contexts_inside(UNSAMPLED);
        for traceparent in [outer.unwrap(), inner.unwrap()] {
            assert!(traceparent.contains(TRACE) && traceparent.ends_with("-00"), "{traceparent}");
        }
    });
}

#[test]
fn a_malformed_traceparent_is_ignored() {
    traced(|| {
        for text in MALFORMED {
            let context = contexts_inside(text).0.unwrap();
            assert!(!context.contains(TRACE), "{text:?} became {context}");
        }
    });
}

#[test]
fn a_parent_that_comes_too_late_is_ignored() {
    traced(|| {
        let span = info_span!("span");
        let before = span.in_scope(current).unwrap();
        set_parent(&span, PARENT);
        assert_eq!(span.in_scope(current).unwrap(), before);
    });
}

#[test]
fn only_a_valid_traceparent_is_read_from_headers() {
    let mut headers = HeaderMap::new();
    assert_eq!(from_headers(&headers), None);
    headers.insert(TRACEPARENT, PARENT.parse().unwrap());
    assert_eq!(from_headers(&headers).unwrap(), PARENT);
    for text in MALFORMED {
        headers.insert(TRACEPARENT, text.parse().unwrap());
        assert_eq!(from_headers(&headers), None, "{text:?}");
    }
}
