//! The server behind every port: HTTP/1.1 and HTTP/2, with or without TLS, for one router. [`ConnectionLimits`] bounds the
//! connections, the memory and the time that clients can occupy.
//! tonic's server lacks timeouts for headers and a limit on connections. `axum::serve` lacks TLS, and closes no idle
//! connections.
//!
//! Each connection occupies a slot. While it has no open request, the slot has a deadline for the next event: the TLS
//! handshake, the first request head, or the next request. A connection that misses its deadline is closed. When all
//! slots are taken, the connection that has been idle longest is closed for a new one. So idle clients cannot lock
//! others out.

mod bodies;
mod decompress;
mod ledger;
mod reconnect;
mod slots;
mod watches;

use std::convert::Infallible;
use std::io;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::header::CONNECTION;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Version};
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, copy, sink};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::Service as _;

use self::bodies::BodyLimiter;
pub use self::bodies::{BodyLimits, BodyReservation, RESERVE_TIMEOUT, Refused, TenantResolver};
use self::ledger::HeldBytes;
pub use self::ledger::{Ledger, Permit};
pub use self::reconnect::{RECONNECT, Reconnect, Reconnector};
use self::slots::{ConnectionSlot, ConnectionSlots, OpenRequest};
use self::watches::Watch;
use crate::config::{BytesText, DurationText};
use crate::metrics::{counter, gauge};
use crate::net::{HTTP2_PREFACE, IncomingConnection, Listener, Network, Pings};

/// The limits of a port's connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ConnectionLimits {
    /// Maximum number of connections. Further ones replace idle ones, or wait.
    pub most: NonZeroUsize,
    /// Maximum number of concurrent TLS handshakes. Further ones wait, but not for slow clients.
    pub handshakes: NonZeroUsize,
    /// Timeout for a TLS handshake.
    #[serde(with = "DurationText")]
    pub handshake: Duration,
    /// Timeout for receiving the head of a request. It starts with the connection for the first request, and with
    /// the first byte for later ones over HTTP/1.1. Every 1,024 open connections add it to all timeouts here.
    #[serde(with = "DurationText")]
    pub head: Duration,
    /// Maximum size of a request head; at least 8 KiB.
    #[serde(with = "BytesText")]
    pub head_size: usize,
    /// Time after which a connection without requests is closed.
    #[serde(with = "DurationText")]
    pub idle: Duration,
    /// Maximum number of concurrent requests on an HTTP/2 connection.
    pub streams: u32,
}

/// A server for the connections of one port.
pub struct Server {
    limits: ConnectionLimits,
    pings: Pings,
    tls: Option<watch::Receiver<Arc<ServerConfig>>>,
    handshakes: Semaphore,
    limiter: Arc<BodyLimiter>,
    /// Cancelled when HTTP/1 connections are no longer kept open after a response.
    lame_duck: CancellationToken,
    reconnector: Reconnector,
}

/// The reasons for which a connection is to end, as its requests see them.
#[derive(Clone)]
struct EndSignals {
    lame_duck: CancellationToken,
    closing: CancellationToken,
    reconnect: Reconnect,
}

/// The protocol of a connection, as far as it is known.
enum DetectedProtocol {
    /// Number of bytes that matched the HTTP/2 preface so far.
    Preface(usize),
    Http1,
    Http2,
}

/// The id that the client sent in this header, or else a new id. gRPC responses and the trace have it too.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Interval of the search for expired connections.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for closing a connection without open requests.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a TLS handshake lets the next one begin, so that slow clients keep nobody out.
const MAX_HANDSHAKE_TURN: Duration = Duration::from_millis(50);

/// Pause after a failed `accept`, which usually means that no file descriptors are left.
const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(100);
/// Number of idle connections that are closed after a failed `accept`, to free file descriptors.
const CONNECTIONS_CLOSED_ON_ERROR: usize = 16;
/// Minimum time between two warnings about a full port or a failed `accept`.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The smallest limit on a request head that hyper accepts.
const MIN_HEAD_BYTES: usize = 8 << 10;
/// Maximum length of a request id.
const MAX_REQUEST_ID_BYTES: usize = 128;

