//! Limits the memory for request bodies. Memory is reserved before a body is read, and released with the response.
//! Clients without a reservation are stalled by HTTP/2 flow control.
//!
//! The size of the reservation depends on the body:
//! - a gRPC message: its length prefix
//! - a plain body: its `content-length`
//! - a compressed body or message: the maximum size that it may decompress to
//!
//! A plain body gets enough for the worst JSON of its size. Its handler may return what it does not need.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, Request};
use futures_util::{FutureExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::decompress::{DecompressError, decompress, max_decompressed_bytes};
use super::ledger::{HeldBytes, Ledger, MAX_BLOCKING_TIME, Owner, Permit};
use crate::metrics::{counter, gauge};

/// Limits on the memory for request bodies.
#[derive(Clone)]
pub struct BodyLimits {
    /// Maximum size of a message or body in bytes.
    pub max_message_bytes: usize,
    /// The name of the setting with this maximum, for error messages.
    pub setting: &'static str,
    /// Total memory in bytes for all messages, from before they are read until they are answered. At least four times
    /// the maximum message size.
    pub budget_bytes: usize,
    /// Returns the tenant that a request is charged to.
    pub resolve_tenant: Arc<TenantResolver>,
    /// Estimates the memory that a decoded message takes beyond its own bytes. The first argument is the path of the
    /// request.
    pub estimate_decoded_bytes: fn(&str, &[u8]) -> usize,
    /// Returns true for the paths that observe or manage the server. They have a budget of their own, because the
    /// requests that hold the other one may be waiting for them.
    pub is_control_path: fn(&str) -> bool,
    /// Is called with the tenant for each second that a message waits for memory.
    pub report_wait: Arc<dyn Fn(&str) + Send + Sync>,
}

/// A function that determines the tenant from the request's headers.
pub type TenantResolver = dyn Fn(&HeaderMap) -> Arc<str> + Send + Sync;

/// The memory limit of one port.
pub(super) struct BodyLimiter {
    limits: BodyLimits,
    ledger: Ledger,
    control_ledger: Ledger,
}

/// The memory that is reserved for a request; an extension of the request. It is released with the response. On a
/// stream of messages it is released when the next message is read, unless a handler has taken it.
#[derive(Clone, Default)]
pub struct BodyReservation(Arc<ReservationState>);

#[derive(Default)]
struct ReservationState {
    permit: Mutex<Option<Permit>>,
    /// The end of the wait for memory, if the handler has chosen one.
    deadline: OnceLock<Instant>,
}

/// A body with the reservation for its own bytes.
struct ReservedBytes {
    bytes: Bytes,
    _permit: Option<Permit>,
}

/// Counts a message in the gauge of those that wait for memory.
struct WaitingMessage;

/// The reason why a body is not read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The message exceeds the maximum size.
    #[error("a message of {bytes} bytes exceeds the limit of {most} ({setting}): send it in smaller parts")]
    TooLarge {
        /// Size of the message in bytes.
        bytes: u64,
        /// Maximum size in bytes.
        most: usize,
        /// The name of the setting with the maximum.
        setting: &'static str,
    },
    /// The message has so many small parts that it would take too much memory once decoded.
    #[error("a message of {bytes} bytes would take {weight} bytes of memory: send it in smaller parts")]
    TooHeavy {
        /// Size of the message in bytes.
        bytes: usize,
        /// Estimated memory in bytes.
        weight: usize,
    },
    /// No memory became free in time.
    #[error("no memory is free for the message: retry in {} s", RETRY_DELAY.as_secs())]
    Full,
    /// The body is damaged, or its compression is neither gzip nor zstd.
    #[error("content-encoding: the body cannot be decompressed, expected gzip or zstd")]
    BadEncoding,
    /// A compressed gRPC message is damaged.
    #[error("grpc-encoding: the message cannot be decompressed, expected gzip")]
    BadMessageEncoding,
    /// The client sent too slowly while others waited for memory.
    #[error(
        "the message arrived at less than {MIN_BYTES_PER_SECOND} bytes per second while others waited for memory: send it again"
    )]
    Slow,
    /// The stream was idle, with all messages answered, while others waited for the memory of its buffer.
    #[error("the stream was idle while others waited for memory: open a new one")]
    Idle,
}

