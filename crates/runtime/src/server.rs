//! The server behind every port: HTTP/1.1 and HTTP/2, with or without TLS, for one router. [`ConnectionLimits`] bounds the
//! connections, the memory and the time that clients can occupy.
//!
//! Each connection occupies a slot. While it has no open request, the slot has a deadline for the next event: the TLS
//! handshake, the first request head, or the next request. A connection that misses its deadline is closed. When all
//! slots are taken, the idle connection with the earliest deadline is closed for a new one. So idle clients cannot lock
//! others out.

mod intake;
mod ledger;
mod places;
mod unpack;

use std::convert::Infallible;
use std::io;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, copy, sink};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::Service as _;

use self::intake::BodyLimiter;
pub use self::intake::{BodyLimits, BodyReservation, Refused, TenantResolver};
use self::ledger::HeldBytes;
pub use self::ledger::Permit;
use self::places::{ConnectionSlot, ConnectionSlots};
use crate::config::{BytesText, DurationText};
use crate::metrics::{counter, gauge};
use crate::net::{IncomingConnection, Listener, Pings};

/// The limits of a port's connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ConnectionLimits {
    /// Maximum number of connections.
    pub most: NonZeroUsize,
    /// Maximum number of concurrent TLS handshakes.
    pub handshakes: NonZeroUsize,
    /// Time limit for a TLS handshake.
    #[serde(with = "DurationText")]
    pub handshake: Duration,
    /// Time limit for receiving the head of a request. It starts with the connection for the first request, and with
    /// the first byte for later ones over HTTP/1.1.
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
    tls: Option<TlsAcceptor>,
    limiter: Arc<BodyLimiter>,
}

/// The protocol of a connection, as far as it is known.
enum DetectedProtocol {
    /// Number of bytes that matched the HTTP/2 preface so far.
    Preface(usize),
    Http1,
    Http2,
}

/// The header with the id of a request. The client may choose the id; otherwise the server creates one.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The first bytes of an HTTP/2 client.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Interval of the search for expired connections.
const SWEEP: Duration = Duration::from_millis(250);
/// Time limit for closing a connection without open requests.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// If no file descriptors are left, the server pauses for this time and closes this many idle connections.
const PAUSE: Duration = Duration::from_millis(100);
const GIVE_WAY: usize = 16;
/// Minimum time between two warnings about this.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum that hyper accepts.
const SMALLEST_HEAD: usize = 8 << 10;
/// Maximum length of a request id.
const LONGEST_ID: usize = 128;
/// Flow-control window of a stream: the bytes that a client may send before they are read. A connection's window has
/// room for this many streams beyond the maximum.
const STREAM_WINDOW: u32 = 128 << 10;
const SPARE: u32 = 8;
/// The maximum window size of HTTP/2.
const WIDEST: u32 = (1 << 31) - 1;
/// Maximum number of reset streams that the server has not yet processed, as a multiple of the concurrent requests.
const BURST: u32 = 8;

// === impl ConnectionLimits ===

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            most: NonZeroUsize::MIN.saturating_add(4095),
            handshakes: NonZeroUsize::MIN.saturating_add(255),
            handshake: Duration::from_secs(10),
            head: Duration::from_secs(10),
            head_size: 64 << 10,
            idle: Duration::from_secs(300),
            streams: 256,
        }
    }
}

// === impl Server ===

impl Server {
    pub(crate) fn new(limits: ConnectionLimits, pings: Pings, tls: Option<Arc<ServerConfig>>) -> Self {
        Self {
            limits,
            pings,
            tls: tls.map(TlsAcceptor::from),
            limiter: Arc::new(BodyLimiter::new(BodyLimits::default())),
        }
    }

    /// Replaces the limits on the memory for request bodies.
    #[must_use]
    pub fn with_body_limits(self, intake: BodyLimits) -> Self {
        Self { limiter: Arc::new(BodyLimiter::new(intake)), ..self }
    }