/// Flow-control window of a stream: the bytes that a client may send before they are read.
const STREAM_WINDOW: u32 = 128 << 10;
/// A connection's window has room for this many streams beyond the maximum.
const SPARE_STREAMS: u32 = 8;
/// The maximum window size of HTTP/2.
const MAX_WINDOW: u32 = (1 << 31) - 1;
/// Maximum number of reset streams that the server has not yet processed, as a multiple of the concurrent requests.
const PENDING_RESETS_PER_STREAM: u32 = 8;

// === impl ConnectionLimits ===

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            most: NonZeroUsize::MIN.saturating_add(16_383),
            handshakes: NonZeroUsize::MIN.saturating_add(255),
            handshake: Duration::from_secs(10),
            head: Duration::from_secs(10),
            head_size: 64 << 10,
            idle: Duration::from_secs(300),
            streams: 256,
        }
    }
}

// === impl Network ===

impl Network {
    /// Creates a server with these limits for the listeners of this network.
    pub fn server(&self, limits: ConnectionLimits) -> Server {
        Server {
            limits,
            pings: self.pings(),
            tls: self.server_tls(),
            handshakes: Semaphore::new(limits.handshakes.get().min(Semaphore::MAX_PERMITS)),
            limiter: Arc::new(BodyLimiter::new(BodyLimits::default())),
            lame_duck: CancellationToken::new(),
            reconnector: Reconnector::default(),
        }
    }
}

// === impl Server ===

impl Server {
    /// Replaces the limits on the memory for request bodies.
    #[must_use]
    pub fn with_body_limits(self, limits: BodyLimits) -> Self {
        Self { limiter: Arc::new(BodyLimiter::new(limits)), ..self }
    }

    /// Sends `Connection: close` over HTTP/1 once `lame_duck` is cancelled. HTTP/1 has no other way to announce a
    /// shutdown, and a request that crosses the closing of an idle connection is lost.
    #[must_use]
    pub fn with_lame_duck(self, lame_duck: CancellationToken) -> Self {
        Self { lame_duck, ..self }
    }

    /// Returns a handle that asks the clients to reconnect.
    pub fn reconnector(&self) -> Reconnector {
        self.reconnector.clone()
    }

    /// Serves requests until `shutdown` is cancelled, and then finishes the open ones. If the future is dropped, the
    /// connections shut down in the same way in the background.
    pub fn serve(self, listener: Listener, router: Router, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        // boxed, because each crate that awaits an `async fn` compiles it again, with all of hyper
        Box::pin(self.accept(listener, router, shutdown))
    }

    async fn accept(self, mut listener: Listener, router: Router, shutdown: CancellationToken) {
        let server = Arc::new(self);
        let slots = ConnectionSlots::new(server.limits.most);
        let closing = shutdown.child_token();
        let connections = TaskTracker::new();
        let _close_on_drop = closing.clone().drop_guard();

        let mut sweep = interval(SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);

        // an accepted connection that waits for a free slot
        let mut pending = None;
        let mut last_warning = None;
        while !closing.is_cancelled() {
            match pending.take() {
                // a new connection replaces an idle one, if there is any
                Some(connection) if slots.is_full() => {
                    if is_warning_due(&mut last_warning) {
                        tracing::warn!(
                            "the port is full, so new connections replace idle ones or wait: raise connections.most"
                        );
                    }
                    slots.close_idle(1);
                    pending = Some(connection);
                }
                Some(connection) => {
                    let server = Arc::clone(&server);
                    let router = router.clone();
                    let slot = Arc::new(slots.take(server.limits.head));
                    let closing = closing.clone();
                    connections.spawn(async move {
                        gauge!("assay_connections").increment(1.0);
                        let open = server.open(connection, &slot);
                        if let Some(Some(io)) = closing.run_until_cancelled(open).await {
                            server.serve_requests(io, slot, router, closing).await;
                        }
                        gauge!("assay_connections").decrement(1.0);
                    });
                }
                None => {}
            }

            tokio::select! {
                () = closing.cancelled() => {}
                _ = sweep.tick() => slots.sweep(server.limits.head),
                () = slots.changed(), if pending.is_some() => {}
                accepted = listener.accept(), if pending.is_none() => match accepted {
                    Ok(connection) => pending = Some(connection),
                    Err(error) => handle_accept_error(&error, &slots, &mut last_warning).await,
                },
            }
        }

        // refuse new connections, and keep closing idle ones until all are gone
        drop(listener);
        connections.close();
        let mut all_closed = pin!(connections.wait());
        loop {
            tokio::select! {
                () = &mut all_closed => return,
                _ = sweep.tick() => slots.sweep(server.limits.head),
            }
        }
    }

