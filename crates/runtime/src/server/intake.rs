//! Limits the memory for request bodies. Memory is reserved before a body is read, and released with the response.
//! Clients without a reservation are stalled by HTTP/2 flow control.
//!
//! The size of the reservation depends on the body:
//! - a gRPC message: its length prefix
//! - a plain body: its `content-length`
//! - a compressed body: the maximum size that it may decompress to

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, Request};
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::ledger::{HeldBytes, Ledger, Owner, Permit};
use super::unpack::{longest, unpack};

/// Limits on the memory for request bodies.
#[derive(Clone)]
pub struct BodyLimits {
    /// Maximum size of a message or body in bytes.
    pub message: usize,
    /// The name of the setting with this maximum, for error messages.
    pub setting: &'static str,
    /// Total memory in bytes for all messages, from before they are read until they are answered. At least four times
    /// the maximum message size.
    pub held: usize,
    /// Returns the tenant that a request is charged to.
    pub holder: Arc<TenantResolver>,
    /// Estimates the memory that a decoded message takes beyond its own bytes. The first argument is the path of the
    /// request.
    pub weigh: fn(&str, &[u8]) -> usize,
}

/// A function that determines the tenant from the request's headers.
pub type TenantResolver = dyn Fn(&HeaderMap) -> Arc<str> + Send + Sync;

/// The memory limit of one port.
pub(super) struct BodyLimiter {
    intake: BodyLimits,
    ledger: Ledger,
}

/// The memory that is reserved for a request; an extension of the request. It is released with the response. On a
/// stream of messages it is released when the next message is read, unless a handler has taken it.
#[derive(Clone, Default)]
pub struct BodyReservation(Arc<Mutex<Option<Permit>>>);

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
    #[error("no memory is free for the message: retry in {} s", BACK.as_secs())]
    Full,
    /// The body is damaged, or its compression is neither gzip nor zstd.
    #[error("content-encoding: the body cannot be decompressed, expected gzip or zstd")]
    Packed,
    /// The client sent too slowly while others waited for memory.
    #[error("the message arrived at less than {LEAST} bytes per second while others waited for memory: send it again")]
    Slow,
    /// The stream was idle, with all messages answered, while others waited for the memory of its buffer.
    #[error("the stream was idle while others waited for memory: open a new one")]
    Idle,
}

/// Reads the body of a request.
struct BodyReader {
    limiter: Arc<BodyLimiter>,
    body: Incoming,
    path: String,
    owner: Arc<Owner>,
    admitted: BodyReservation,
    /// The `content-length` of the request.
    length: Option<u64>,
    /// The compression of the body; empty for none.
    coding: String,
    /// Bytes that were received but not passed on yet.
    ahead: Bytes,
    /// The reservation for the read buffer, which is as large as the largest message so far.
    buffer: Option<Permit>,
    /// True until the first message or part is read.
    first: bool,
}

/// Measures whether a client sends fast enough. This matters only while others wait for memory.
struct Pace {
    until: Instant,
    bytes: usize,
}

/// Minimum rate in bytes per second.
const LEAST: usize = 64 << 10;
const SECOND: Duration = Duration::from_secs(1);
/// Maximum size of the read buffer that an idle stream may always keep.
const SMALL: usize = 64 << 10;
/// Time limit of the first message of a request for getting memory. Later messages of a stream wait until earlier ones
/// are answered.
const PATIENCE: Duration = Duration::from_secs(10);
/// The `retry-after` of a refused request.
const BACK: Duration = Duration::from_secs(1);
/// Length of the header of a gRPC message: a compression flag and the message length.
const PREFIX: usize = 5;
/// Estimated memory of a decoded message, until it can be computed from its bytes: this factor times its size, up to a
/// maximum, and a constant.
const GUESS: usize = 4;
const GUESS_AT_MOST: usize = 64 << 10;
const EACH: usize = 1 << 10;
/// Ratio of decoded to encoded size for JSON: the shortest string takes three bytes encoded, and 24 in memory.
const JSON: usize = 8;

// === impl BodyLimits ===

impl Default for BodyLimits {
    fn default() -> Self {
        Self {
            message: 8 << 20,
            setting: "message",
            held: 256 << 20,
            holder: Arc::new(|_| Arc::default()),
            weigh: |_, _| 0,
        }
    }
}

// === impl BodyLimiter ===

impl BodyLimiter {
    pub(super) fn new(intake: BodyLimits) -> Self {
        let ledger = Ledger::new(intake.held);
        Self { intake, ledger }
    }

