//! The caller of a request: its tenant, deadline and trace.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dispatch::TenantId;
use protocol::Weight;
use runtime::axum::http::HeaderMap;
use runtime::server::REQUEST_ID;
use runtime::trace::{self, STAGE};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::ScoringService;
use super::body_memory::BodyMemory;
use crate::headers::percent_encoded;
use crate::problem::Problem;
use crate::runner::Renewal;
use crate::runs::RunName;
use crate::tenants::{Account, AuthenticatedKey};

/// The caller of a request, or of an item in a stream.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) tenant: TenantId,
    pub(crate) weight: Weight,
    /// The caller's key; None if no keys are configured.
    pub(crate) key: Option<AuthenticatedKey>,
    pub(crate) received: Instant,
    /// Time until the client stops waiting, if it set a timeout.
    pub(crate) timeout: Option<Duration>,
    /// True if the request names that timeout, and it is not only the usual one of such clients.
    pub(crate) has_chosen_timeout: bool,
    pub(crate) deadline: Instant,
    /// Time until which the caller waits for room within the limits of its key, if it waits at all.
    pub(crate) limits_deadline: Instant,
    /// The deadline of its wait for scores, if scores postpone it. Its other waits end at `deadline`.
    pub(crate) renewal: Option<Renewal>,
    pub(crate) request_id: Arc<str>,
    /// The trace context; empty if there is none.
    pub(crate) traceparent: Arc<str>,
    pub(crate) span: Span,
    /// The run that the headers name.
    pub(crate) run: Option<RunName>,
    /// True if the call is no part of a run. It is charged, but stays out of the statistics and the samples.
    pub(crate) is_probe: bool,
    /// True for a check, whose work has a small weight.
    pub(crate) is_check: bool,
    /// The memory of its HTTP body. The reference is weak, because checks outlive the call.
    pub(crate) body_memory: Weak<BodyMemory>,
}

/// Length of a trace context.
const TRACEPARENT_LENGTH: usize = 55;

/// Maximum time by which the deadline is earlier than the client's timeout, so that a partial answer still reaches the
/// client. The margin is at most the timeout divided by the divisor.
const MAX_MARGIN: Duration = Duration::from_millis(100);
const MARGIN_DIVISOR: u32 = 20;

/// Minimum timeout. Timers of a transport count whole milliseconds.
const MIN_TIMEOUT: Duration = Duration::from_millis(1);
/// Maximum timeout. Clocks can represent it. A stream that asks for it has no deadline, and each of its items has this.
const MAX_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

// === impl ScoringService ===

impl ScoringService {
    /// Identifies the caller of a new request by its headers. `timeout` is the time until the client stops waiting.
    pub(crate) fn caller(&self, headers: &HeaderMap, timeout: Option<Duration>) -> Result<Caller, Problem> {
        Caller::new(headers, timeout, self.accounts.identify(headers)?, self.default_timeout)
    }
}

// === impl Caller ===

impl Caller {
    fn new(
        headers: &HeaderMap,
        timeout: Option<Duration>,
        account: Account,
        default_timeout: Duration,
    ) -> Result<Self, Problem> {
        if timeout.is_some_and(|timeout| timeout < MIN_TIMEOUT) {
            return Err(Problem::deadline());
        }

        let traceparent =
            trace::from_headers(headers).filter(|header| header.len() == TRACEPARENT_LENGTH).unwrap_or_default();
        let request = headers.get(REQUEST_ID).and_then(|id| id.to_str().ok()).unwrap_or_default();
        let span = tracing::debug_span!(target: STAGE, "call", tenant = account.tenant.as_str(), request);
        trace::set_parent(&span, traceparent);

        let received = Instant::now();
        let deadline = received + Self::time_budget(timeout, default_timeout);

        let Account { tenant, weight, key } = account;
        Ok(Self {
            tenant,
            weight: weight.into(),
            key,
            received,
            timeout,
            has_chosen_timeout: timeout.is_some(),
            deadline,
            limits_deadline: deadline,
            renewal: None,
            request_id: request.into(),
            traceparent: traceparent.into(),
            span,
            run: percent_encoded(headers, proto::RUN_KEY).as_deref().and_then(RunName::new),
            is_probe: headers.get(proto::PROBE_KEY).is_some_and(|value| value != "0" && value != "false"),
            is_check: false,
            body_memory: Weak::new(),
        })
    }