    /// Performs the TLS handshake if the port uses TLS. Returns None if it fails.
    async fn open(&self, connection: IncomingConnection, slot: &ConnectionSlot) -> Option<impl Io> {
        let Some(tls) = &self.tls else { return Some(Either::Left(connection)) };
        let acceptor = TlsAcceptor::from(Arc::clone(&tls.borrow()));

        // the client is not idle while it waits for its turn
        slot.clear_timeout();
        let turn = self.handshakes.acquire().await.ok()?;
        slot.set_timeout(self.limits.handshake);

        let handshake = async {
            // boxed, so that the task of every connection does not keep room for it
            let mut handshake = Box::pin(accept_tls(&acceptor, connection));
            if let Ok(accepted) = timeout(MAX_HANDSHAKE_TURN, &mut handshake).await {
                return accepted;
            }
            drop(turn);
            handshake.await
        };
        let accepted = tokio::select! {
            accepted = handshake => accepted,
            () = slot.expired() => Err(io::ErrorKind::TimedOut.into()),
        };

        slot.set_timeout(self.limits.head);
        let stream = accepted.inspect_err(|error| tracing::debug!(%error, "a TLS handshake failed")).ok()?;
        Some(Either::Right(Box::new(stream)))
    }

    /// Serves the requests of a connection.
    async fn serve_requests(&self, io: impl Io, slot: Arc<ConnectionSlot>, router: Router, closing: CancellationToken) {
        let ConnectionLimits { head, idle, .. } = self.limits;

        let mut protocol = DetectedProtocol::Preface(0);
        let reader_slot = Arc::clone(&slot);
        let io = InspectReader::new(io, move |bytes: &[u8]| {
            protocol.observe(bytes);
            match protocol {
                DetectedProtocol::Preface(_) => {}
                DetectedProtocol::Http1 => reader_slot.start_head(head),
                DetectedProtocol::Http2 => reader_slot.start_http2(idle),
            }
        });

        let request_slot = Arc::clone(&slot);
        let limiter = Arc::clone(&self.limiter);
        let reconnect = Reconnect::default();
        let signals =
            EndSignals { lame_duck: self.lame_duck.clone(), closing: closing.clone(), reconnect: reconnect.clone() };
        let connection_bytes = HeldBytes::default();
        let service = service_fn(move |request| {
            let (request, reservation) = limiter.admit(request, &connection_bytes);
            handle_request(router.clone(), request, request_slot.start_request(idle), reservation, signals.clone())
        });

        let builder = self.builder();
        let mut connection = pin!(builder.serve_connection(TokioIo::new(io), service));
        tokio::select! {
            // a request that has arrived is read first, however late this task runs
            biased;
            // errors of a connection concern only its client
            _ = connection.as_mut() => return,
            () = closing.cancelled() => {}
            () = slot.expired() => {}
            () = reconnect.until_goaway(&self.reconnector) => {}
        }

        connection.as_mut().graceful_shutdown();
        let grace_period = async {
            slot.expired().await;
            sleep(CLOSE_TIMEOUT).await;
            while slot.has_requests() {
                sleep(CLOSE_TIMEOUT).await;
            }
        };
        tokio::select! {
            _ = connection => {}
            () = grace_period => {}
        }
    }

    fn builder(&self) -> Builder<TokioExecutor> {
        let ConnectionLimits { head_size, streams, .. } = self.limits;

        let mut builder = Builder::new(TokioExecutor::new());
        // hyper's own timer would also run while a connection is idle
        builder.http1().header_read_timeout(None).max_buf_size(head_size.max(MIN_HEAD_BYTES));

        builder
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(self.pings.interval)
            .keep_alive_timeout(self.pings.timeout)
            .initial_stream_window_size(STREAM_WINDOW)
            // streams whose bodies are not read leave room for other requests
            .initial_connection_window_size(
                streams.saturating_add(SPARE_STREAMS).saturating_mul(STREAM_WINDOW).min(MAX_WINDOW),
            )
            .max_header_list_size(u32::try_from(head_size).unwrap_or(u32::MAX))
            .max_pending_accept_reset_streams(streams.saturating_mul(PENDING_RESETS_PER_STREAM) as usize)
            .max_concurrent_streams(streams);
        builder
    }
}