    /// Wraps the body of a request so that it is read only when its memory is reserved. Also returns the handle of the
    /// reservation.
    pub(super) fn admit(
        self: &Arc<Self>,
        request: Request<Incoming>,
        connection: &HeldBytes,
    ) -> (Request<Body>, BodyReservation) {
        let admitted = BodyReservation::default();
        let (mut parts, body) = request.into_parts();
        parts.extensions.insert(admitted.clone());
        if body.is_end_stream() {
            return (Request::from_parts(parts, Body::new(body)), admitted);
        }
        let said = |name: &HeaderName| parts.headers.get(name).and_then(|value| value.to_str().ok());
        let length = said(&CONTENT_LENGTH).and_then(|length| length.parse().ok());
        let coding = said(&CONTENT_ENCODING).filter(|coding| *coding != "identity").unwrap_or_default().to_owned();
        let is_grpc = said(&CONTENT_TYPE).is_some_and(|kind| kind.starts_with("application/grpc"));
        let reader = BodyReader {
            limiter: Arc::clone(self),
            body,
            path: parts.uri.path().to_owned(),
            owner: Owner::new((self.intake.holder)(&parts.headers), connection),
            admitted: admitted.clone(),
            length,
            coding,
            ahead: Bytes::new(),
            buffer: None,
            first: true,
        };
        let body = match is_grpc {
            true => Body::new(StreamBody::new(stream::try_unfold(reader, async |mut reader| {
                let message = reader.message().await.map_err(in_grpc)?;
                Ok::<_, BoxError>(message.map(|message| (Frame::data(message), reader)))
            }))),
            false => Body::new(StreamBody::new(stream::try_unfold(reader, async |mut reader| {
                let part = reader.part().await?;
                Ok::<_, BoxError>(part.map(|part| (Frame::data(part), reader)))
            }))),
        };
        (Request::from_parts(parts, body), admitted)
    }
}

/// Converts a refusal into a gRPC status. Other errors stay as they are.
fn in_grpc(error: BoxError) -> BoxError {
    match error.downcast::<Refused>() {
        Ok(refused) => Box::new(Status::from(*refused)),
        Err(error) => error,
    }
}

// === impl BodyReservation ===

impl BodyReservation {
    /// Takes over the reservation, for handlers that answer a message after the next one is read.
    pub fn take(&self) -> Option<Permit> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    fn put(&self, permit: Permit) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(permit);
    }
}

// === impl BodyReader ===

impl BodyReader {
    /// Reads the next gRPC message as a whole, with its header. Returns None at the end of the body.
    async fn message(&mut self) -> Result<Option<Bytes>, BoxError> {
        // the previous message is answered, or its handler has taken the reservation
        drop(self.admitted.take());
        while self.ahead.len() < PREFIX {
            match self.beginning().await? {
                Some(part) if self.ahead.is_empty() => self.ahead = part,
                Some(part) => self.ahead = [&*self.ahead, &*part].concat().into(),
                // an incomplete header is passed on, so that the decoder reports the error
                None => return Ok(Some(std::mem::take(&mut self.ahead)).filter(|rest| !rest.is_empty())),
            }
        }
        let length = self.ahead.iter().take(PREFIX).skip(1).fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let bytes = self.fitting(length)?;
        let mut permit = self.room(bytes).await?;
        let message = self.whole(PREFIX + bytes).await?;
        let weight = (self.limiter.intake.weigh)(&self.path, message.get(PREFIX..).unwrap_or_default());
        if bytes + weight > self.limiter.ledger.largest() {
            return Err(Refused::TooHeavy { bytes, weight: bytes + weight }.into());
        }
        match (bytes + weight).checked_sub(permit.bytes()) {
            Some(more) if more > 0 => permit.join(self.more(permit.bytes(), more).await?),
            _ => permit.shrink(bytes + weight),
        }
        self.admitted.put(permit);
        Ok(Some(message))
    }

    /// Checks a message's size against the maximum.
    fn fitting(&self, bytes: u64) -> Result<usize, Refused> {
        let BodyLimits { message: most, setting, .. } = self.limiter.intake;
        let fits = usize::try_from(bytes).ok().filter(|bytes| *bytes <= most);
        fits.ok_or(Refused::TooLarge { bytes, most, setting })
    }

    /// Reserves memory for a message of this size and for the read buffer.
    async fn room(&mut self, bytes: usize) -> Result<Permit, BoxError> {
        let guess = bytes + (GUESS * bytes).min(GUESS_AT_MOST) + EACH;
        // release the old buffer first: a client that holds nothing else gets memory for any message
        let buffer = self.buffer.take().map_or(0, |buffer| buffer.bytes()).max(bytes);
        let mut permit = self.wait(guess + buffer).await?;
        self.buffer = Some(permit.split(buffer));
        Ok(permit)
    }

    async fn wait(&mut self, bytes: usize) -> Result<Permit, BoxError> {
        let turn = self.limiter.ledger.take(&self.owner, bytes);
        let permit = match std::mem::take(&mut self.first) {
            true => timeout(PATIENCE, turn).await.map_err(|_| Refused::Full)?,
            false => turn.await,
        };
        Ok(permit.ok_or(Refused::Full)?)
    }

    /// Reserves more memory for a message that already holds `own` bytes and its buffer. Earlier messages of the stream
    /// will be answered. But other clients may wait for the memory of this message, so it is refused if it waits too
    /// long while they do.
    async fn more(&mut self, own: usize, bytes: usize) -> Result<Permit, Refused> {
        let own = own + self.buffer.as_ref().map_or(0, Permit::bytes);
        let mut turn = self.limiter.ledger.take_more(&self.owner, own, bytes);
        loop {
            match timeout(PATIENCE, &mut turn).await {
                Ok(permit) => return permit.ok_or(Refused::Full),
                Err(_) if self.limiter.ledger.is_contended() => return Err(Refused::Full),
                Err(_) => {}
            }
        }
    }

