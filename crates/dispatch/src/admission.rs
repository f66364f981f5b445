//! Admission control: limits on the work that is held, a fair share for each tenant, and deadlines.
//!
//! A tenant may hold at most as much as it leaves free. One tenant that floods the queue gets half of it, two get a
//! third each, and there is always room for another tenant.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use limits::shortfall;
use protocol::CostModel;

use crate::work_size::WorkSize;
use crate::{Item, TenantId, Time};

/// Maximum amount of work held at a time. Work is held from admission until it is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLimits {
    /// Maximum number of tokens. A prompt counts once for each piece that contains it.
    pub tokens: u64,
    /// Maximum number of conversations.
    pub conversations: u64,
    /// Maximum number of tokens in one conversation, whatever the replicas hold.
    pub max_conversation_tokens: u64,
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

/// The work that is held, in total and by tenant.
#[derive(Debug)]
pub(crate) struct Admission {
    limits: QueueLimits,
    held: WorkSize,
    held_by_tenant: HashMap<TenantId, WorkSize>,
}

/// Measures throughput in tokens per second of busy time. It is an average over about the last [`AVERAGED_SECONDS`]
/// of work, or over the last step if that took longer.
///
/// The measurement starts anew after a stall or a long idle time. Otherwise calls would be refused by a speed that is past.
#[derive(Debug, Default)]
pub(crate) struct DrainRate {
    /// The cost model of the replicas.
    pub(crate) cost_model: CostModel,
    tokens: f64,
    /// The cost of these tokens.
    cost: f64,
    busy_seconds: f64,
    /// Busy seconds since tokens were last recorded. They count once the current step is done.
    pending_seconds: f64,
    /// Idle seconds since then.
    idle_seconds: f64,
    /// The longest busy time between two records of late: about one step.
    usual_gap: f64,
    last_advance: Time,
}

/// Retry delay while the throughput is unknown.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(1);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Time constant of the throughput's average, in seconds of work.
const AVERAGED_SECONDS: f64 = 5.0;
/// Seconds of work after which the throughput is reliable.
const MIN_RELIABLE_SECONDS: f64 = 1.0;
const MAX_IDLE_SECONDS: f64 = 60.0;
/// A stall is a gap between two records that exceeds this multiple of the usual one by these seconds.
const STALL_FACTOR: f64 = 4.0;
const STALL_MARGIN_SECONDS: f64 = 1.0;

/// Returns an error if items can never be computed: there are none, or a conversation is empty or too long.
pub(crate) fn check_items(items: &[Item], max_tokens: u64) -> Result<(), AdmissionError> {
    if items.is_empty() {
        return Err(AdmissionError::Empty { item: 0 });
    }

    for (index, item) in items.iter().enumerate() {
        if item.lengths().min().unwrap_or_default() == 0 {
            return Err(AdmissionError::Empty { item: index });
        }
        if let Some(tokens) = item.lengths().max().filter(|&tokens| tokens > max_tokens) {
            return Err(AdmissionError::TooLong { item: index, tokens, limit: max_tokens });
        }
    }
    Ok(())
}

/// Returns true if a deadline is near enough to give up a request by a prediction, while requests have `waited` this long.
/// The speed of the last seconds can be far too low, so only a real wait justifies a look far ahead.
pub(crate) fn is_predictable(time_left: Duration, waited: Duration) -> bool {
    time_left <= waited.saturating_mul(2)
}

// === impl QueueLimits ===