/// Reads the body of a request.
struct BodyReader {
    limiter: Arc<BodyLimiter>,
    ledger: Ledger,
    body: Incoming,
    path: String,
    owner: Arc<Owner>,
    reservation: BodyReservation,
    /// The `content-length` of the request.
    length: Option<u64>,
    /// The compression of the body or of its gRPC messages; empty for none.
    encoding: String,
    /// Bytes that were received but not passed on yet.
    unread: Bytes,
    /// The reservation for the read buffer, which is as large as the largest message so far.
    buffer: Option<Permit>,
    /// True until the first message or part is read.
    is_first: bool,
}

/// The bytes that a client has sent in one `CHECK_INTERVAL`. Its rate matters only while others wait for memory.
struct RateCheck {
    deadline: Instant,
    bytes: usize,
}

/// Minimum rate of a client while others wait for memory.
const MIN_BYTES_PER_SECOND: usize = 64 << 10;
/// Interval in which a client is checked for being slow or idle.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of the read buffer that an idle stream may always keep.
const MAX_IDLE_BUFFER_BYTES: usize = 64 << 10;

/// Time limit of the first message of a request for getting memory, unless its handler sets another. Later messages of a
/// stream wait until earlier ones are answered.
pub const RESERVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Memory for the messages to control paths.
const CONTROL_BUDGET_BYTES: usize = 32 << 20;
/// The `retry-after` of a refused request.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Length of the header of a gRPC message: a compression flag and the message length.
const GRPC_HEADER_BYTES: usize = 5;
const GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// The memory of a decoded message is estimated as this multiple of its size, until its bytes are read.
const ESTIMATE_FACTOR: usize = 4;
/// Maximum of this estimate.
const MAX_ESTIMATE_BYTES: usize = 64 << 10;
/// Memory that each message takes, whatever its size.
const MESSAGE_OVERHEAD_BYTES: usize = 1 << 10;
/// Ratio of decoded to encoded size for JSON: the shortest string takes three bytes encoded, and 24 in memory.
const JSON_EXPANSION: usize = 8;

// === impl BodyLimits ===

impl Default for BodyLimits {
    fn default() -> Self {
        Self {
            max_message_bytes: 8 << 20,
            setting: "message",
            budget_bytes: 256 << 20,
            resolve_tenant: Arc::new(|_| Arc::default()),
            estimate_decoded_bytes: |_, _| 0,
            is_control_path: |_| false,
            report_wait: Arc::new(|_| ()),
        }
    }
}

// === impl BodyLimiter ===

impl BodyLimiter {
    pub(super) fn new(limits: BodyLimits) -> Self {
        let ledger = Ledger::new(limits.budget_bytes);
        Self { limits, ledger, control_ledger: Ledger::new(CONTROL_BUDGET_BYTES) }
    }