    /// Serves requests until `shutdown` is cancelled, and then finishes the open ones. If the future is dropped, the
    /// connections shut down in the same way in the background.
    pub fn serve(self, listener: Listener, router: Router, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        // boxed, because each crate that awaits an `async fn` compiles it again, with all of hyper
        Box::pin(self.accept(listener, router, shutdown))
    }

    async fn accept(self, mut listener: Listener, router: Router, shutdown: CancellationToken) {
        let server = Arc::new(self);
        let (places, handshakes) =
            (ConnectionSlots::new(server.limits.most), ConnectionSlots::new(server.limits.handshakes));
        let (ending, connections) = (shutdown.child_token(), TaskTracker::new());
        let _ends = ending.clone().drop_guard();
        let mut sweep = interval(SWEEP);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut next, mut told) = (None, None);
        while !ending.is_cancelled() {
            match next.take() {
                // a new connection replaces an idle one, if there is any
                Some(connection) if places.are_taken() => {
                    places.close_idle(1);
                    next = Some(connection);
                }
                Some(connection) => {
                    let (server, handshakes, router) = (Arc::clone(&server), handshakes.clone(), router.clone());
                    let (slot, ending) = (Arc::new(places.take(server.limits.head)), ending.clone());
                    connections.spawn(async move {
                        gauge!("assay_connections").increment(1.0);
                        let open = server.open(connection, &slot, &handshakes);
                        if let Some(Some(io)) = ending.run_until_cancelled(open).await {
                            server.serve_requests(io, slot, router, ending).await;
                        }
                        gauge!("assay_connections").decrement(1.0);
                    });
                }
                None => {}
            }
            tokio::select! {
                () = ending.cancelled() => {}
                _ = sweep.tick() => places.sweep(),
                () = places.change(), if next.is_some() => {}
                accepted = listener.accept(), if next.is_none() => match accepted {
                    Ok(connection) => next = Some(connection),
                    Err(error) => pause(&error, &places, &mut told).await,
                },
            }
        }
        drop(listener);
        connections.close();
        let mut ended = pin!(connections.wait());
        loop {
            tokio::select! {
                () = &mut ended => return,
                _ = sweep.tick() => places.sweep(),
            }
        }
    }

    /// Performs the TLS handshake if the port uses TLS. Returns None if it fails.
    async fn open(
        &self,
        connection: IncomingConnection,
        slot: &ConnectionSlot,
        handshakes: &ConnectionSlots,
    ) -> Option<impl Io> {
        let Some(tls) = &self.tls else { return Some(Either::Left(connection)) };
        slot.expect(self.limits.handshake);
        let turn = handshakes.take(self.limits.handshake);
        let accepted = tokio::select! {
            accepted = accept_tls(tls, connection) => accepted,
            () = turn.is_over() => Err(io::ErrorKind::TimedOut.into()),
            () = slot.is_over() => Err(io::ErrorKind::TimedOut.into()),
        };
        slot.expect(self.limits.head);
        accepted.inspect_err(|error| tracing::debug!(%error, "a TLS handshake failed")).ok().map(Either::Right)
    }

    /// Serves the requests of a connection.
    async fn serve_requests(&self, io: impl Io, slot: Arc<ConnectionSlot>, router: Router, ending: CancellationToken) {
        let (ConnectionLimits { head, idle, .. }, mut spoken) = (self.limits, DetectedProtocol::Preface(0));
        let heard = Arc::clone(&slot);
        let io = InspectReader::new(io, move |bytes: &[u8]| {
            spoken.hear(bytes);
            match spoken {
                DetectedProtocol::Preface(_) => {}
                DetectedProtocol::Http1 => heard.begins(head),
                DetectedProtocol::Http2 => heard.introduced(idle),
            }
        });
        let (request_slot, limiter, held) = (Arc::clone(&slot), Arc::clone(&self.limiter), HeldBytes::default());
        let service = service_fn(move |request| {
            let (request, admitted) = limiter.admit(request, &held);
            answer(router.clone(), request, (request_slot.start_request(idle), admitted))
        });
        let builder = self.builder();
        let mut connection = pin!(builder.serve_connection(TokioIo::new(io), service));
        tokio::select! {
            // errors of a connection concern only its client
            _ = connection.as_mut() => return,
            () = ending.cancelled() => {}
            () = slot.is_over() => {}
        }
        connection.as_mut().graceful_shutdown();
        let silent = async {
            slot.is_over().await;
            sleep(CLOSE_TIMEOUT).await;
            while slot.has_requests() {
                sleep(CLOSE_TIMEOUT).await;
            }
        };
        tokio::select! {
            _ = connection => {}
            () = silent => {}
        }
    }

    fn builder(&self) -> Builder<TokioExecutor> {
        let ConnectionLimits { head_size, streams, .. } = self.limits;
        let mut builder = Builder::new(TokioExecutor::new());
        // hyper's own timer would also run while a connection is idle
        builder.http1().header_read_timeout(None).max_buf_size(head_size.max(SMALLEST_HEAD));
        builder
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(self.pings.interval)
            .keep_alive_timeout(self.pings.timeout)
            .initial_stream_window_size(STREAM_WINDOW)
            // streams whose bodies are not read leave room for other requests
            .initial_connection_window_size(streams.saturating_add(SPARE).saturating_mul(STREAM_WINDOW).min(WIDEST))
            .max_header_list_size(u32::try_from(head_size).unwrap_or(u32::MAX))
            .max_pending_accept_reset_streams(streams.saturating_mul(BURST) as usize)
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
            let read = async {
                connection.shutdown().await?;
                copy(&mut connection, &mut sink()).await
            };
            let _ = timeout(CLOSE_TIMEOUT, read).await;
            Err(error)
        }
    }
}