impl QueueLimits {
    /// Returns the most tokens that one request may have: a tenant's share of the empty queue.
    pub fn max_request_tokens(&self) -> u64 {
        self.tokens / 2
    }
}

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
        Self { limits, held: WorkSize::default(), held_by_tenant: HashMap::new() }
    }

    pub(crate) fn limits(&self) -> QueueLimits {
        self.limits
    }

    pub(crate) fn held(&self) -> WorkSize {
        self.held
    }

    /// Returns an error if the limits leave no room for the work.
    pub(crate) fn check(&self, tenant: &TenantId, size: WorkSize, rate: &DrainRate) -> Result<(), AdmissionError> {
        let WorkSize { tokens, conversations, .. } = size;
        let Self { limits, held, .. } = *self;
        if tokens > limits.max_request_tokens() || conversations > limits.conversations / 2 {
            return Err(AdmissionError::TooLarge { tokens, conversations });
        }

        let by_tenant = self.held_by_tenant.get(tenant).copied().unwrap_or_default();
        let missing_tokens = shortfall(limits.tokens, held.tokens, by_tenant.tokens, tokens);
        let missing_conversations =
            shortfall(limits.conversations, held.conversations, by_tenant.conversations, conversations);
        if missing_tokens == 0 && missing_conversations == 0 {
            return Ok(());
        }

        let total = held + size;
        let fits_queue = total.tokens <= limits.tokens && total.conversations <= limits.conversations;
        let scope = if fits_queue { Scope::Tenant } else { Scope::Queue };

        let tokens_per_conversation = held.tokens as f64 / held.conversations.max(1) as f64;
        let tokens_to_drain = (missing_tokens as f64).max(missing_conversations as f64 * tokens_per_conversation);
        let cost_per_token = rate.cost_of(held).max(1) as f64 / held.tokens.max(1) as f64;
        let delay = rate.time_for(tokens_to_drain * cost_per_token).unwrap_or(DEFAULT_RETRY_DELAY);
        Err(AdmissionError::Full { scope, retry_after: delay.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY) })
    }

    /// Counts work as held by a tenant, until it is released.
    pub(crate) fn hold(&mut self, tenant: &TenantId, size: WorkSize) {
        self.held = self.held + size;

        let by_tenant = self.held_by_tenant.entry(tenant.clone()).or_default();
        *by_tenant = *by_tenant + size;
    }

    pub(crate) fn release(&mut self, tenant: &TenantId, size: WorkSize) {
        self.held = self.held.saturating_sub(size);

        if let Some(by_tenant) = self.held_by_tenant.get_mut(tenant) {
            *by_tenant = by_tenant.saturating_sub(size);
            if *by_tenant == WorkSize::default() {
                self.held_by_tenant.remove(tenant);
            }
        }
    }
}

// === impl DrainRate ===

impl DrainRate {
    /// Advances the clock. `is_busy` is true if there was work to compute.
    pub(crate) fn advance(&mut self, now: Time, is_busy: bool) {
        let seconds = now.since(self.last_advance).as_secs_f64();
        self.last_advance = self.last_advance.max(now);
        if is_busy {
            self.pending_seconds += seconds;
        } else {
            self.idle_seconds += seconds;
        }
    }

    /// Leaves out a period in which the process did not run.
    pub(crate) fn skip(&mut self, duration: Duration) {
        self.last_advance = self.last_advance + duration;
    }

    /// Records computed work.
    pub(crate) fn record(&mut self, size: WorkSize) {
        let seconds = std::mem::take(&mut self.pending_seconds);
        let was_idle = std::mem::take(&mut self.idle_seconds) > MAX_IDLE_SECONDS;
        let has_stalled = self.usual_gap > 0.0 && seconds > STALL_FACTOR * self.usual_gap + STALL_MARGIN_SECONDS;

        // If steps have become longer for good, only the first one counts as a stall.
        self.usual_gap = seconds.max(self.usual_gap - seconds);
        if was_idle || has_stalled {
            *self = Self { tokens: 0.0, cost: 0.0, busy_seconds: 0.0, ..*self };
            return;
        }

        let decay = (-seconds / AVERAGED_SECONDS).exp();
        self.tokens = self.tokens * decay + size.tokens as f64;
        self.cost = self.cost * decay + self.cost_of(size) as f64;
        self.busy_seconds = self.busy_seconds * decay + seconds;
    }

    /// Returns the tokens per second of busy time; None before the first step.
    pub(crate) fn per_second(&self) -> Option<f64> {
        (self.tokens > 0.0 && self.busy_seconds > 0.0).then(|| self.tokens / self.busy_seconds)
    }

    /// Returns true if the measurement is long enough to refuse work by it. The first small steps say little.
    fn is_reliable(&self) -> bool {
        self.busy_seconds >= MIN_RELIABLE_SECONDS && self.idle_seconds <= MAX_IDLE_SECONDS
    }

    /// Returns the time for work with this cost, if it is certain enough to give up a request by it.
    pub(crate) fn predict(&self, cost: u64) -> Option<Duration> {
        if self.is_reliable() { self.time_for(cost as f64) } else { None }
    }

    /// Returns the cost of work, with the share of attention.
    pub(crate) fn cost_of(&self, size: WorkSize) -> u64 {
        size.cost(self.cost_model)
    }

    /// Returns the estimated time to compute work with this cost; None if the throughput is unknown.
    pub(crate) fn time_for(&self, cost: f64) -> Option<Duration> {
        let seconds = cost / self.per_second().map(|_| self.cost / self.busy_seconds)?;
        Some(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
    }
}

#[cfg(test)]
mod tests;