    /// Wraps the body of a request so that it is read only when its memory is reserved. Also returns the handle of the
    /// reservation.
    pub(super) fn admit(
        self: &Arc<Self>,
        request: Request<Incoming>,
        connection: &HeldBytes,
    ) -> (Request<Body>, BodyReservation) {
        let reservation = BodyReservation::default();
        let (mut parts, body) = request.into_parts();
        parts.extensions.insert(reservation.clone());

        let header = |name: &HeaderName| parts.headers.get(name).and_then(|value| value.to_str().ok());
        let length = header(&CONTENT_LENGTH).and_then(|length| length.parse().ok());
        let is_grpc = header(&CONTENT_TYPE).is_some_and(|kind| kind.starts_with("application/grpc"));
        let encoding = if is_grpc { header(&GRPC_ENCODING) } else { header(&CONTENT_ENCODING) };
        let encoding = encoding.filter(|encoding| *encoding != "identity").unwrap_or_default().to_owned();

        // Messages are decompressed here, because tonic would do it beyond the reservation. It refuses other encodings.
        if is_grpc && encoding == "gzip" {
            parts.headers.remove(GRPC_ENCODING);
        }
        if body.is_end_stream() {
            return (Request::from_parts(parts, Body::new(body)), reservation);
        }

        let (ledger, connection) = if (self.limits.is_control_path)(parts.uri.path()) {
            (&self.control_ledger, &HeldBytes::default())
        } else {
            (&self.ledger, connection)
        };
        let reader = BodyReader {
            ledger: ledger.clone(),
            limiter: Arc::clone(self),
            body,
            path: parts.uri.path().to_owned(),
            owner: Owner::new((self.limits.resolve_tenant)(&parts.headers), connection),
            reservation: reservation.clone(),
            length,
            encoding,
            unread: Bytes::new(),
            buffer: None,
            is_first: true,
        };

        let body = if is_grpc { reader.into_grpc_body() } else { reader.into_plain_body() };
        (Request::from_parts(parts, body), reservation)
    }
}

fn count_refusal(error: BoxError) -> BoxError {
    if let Some(refused) = error.downcast_ref::<Refused>() {
        refused.count();
    }
    error
}

/// Converts a refusal into a gRPC status. Other errors stay as they are.
fn refusal_to_status(error: BoxError) -> BoxError {
    match error.downcast::<Refused>() {
        Ok(refused) => Box::new(Status::from(*refused)),
        Err(error) => error,
    }
}

// === impl BodyReservation ===

impl BodyReservation {
    /// Lets the request wait for memory until this time. Call it once, before the body is read.
    pub fn wait_until(&self, deadline: Instant) {
        self.0.deadline.get_or_init(|| deadline);
    }

    /// Takes over the reservation, for handlers that answer a message after the next one is read.
    pub fn take(&self) -> Option<Permit> {
        self.0.permit.lock().take()
    }

    /// Gives a body its own part of the reservation, which is released as soon as the body is dropped.
    pub fn split_for(&self, bytes: Bytes) -> Bytes {
        let permit = self.0.permit.lock().as_mut().map(|permit| permit.split(bytes.len()));
        Bytes::from_owner(ReservedBytes { bytes, _permit: permit })
    }

    /// Reduces the reservation to this many bytes.
    pub fn shrink(&self, bytes: usize) {
        if let Some(permit) = &mut *self.0.permit.lock() {
            permit.shrink(bytes);
        }
    }

    fn put(&self, permit: Permit) {
        *self.0.permit.lock() = Some(permit);
    }
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

// === impl BodyReader ===

impl BodyReader {
    /// Returns a body that yields one whole gRPC message at a time.
    fn into_grpc_body(self) -> Body {
        Body::new(StreamBody::new(stream::try_unfold(self, async |mut reader| {
            let message = reader.read_message().await.map_err(count_refusal).map_err(refusal_to_status)?;
            Ok::<_, BoxError>(message.map(|message| (Frame::data(message), reader)))
        })))
    }

    /// Returns a body that yields the bytes as they arrive, or all at once if they are compressed.
    fn into_plain_body(self) -> Body {
        Body::new(StreamBody::new(stream::try_unfold(self, async |mut reader| {
            let part = reader.read_part().await.map_err(count_refusal)?;
            Ok::<_, BoxError>(part.map(|part| (Frame::data(part), reader)))
        })))
    }

