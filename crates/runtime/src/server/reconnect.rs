//! Asks clients to open a new connection, so that a load balancer can choose another server. No request fails for it.
//!
//! | client | it gets |
//! |---|---|
//! | HTTP/1 | `Connection: close` with its next response |
//! | a library of the gRPC project | GOAWAY: open calls continue, and new ones use a new connection |
//! | all | [`RECONNECT`] with each response |
//!
//! Other clients of HTTP/2, such as tonic, get no GOAWAY, because they fail a request that crosses it.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::header::USER_AGENT;
use axum::http::{HeaderMap, HeaderName};
use tokio::sync::watch;
use tokio::time::sleep;

/// A handle that asks the clients of a server to reconnect.
#[derive(Clone, Default)]
pub struct Reconnector(watch::Sender<Duration>);

/// The wish that the client of one connection reconnects; an extension of its requests.
#[derive(Clone, Default)]
pub struct Reconnect(Arc<ReconnectState>);

#[derive(Default)]
struct ReconnectState {
    is_due: AtomicBool,
    handles_goaway: AtomicBool,
}

/// Asks the client to replace its connection, so that the load spreads over all gateways.
pub const RECONNECT: HeaderName = HeaderName::from_static("x-assay-reconnect");

// === impl Reconnector ===

impl Reconnector {
    /// Asks the client of each open connection, at a random time within `spread`.
    pub fn ask_all(&self, spread: Duration) {
        self.0.send_replace(spread);
    }
}

// === impl Reconnect ===

impl Reconnect {
    /// Returns true if the client should reconnect.
    pub fn is_due(&self) -> bool {
        self.0.is_due.load(Ordering::Relaxed)
    }

    /// Learns the kind of client from the headers of a request.
    pub(super) fn observe(&self, headers: &HeaderMap) {
        let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
        self.0.handles_goaway.store(agent.split(' ').any(|product| product.starts_with("grpc-")), Ordering::Relaxed);
    }

    /// Becomes due when `reconnector` asks. Returns only if the client is to get GOAWAY.
    pub(super) async fn until_goaway(&self, reconnector: &Reconnector) {
        let mut requests = reconnector.0.subscribe();
        // the sender outlives this call
        let _ = requests.changed().await;
        let delay = requests.borrow().mul_f64(fastrand::f64());
        sleep(delay).await;

        self.0.is_due.store(true, Ordering::Relaxed);
        if !self.0.handles_goaway.load(Ordering::Relaxed) {
            pending::<()>().await;
        }
    }
}