/// Handles an error of `accept`. The usual cause is a lack of file descriptors.
async fn pause(error: &io::Error, places: &ConnectionSlots, told: &mut Option<Instant>) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) {
        return;
    }
    counter!("assay_accept_errors_total").increment(1);
    if told.is_none_or(|told| told.elapsed() > WARNING_INTERVAL) {
        tracing::warn!(%error, "cannot accept connections");
        *told = Some(Instant::now());
    }
    places.close_idle(GIVE_WAY);
    sleep(PAUSE).await;
}

/// Handles a request. It counts as open, and its memory stays reserved, until the response is sent or dropped.
async fn answer(
    mut router: Router,
    mut request: Request<Body>,
    open: (places::Request, BodyReservation),
) -> Result<Response<Body>, Infallible> {
    let id = request_id(request.headers());
    request.headers_mut().insert(REQUEST_ID, id.clone());
    let mut response = router.call(request).await?;
    response.headers_mut().insert(REQUEST_ID, id);
    Ok(response.map(|body| {
        Body::new(body.map_err(move |error| {
            let _open = &open;
            error
        }))
    }))
}

/// Returns the request id of the client, or a random one.
fn request_id(headers: &HeaderMap) -> HeaderValue {
    let fits = |id: &&HeaderValue| (1..=LONGEST_ID).contains(&id.len()) && id.to_str().is_ok();
    let random = || HeaderValue::try_from(format!("{:032x}", fastrand::u128(..)));
    let given = headers.get(REQUEST_ID).filter(fits).cloned();
    given.or_else(|| random().ok()).unwrap_or(HeaderValue::from_static("none"))
}

// === impl DetectedProtocol ===

impl DetectedProtocol {
    fn hear(&mut self, bytes: &[u8]) {
        if let Self::Preface(heard) = *self {
            let (rest, most) = (&PREFACE[heard..], bytes.len().min(PREFACE.len() - heard));
            *self = match rest[..most] == bytes[..most] {
                false => Self::Http1,
                true if most == rest.len() => Self::Http2,
                true => Self::Preface(heard + most),
            };
        }
    }
}

#[cfg(test)]
mod tests;