    /// Reads the next gRPC message as a whole, with its header. Returns None at the end of the body.
    async fn read_message(&mut self) -> Result<Option<Bytes>, BoxError> {
        // the previous message is answered, or its handler has taken the reservation
        drop(self.reservation.take());

        while self.unread.len() < GRPC_HEADER_BYTES {
            match self.read_message_start().await? {
                Some(part) if self.unread.is_empty() => self.unread = part,
                Some(part) => self.unread = [&*self.unread, &*part].concat().into(),
                // an incomplete header is passed on, so that the decoder reports the error
                None => return Ok(Some(std::mem::take(&mut self.unread)).filter(|rest| !rest.is_empty())),
            }
        }

        // the length is big-endian, after the compression flag
        let length =
            self.unread.iter().take(GRPC_HEADER_BYTES).skip(1).fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let bytes = self.check_size(length)?;
        let (mut permit, message) = if self.unread[0] == 1 && !self.encoding.is_empty() {
            self.read_compressed_message(bytes).await?
        } else {
            (self.reserve_message(bytes).await?, self.read_exact(GRPC_HEADER_BYTES + bytes).await?)
        };

        // replace the estimate by the real weight of the message
        let payload = message.get(GRPC_HEADER_BYTES..).unwrap_or_default();
        let bytes = payload.len();
        let weight = bytes + (self.limiter.limits.estimate_decoded_bytes)(&self.path, payload);
        if weight > self.ledger.max_message_bytes() {
            return Err(Refused::TooHeavy { bytes, weight }.into());
        }
        if weight > permit.bytes() {
            permit.join(self.reserve_more(permit.bytes(), weight - permit.bytes()).await?);
        } else {
            permit.shrink(weight);
        }

        self.reservation.put(permit);
        Ok(Some(message))
    }

    /// Reads a compressed gRPC message of this size. Returns it as if it had been sent without compression.
    async fn read_compressed_message(&mut self, bytes: usize) -> Result<(Permit, Bytes), BoxError> {
        let old_buffer_bytes = self.buffer.as_ref().map_or(0, Permit::bytes);
        let max_bytes = max_decompressed_bytes(&self.encoding, bytes, self.limiter.limits.max_message_bytes);
        let permit = self.reserve_message(max_bytes).await?;

        let compressed = self.read_exact(GRPC_HEADER_BYTES + bytes).await?;
        let payload = self.decompress(&compressed[GRPC_HEADER_BYTES..], Refused::BadMessageEncoding)?;
        drop(compressed);
        if let Some(buffer) = &mut self.buffer {
            buffer.shrink(old_buffer_bytes.max(payload.len()));
        }

        let length = u32::try_from(payload.len())?.to_be_bytes();
        Ok((permit, [&[0][..], &length, &payload].concat().into()))
    }

    /// Decompresses a body or a message within the maximum size. `damaged` is the error for invalid data.
    fn decompress(&self, compressed: &[u8], damaged: Refused) -> Result<Vec<u8>, Refused> {
        match decompress(&self.encoding, compressed, self.limiter.limits.max_message_bytes) {
            Ok(bytes) => Ok(bytes),
            Err(DecompressError::TooLarge(length)) => Err(self.check_size(length).err().unwrap_or(damaged)),
            Err(DecompressError::Invalid) => Err(damaged),
        }
    }

    /// Checks a message's size against the maximum.
    fn check_size(&self, bytes: u64) -> Result<usize, Refused> {
        let BodyLimits { max_message_bytes: max_bytes, setting, .. } = self.limiter.limits;
        match usize::try_from(bytes) {
            Ok(bytes) if bytes <= max_bytes => Ok(bytes),
            _ => Err(Refused::TooLarge { bytes, most: max_bytes, setting }),
        }
    }

    /// Reserves memory for a message of this size and for the read buffer.
    async fn reserve_message(&mut self, bytes: usize) -> Result<Permit, BoxError> {
        let estimate = bytes + (ESTIMATE_FACTOR * bytes).min(MAX_ESTIMATE_BYTES) + MESSAGE_OVERHEAD_BYTES;

        // release the old buffer first: a client that holds nothing else gets memory for any message
        let buffer = self.buffer.take().map_or(0, |buffer| buffer.bytes()).max(bytes);
        let mut permit = self.reserve(estimate + buffer).await?;
        self.buffer = Some(permit.split(buffer));
        Ok(permit)
    }

