//! Admission control: limits on the work that is held, a fair share for each tenant, and deadlines.
//!
//! A tenant may hold at most as much as it leaves free. One tenant that floods the queue gets half of it, two get a
//! third each, and there is always room for another tenant.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use limits::shortfall;

use crate::{TenantId, Time};

/// Maximum amount of work held at a time. Work is held from admission until it is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLimits {
    /// Maximum number of tokens. A prompt counts once for each piece that contains it.
    pub tokens: u64,
    /// Maximum number of conversations.
    pub conversations: u64,
    /// Maximum number of tokens in one conversation.
    pub longest: u64,
}

/// The limit that a refused request has hit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Scope {
    /// The limit of the whole queue.
    Queue,
    /// The tenant's share of the queue.
    Tenant,
}

/// The reason why a request is not admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionError {
    /// An item has no conversations, or an empty one.
    #[error("item {item} is empty")]
    Empty {
        /// Index of the item in the request.
        item: usize,
    },
    /// A conversation has too many tokens.
    #[error("a conversation of item {item} has {tokens} tokens, the limit is {limit}")]
    TooLong {
        /// Index of the item in the request.
        item: usize,
        /// Number of tokens in the conversation.
        tokens: u64,
        /// Maximum number of tokens.
        limit: u64,
    },
    /// The request exceeds a tenant's share even of an empty queue.
    #[error("{tokens} tokens in {conversations} conversations exceed the capacity of the queue: send smaller requests")]
    TooLarge {
        /// Tokens of the request.
        tokens: u64,
        /// Conversations of the request.
        conversations: u64,
    },
    /// The queue is full.
    #[error("{scope} is full")]
    Full {
        /// The limit that was hit.
        scope: Scope,
        /// Estimated time until there is room.
        retry_after: Duration,
    },
    /// The deadline has passed, or is expected to pass before the request is computed.
    #[error("the deadline is in {left:?}, but the request and the work queued before it need {wait:?}")]
    Deadline {
        /// Time left until the deadline.
        left: Duration,
        /// Estimated time to compute the request and the work ahead of it.
        wait: Duration,
        /// Estimated time after which a request with the same time left can succeed; None if it never can.
        retry_after: Option<Duration>,
    },
    /// No replica is ready with the wanted generation.
    #[error("no replica is ready with generation {0}")]
    NotLoaded(u64),
    /// A request with the same id is not answered yet.
    #[error("a request with the same id is still pending")]
    Duplicate,
}

/// An amount of work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) tokens: u64,
    pub(crate) conversations: u64,
}

/// The work that is held, in total and by tenant.
#[derive(Debug)]
pub(crate) struct Admission {
    limits: QueueLimits,
    held: Size,
    tenants: HashMap<TenantId, Size>,
}

/// Measures throughput in tokens per second of busy time. It is an average over about the last [`AVERAGED_SECONDS`] seconds of
/// work, or over the last step if that took longer.
#[derive(Debug, Default)]
pub(crate) struct DrainRate {
    tokens: f64,
    busy_seconds: f64,
    /// Busy seconds since tokens were last recorded. They count once the current step is done.
    since: f64,
    last: Time,
}

/// Retry delay while the throughput is unknown.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(1);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Time constant of the throughput's average, in seconds of work.
const AVERAGED_SECONDS: f64 = 5.0;
/// Seconds of work after which the throughput is reliable.
const RELIABLE_AFTER: f64 = 1.0;

// === impl Scope ===

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Queue => "the queue",
            Self::Tenant => "the tenant's share of the queue",
        })
    }
}

// === impl Admission ===

impl Admission {
    pub(crate) fn new(limits: QueueLimits) -> Self {
        Self { limits, held: Size::default(), tenants: HashMap::new() }
    }

    pub(crate) fn limits(&self) -> QueueLimits {
        self.limits
    }

    pub(crate) fn held(&self) -> Size {
        self.held
    }