    /// Reads this many bytes and keeps the rest for later.
    async fn whole(&mut self, bytes: usize) -> Result<Bytes, BoxError> {
        if self.ahead.len() >= bytes {
            return Ok(self.ahead.split_to(bytes));
        }
        let (mut message, mut pace) = (Vec::with_capacity(bytes), Pace::new());
        message.extend_from_slice(&std::mem::take(&mut self.ahead));
        while message.len() < bytes {
            let Some(mut part) = self.next(&mut pace).await? else { break };
            self.ahead = part.split_off(part.len().min(bytes - message.len()));
            message.extend_from_slice(&part);
        }
        Ok(message.into())
    }

    /// Reads the next part of a body that is not gRPC. The first call reserves memory for the whole body.
    async fn part(&mut self) -> Result<Option<Bytes>, BoxError> {
        if self.first {
            let most = self.limiter.intake.message;
            // a body without a length may have the maximum size
            let bytes = self.fitting(self.length.unwrap_or(most as u64))?;
            if !self.coding.is_empty() {
                let permit = self.wait(longest(&self.coding, bytes, most).saturating_mul(JSON)).await?;
                return self.unpacked(bytes, permit).await.map(Some);
            }
            let permit = self.wait(bytes.saturating_mul(JSON)).await?;
            self.admitted.put(permit);
        }
        self.next(&mut Pace::new()).await
    }

    /// Reads and decompresses a whole body. `bytes` is its maximum compressed size, and `permit` covers the maximum
    /// decompressed size.
    async fn unpacked(&mut self, bytes: usize, mut permit: Permit) -> Result<Bytes, BoxError> {
        let packed = self.whole(bytes).await?;
        if !self.ahead.is_empty() || self.next(&mut Pace::new()).await?.is_some() {
            self.fitting(self.limiter.intake.message as u64 + 1)?;
        }
        let body = match unpack(&self.coding, &packed, self.limiter.intake.message) {
            Ok(body) => body,
            Err(Some(length)) => return Err(self.fitting(length).err().unwrap_or(Refused::Packed).into()),
            Err(None) => return Err(Refused::Packed.into()),
        };
        permit.shrink(body.len().saturating_mul(JSON));
        self.admitted.put(permit);
        Ok(body.into())
    }

    /// Reads the next part of the body. Returns an error if the client is too slow while others wait for memory.
    async fn next(&mut self, pace: &mut Pace) -> Result<Option<Bytes>, BoxError> {
        loop {
            match timeout_at(pace.until, self.body.frame()).await {
                Ok(frame) => {
                    let part = data(frame)?;
                    pace.bytes += part.as_ref().map_or(0, Bytes::len);
                    return Ok(part);
                }
                Err(_) if pace.bytes < LEAST && self.limiter.ledger.is_contended() => return Err(Refused::Slow.into()),
                Err(_) => *pace = Pace::new(),
            }
        }
    }

    /// Reads the first bytes of the next message. A stream may be idle, unless others wait for the memory of its
    /// buffer.
    async fn beginning(&mut self) -> Result<Option<Bytes>, BoxError> {
        loop {
            let Ok(frame) = timeout(SECOND, self.body.frame()).await else {
                let buffer = self.buffer.as_ref().map_or(0, Permit::bytes);
                let is_idle = buffer > SMALL && self.owner.held() == buffer;
                if is_idle && self.limiter.ledger.is_contended() {
                    return Err(Refused::Idle.into());
                }
                continue;
            };
            return Ok(data(frame)?);
        }
    }
}

/// Returns the bytes of a frame; trailers have none.
fn data(frame: Option<hyper::Result<Frame<Bytes>>>) -> hyper::Result<Option<Bytes>> {
    Ok(frame.transpose()?.map(|frame| frame.into_data().unwrap_or_default()))
}

// === impl Pace ===

impl Pace {
    fn new() -> Self {
        Self { until: Instant::now() + SECOND, bytes: 0 }
    }
}

// === impl Refused ===

impl Refused {
    /// Returns the delay after which a retry makes sense.
    pub fn retry_after(&self) -> Option<Duration> {
        (*self == Self::Full).then_some(BACK)
    }
}

impl From<Refused> for Status {
    fn from(refused: Refused) -> Self {
        let code = match refused {
            Refused::TooLarge { .. } => Code::OutOfRange,
            Refused::TooHeavy { .. } | Refused::Full => Code::ResourceExhausted,
            Refused::Packed => Code::InvalidArgument,
            Refused::Slow | Refused::Idle => Code::Unavailable,
        };
        match refused.retry_after() {
            None => Self::new(code, refused.to_string()),
            back => Self::with_error_details(code, refused.to_string(), ErrorDetails::with_retry_info(back)),
        }
    }
}

#[cfg(test)]
mod tests;