    /// Waits for this many bytes. Only the first message of a request has a time limit.
    async fn reserve(&mut self, bytes: usize) -> Result<Permit, BoxError> {
        let pending = wait_for_memory(&self.ledger, &self.owner, bytes, &self.limiter.limits);
        let permit = if std::mem::take(&mut self.is_first) {
            let deadline = self.reservation.0.deadline.get().copied().unwrap_or(Instant::now() + RESERVE_TIMEOUT);
            timeout_at(deadline, pending).await.map_err(|_| Refused::Full)?
        } else {
            pending.await
        };
        Ok(permit.ok_or(Refused::Full)?)
    }

    /// Reserves more memory for a message that already holds `held_bytes` bytes and its buffer. Earlier messages of the stream
    /// will be answered. But other clients may wait for the memory of this message, so it is refused if it waits too
    /// long while they do.
    async fn reserve_more(&mut self, held_bytes: usize, bytes: usize) -> Result<Permit, Refused> {
        let held_bytes = held_bytes + self.buffer.as_ref().map_or(0, Permit::bytes);
        let mut pending = self.ledger.reserve_more(&self.owner, held_bytes, bytes);
        loop {
            match timeout(RESERVE_TIMEOUT, &mut pending).await {
                Ok(permit) => return permit.ok_or(Refused::Full),
                Err(_) if self.ledger.is_contended() => return Err(Refused::Full),
                Err(_) => {}
            }
        }
    }

    /// Reads this many bytes and keeps the rest for later.
    async fn read_exact(&mut self, bytes: usize) -> Result<Bytes, BoxError> {
        if self.unread.len() >= bytes {
            return Ok(self.unread.split_to(bytes));
        }

        let mut message = Vec::with_capacity(bytes);
        let mut rate = RateCheck::new();
        message.extend_from_slice(&std::mem::take(&mut self.unread));
        while message.len() < bytes {
            let Some(mut part) = self.read_frame(&mut rate).await? else { break };
            self.unread = part.split_off(part.len().min(bytes - message.len()));
            message.extend_from_slice(&part);
        }
        Ok(message.into())
    }

    /// Reads the next part of a body that is not gRPC. The first call reserves memory for the whole body.
    async fn read_part(&mut self) -> Result<Option<Bytes>, BoxError> {
        if self.is_first {
            let max_bytes = self.limiter.limits.max_message_bytes;
            // a body without a length may have the maximum size
            let bytes = self.check_size(self.length.unwrap_or(max_bytes as u64))?;
            if !self.encoding.is_empty() {
                let permit = self
                    .reserve(max_decompressed_bytes(&self.encoding, bytes, max_bytes).saturating_mul(JSON_EXPANSION))
                    .await?;
                return self.read_decompressed(bytes, permit).await.map(Some);
            }
            let permit = self.reserve(bytes.saturating_mul(JSON_EXPANSION)).await?;
            self.reservation.put(permit);
        }

        self.read_frame(&mut RateCheck::new()).await
    }

    /// Reads and decompresses a whole body. `bytes` is its maximum compressed size, and `permit` covers the maximum
    /// decompressed size.
    async fn read_decompressed(&mut self, bytes: usize, mut permit: Permit) -> Result<Bytes, BoxError> {
        let compressed = self.read_exact(bytes).await?;
        // a body without a length has more bytes than the maximum
        if !self.unread.is_empty() || self.read_frame(&mut RateCheck::new()).await?.is_some() {
            self.check_size(self.limiter.limits.max_message_bytes as u64 + 1)?;
        }

        let body = self.decompress(&compressed, Refused::BadEncoding)?;
        permit.shrink(body.len().saturating_mul(JSON_EXPANSION));
        self.reservation.put(permit);
        Ok(body.into())
    }

    /// Reads the next part of the body. Returns an error if the client is too slow while others wait for memory.
    async fn read_frame(&mut self, rate: &mut RateCheck) -> Result<Option<Bytes>, BoxError> {
        loop {
            match timeout_at(rate.deadline, self.body.frame()).await {
                Ok(frame) => {
                    let part = frame_bytes(frame)?;
                    rate.bytes += part.as_ref().map_or(0, Bytes::len);
                    return Ok(part);
                }
                Err(_) if rate.bytes < MIN_BYTES_PER_SECOND && self.ledger.is_contended() => {
                    return Err(Refused::Slow.into());
                }
                Err(_) => *rate = RateCheck::new(),
            }
        }
    }