/// A byte stream that carries requests.
trait Io: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<I: AsyncRead + AsyncWrite + Unpin + Send + 'static> Io for I {}

/// Performs the server's part of a TLS handshake.
async fn accept_tls(tls: &TlsAcceptor, connection: IncomingConnection) -> io::Result<TlsStream<IncomingConnection>> {
    match tls.accept(connection).into_fallible().await {
        Ok(stream) => Ok(stream),
        Err((error, mut connection)) => {
            // read the remaining bytes: closing with unread data resets the connection, and the client would lose the
            // TLS alert with the reason
            let drain = async {
                connection.shutdown().await?;
                copy(&mut connection, &mut sink()).await
            };
            let _ = timeout(CLOSE_TIMEOUT, drain).await;
            Err(error)
        }
    }
}

/// Handles an error of `accept`. The usual cause is a lack of file descriptors.
async fn handle_accept_error(error: &io::Error, slots: &ConnectionSlots, last_warning: &mut Option<Instant>) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) {
        return;
    }

    counter!("assay_accept_errors_total").increment(1);
    if is_warning_due(last_warning) {
        tracing::warn!(%error, "cannot accept connections");
    }

    slots.close_idle(CONNECTIONS_CLOSED_ON_ERROR);
    sleep(ACCEPT_ERROR_PAUSE).await;
}

/// Returns true at most once in [`WARNING_INTERVAL`].
fn is_warning_due(last_warning: &mut Option<Instant>) -> bool {
    if last_warning.is_some_and(|last_warning| last_warning.elapsed() < WARNING_INTERVAL) {
        return false;
    }
    *last_warning = Some(Instant::now());
    true
}

/// Handles a request. It counts as open, and its memory stays reserved, until the response is sent or dropped.
async fn handle_request(
    mut router: Router,
    mut request: Request<Body>,
    open_request: OpenRequest,
    reservation: BodyReservation,
    signals: EndSignals,
) -> Result<Response<Body>, Infallible> {
    let is_http1 = request.version() < Version::HTTP_2;
    let id = request_id(request.headers());
    request.headers_mut().insert(REQUEST_ID, id.clone());
    signals.reconnect.observe(request.headers());
    request.extensions_mut().insert(signals.reconnect.clone());

    let mut response = match Watch::from_path(request.uri().path()) {
        Some(watch) => watch.call(router, request, signals.closing).await?,
        None => router.call(request).await?,
    };

    response.headers_mut().insert(REQUEST_ID, id);
    if signals.reconnect.is_due() {
        response.headers_mut().insert(RECONNECT, HeaderValue::from_static("true"));
    }
    if is_http1 && (signals.lame_duck.is_cancelled() || signals.reconnect.is_due()) {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }

    Ok(response.map(|body| {
        Body::new(body.map_err(move |error| {
            // the closure owns both guards, so they are dropped with the body
            let _guards = (&open_request, &reservation);
            error
        }))
    }))
}

/// Returns the request id of the client, or a random one.
fn request_id(headers: &HeaderMap) -> HeaderValue {
    let is_valid = |id: &&HeaderValue| (1..=MAX_REQUEST_ID_BYTES).contains(&id.len()) && id.to_str().is_ok();
    let random = || HeaderValue::try_from(format!("{:032x}", fastrand::u128(..)));
    let client_id = headers.get(REQUEST_ID).filter(is_valid).cloned();
    client_id.or_else(|| random().ok()).unwrap_or(HeaderValue::from_static("none"))
}

// === impl DetectedProtocol ===

impl DetectedProtocol {
    /// Compares the next bytes of the client with the HTTP/2 preface.
    fn observe(&mut self, bytes: &[u8]) {
        let Self::Preface(matched) = *self else { return };
        let expected = &HTTP2_PREFACE[matched..];
        let length = bytes.len().min(expected.len());

        *self = if expected[..length] != bytes[..length] {
            Self::Http1
        } else if length == expected.len() {
            Self::Http2
        } else {
            Self::Preface(matched + length)
        };
    }
}

#[cfg(test)]
mod tests;