    /// Returns an error if the limits leave no room for the work.
    pub(crate) fn check(&self, tenant: &TenantId, size: Size, rate: &DrainRate) -> Result<(), AdmissionError> {
        let Size { tokens, conversations } = size;
        let of_tenant = self.tenants.get(tenant).copied().unwrap_or_default();
        let by_tokens = shortfall(self.limits.tokens, self.held.tokens, of_tenant.tokens, tokens);
        let limit = self.limits.conversations;
        let by_number = shortfall(limit, self.held.conversations, of_tenant.conversations, conversations);
        if tokens > self.limits.tokens / 2 || conversations > limit / 2 {
            return Err(AdmissionError::TooLarge { tokens, conversations });
        }
        if by_tokens.max(by_number) == 0 {
            return Ok(());
        }
        let fits = self.held.tokens + tokens <= self.limits.tokens && self.held.conversations + conversations <= limit;
        let scope = if fits { Scope::Tenant } else { Scope::Queue };
        // convert missing conversations to tokens, by the average size of those held
        let average = self.held.tokens as f64 / self.held.conversations.max(1) as f64;
        let missing = (by_tokens as f64).max(by_number as f64 * average);
        Err(AdmissionError::Full {
            scope,
            retry_after: rate.time_for(missing).unwrap_or(DEFAULT_RETRY_DELAY).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
        })
    }

    pub(crate) fn hold(&mut self, tenant: &TenantId, size: Size) {
        self.held = self.held.plus(size);
        let held = self.tenants.entry(tenant.clone()).or_default();
        *held = held.plus(size);
    }

    pub(crate) fn release(&mut self, tenant: &TenantId, size: Size) {
        self.held = self.held.minus(size);
        if let Some(held) = self.tenants.get_mut(tenant) {
            *held = held.minus(size);
            if *held == Size::default() {
                self.tenants.remove(tenant);
            }
        }
    }
}

// === impl Size ===

impl Size {
    pub(crate) fn plus(self, other: Self) -> Self {
        let conversations = self.conversations + other.conversations;
        Self { tokens: self.tokens + other.tokens, conversations }
    }

    fn minus(self, other: Self) -> Self {
        debug_assert!(self.tokens >= other.tokens && self.conversations >= other.conversations, "released twice");
        let conversations = self.conversations.saturating_sub(other.conversations);
        Self { tokens: self.tokens.saturating_sub(other.tokens), conversations }
    }
}

// === impl DrainRate ===

impl DrainRate {
    /// Advances the clock. `busy` is true if there was work to compute.
    pub(crate) fn advance(&mut self, now: Time, busy: bool) {
        let seconds = now.since(self.last).as_secs_f64();
        self.last = self.last.max(now);
        if busy {
            self.since += seconds;
        }
    }

    /// Leaves out a period in which the process did not run.
    pub(crate) fn skip(&mut self, time: Duration) {
        self.last = self.last + time;
    }

    /// Records computed tokens.
    pub(crate) fn record(&mut self, tokens: u64) {
        let seconds = std::mem::take(&mut self.since);
        let kept = (-seconds / AVERAGED_SECONDS).exp();
        self.tokens = self.tokens * kept + tokens as f64;
        self.busy_seconds = self.busy_seconds * kept + seconds;
    }

    /// Returns the tokens per second of busy time; None before the first step.
    pub(crate) fn per_second(&self) -> Option<f64> {
        (self.tokens > 0.0 && self.busy_seconds > 0.0).then(|| self.tokens / self.busy_seconds)
    }

    /// True if the measurement is long enough to refuse work by it. The first small steps after a start say little.
    pub(crate) fn is_settled(&self) -> bool {
        self.busy_seconds >= RELIABLE_AFTER
    }

    /// Returns the estimated time to compute `tokens`; None if the throughput is unknown.
    pub(crate) fn time_for(&self, tokens: f64) -> Option<Duration> {
        let seconds = tokens / self.per_second()?;
        Some(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
    }
}

#[cfg(test)]
mod tests;