    /// Reads the first bytes of the next message. A stream may be idle, unless others wait for the memory of its
    /// buffer.
    async fn read_message_start(&mut self) -> Result<Option<Bytes>, BoxError> {
        loop {
            let Ok(frame) = timeout(CHECK_INTERVAL, self.body.frame()).await else {
                let buffer = self.buffer.as_ref().map_or(0, Permit::bytes);
                let is_idle = buffer > MAX_IDLE_BUFFER_BYTES && self.owner.held() == buffer;
                if is_idle && self.ledger.is_contended() {
                    return Err(Refused::Idle.into());
                }
                continue;
            };
            return Ok(frame_bytes(frame)?);
        }
    }
}

async fn wait_for_memory(ledger: &Ledger, owner: &Arc<Owner>, bytes: usize, limits: &BodyLimits) -> Option<Permit> {
    let mut pending = ledger.reserve(owner, bytes);
    if let Some(permit) = (&mut pending).now_or_never() {
        return permit;
    }

    let _waiting = WaitingMessage::new();
    let mut permit = std::pin::pin!(async {
        if let Ok(permit) = timeout(MAX_BLOCKING_TIME, &mut pending).await {
            return permit;
        }
        // the ledger has no timer, and small tenants may pass this request from now on
        ledger.settle();
        pending.await
    });
    loop {
        match timeout(CHECK_INTERVAL, &mut permit).await {
            Ok(permit) => return permit,
            Err(_) => (limits.report_wait)(&owner.tenant),
        }
    }
}

/// Returns the bytes of a frame; trailers have none.
fn frame_bytes(frame: Option<hyper::Result<Frame<Bytes>>>) -> hyper::Result<Option<Bytes>> {
    Ok(frame.transpose()?.map(|frame| frame.into_data().unwrap_or_default()))
}

// === impl WaitingMessage ===

impl WaitingMessage {
    fn new() -> Self {
        gauge!("assay_waiting_messages").increment(1.0);
        Self
    }
}

impl Drop for WaitingMessage {
    fn drop(&mut self) {
        gauge!("assay_waiting_messages").decrement(1.0);
    }
}

// === impl RateCheck ===

impl RateCheck {
    fn new() -> Self {
        Self { deadline: Instant::now() + CHECK_INTERVAL, bytes: 0 }
    }
}

// === impl Refused ===

impl Refused {
    /// Adds this refusal to the metrics.
    pub fn count(&self) {
        let reason = match self {
            Self::TooLarge { .. } | Self::TooHeavy { .. } => "too_large",
            Self::Full => "no_memory",
            Self::BadEncoding | Self::BadMessageEncoding => "bad_encoding",
            Self::Slow => "slow",
            Self::Idle => "idle",
        };
        counter!("assay_refused_messages_total", "reason" => reason).increment(1);
    }

    /// Returns the delay after which a retry makes sense.
    pub fn retry_after(&self) -> Option<Duration> {
        (*self == Self::Full).then_some(RETRY_DELAY)
    }
}

impl From<Refused> for Status {
    fn from(refused: Refused) -> Self {
        let code = match refused {
            Refused::TooLarge { .. } => Code::OutOfRange,
            Refused::TooHeavy { .. } | Refused::Full => Code::ResourceExhausted,
            Refused::BadEncoding | Refused::BadMessageEncoding => Code::InvalidArgument,
            Refused::Slow | Refused::Idle => Code::Unavailable,
        };

        match refused.retry_after() {
            None => Self::new(code, refused.to_string()),
            delay => Self::with_error_details(code, refused.to_string(), ErrorDetails::with_retry_info(delay)),
        }
    }
}

#[cfg(test)]
mod tests;