    /// Returns the time until the deadline of a client with this timeout.
    pub(crate) fn time_budget(timeout: Option<Duration>, default_timeout: Duration) -> Duration {
        let budget = timeout.map_or(default_timeout, |timeout| timeout - MAX_MARGIN.min(timeout / MARGIN_DIVISOR));
        budget.min(MAX_TIMEOUT)
    }

    /// Returns the time at which this caller's stream ends.
    pub(crate) fn stream_deadline(&self) -> Option<Instant> {
        let timeout = self.timeout?;
        if timeout < MAX_TIMEOUT { Some(self.received + timeout) } else { None }
    }

    /// Returns the caller of a new item in this caller's stream.
    ///
    /// If the stream has a deadline, so does the item. If it names none, the item has the default timeout for itself,
    /// which begins when the item is within the limits of its key.
    pub(crate) fn for_stream_item(&self, default_timeout: Duration) -> Self {
        let received = Instant::now();
        let limits_deadline = if self.stream_deadline().is_some() { self.deadline } else { received + MAX_TIMEOUT };
        let deadline = match self.timeout {
            Some(_) => limits_deadline,
            None => received + default_timeout.min(MAX_TIMEOUT),
        };

        let span = tracing::debug_span!(target: STAGE, parent: &self.span, "item");
        Self { received, deadline, limits_deadline, span, ..self.clone() }
    }

    /// Returns the caller of a check that begins now. No limits of a key apply to it.
    pub(super) fn for_check(&self, timeout: Duration) -> Self {
        let received = Instant::now();
        let deadline = received + timeout.min(MAX_TIMEOUT);
        Self { key: None, is_check: true, received, deadline, limits_deadline: deadline, renewal: None, ..self.clone() }
    }

    /// Returns the id and the weight with which its work waits for a model.
    pub(super) fn queue_share(&self) -> (TenantId, Weight) {
        if self.is_check { (self.tenant.for_checks(), Weight::SMALL) } else { (self.tenant.clone(), self.weight) }
    }

    /// Returns this caller with a part of its timeout used up.
    pub(crate) fn after_waiting(self, wait: Duration) -> Self {
        let deadline = self.deadline - wait;
        Self { deadline, limits_deadline: deadline, ..self }
    }

    /// Returns a deadline that begins as this caller's, and that each score postpones by this time.
    pub(super) fn new_renewal(&self, stall_timeout: Duration) -> Renewal {
        let disconnected = CancellationToken::new();
        let ended = disconnected.child_token();
        Renewal { first_deadline: self.deadline, stall_timeout: stall_timeout.min(MAX_TIMEOUT), disconnected, ended }
    }

    /// Returns the deadline for the queue, after a wait for the limits of its key.
    pub(super) fn queue_deadline(&self, wait: Duration) -> Instant {
        // the queue would give up a request by a deadline that is going to be postponed
        if self.renewal.is_some() { self.received + MAX_TIMEOUT } else { self.deadline_after(wait) }
    }

    /// Returns true if the call has outlived its client's connection.
    pub(super) fn is_disconnected(&self) -> bool {
        self.renewal.as_ref().is_some_and(|renewal| renewal.disconnected.is_cancelled())
    }

    /// Returns this caller with the latest possible deadline.
    pub(super) fn without_deadline(&self) -> Self {
        let deadline = self.received + MAX_TIMEOUT;
        Self { deadline, limits_deadline: deadline, ..self.clone() }
    }

    /// Returns the deadline, postponed by the time that the caller has waited for room in the limits of its key.
    pub(crate) fn deadline_after(&self, wait: Duration) -> Instant {
        (self.deadline + wait).min(self.limits_deadline)
    }
}

#[cfg(test)]
mod tests;
