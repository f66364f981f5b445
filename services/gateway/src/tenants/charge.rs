//! Reservations of requests in the limits of their keys. They are made before the work, and settled when the request
//! ends, also if the client has gone.

use std::sync::Arc;
use std::time::Duration;

use discovery::Fault;
use limits::{CapacityRequest, Cost, Limit, LimitExceeded, Retry};
use proto::v1::{ProblemCode as Code, WaitReason};
use tokio::time::Instant;

use super::key_set::ApiKey;
use super::limiters::Limiters;
use crate::metrics;
use crate::problem::Problem;

/// The reservation of a request. It is settled when dropped, and only what has a score by then counts as used.
pub(crate) struct Charge {
    /// `None` if the request counts against no limit.
    reservation: Option<Reservation>,
}

struct Reservation {
    limiters: Arc<Limiters>,
    key: Arc<ApiKey>,
    started_at: Instant,
    cost: Cost,
    scored: Cost,
}

/// The reason why a request is not admitted now, with the error for its client.
pub(super) struct Rejection {
    pub(super) exceeded: LimitExceeded,
    pub(super) problem: Problem,
}

// === impl Charge ===

impl Charge {
    /// Creates the charge of a request without limits.
    pub(super) fn none() -> Self {
        Self { reservation: None }
    }

    /// Tries once to reserve the cost of a request. In shadow mode, it always succeeds.
    pub(super) fn reserve(
        limiters: &Arc<Limiters>,
        key: &Arc<ApiKey>,
        request: CapacityRequest,
    ) -> Result<Self, Rejection> {
        let limits = key.policy.limits();
        if limits.is_unlimited() {
            return Ok(Self::none());
        }

        let Err(exceeded) = limiters.with_limiter(key, |limiter, now| limiter.reserve(&limits, request, now)) else {
            return Ok(Self::reserved(limiters, key, request.cost));
        };

        let may_fit_soon = matches!(exceeded.retry, Retry::Poll(_));
        if may_fit_soon {
            limiters.request_write();
        }
        if !limiters.is_shadow() {
            return Err(Rejection::new(key, request.cost, exceeded));
        }

        // Shadow mode counts what enforcement would: a request that would wait uses the limits, and a rejected one not.
        if may_fit_soon {
            limiters.with_limiter(key, |limiter, _| limiter.force_reserve(request));
            Ok(Self::reserved(limiters, key, request.cost))
        } else {
            metrics::count_limited(key.tenant.as_str(), exceeded.limit.label(), false);
            Ok(Self::none())
        }
    }

    /// Creates the charge for a cost that the key's limiter has reserved.
    fn reserved(limiters: &Arc<Limiters>, key: &Arc<ApiKey>, cost: Cost) -> Self {
        let reservation = Reservation {
            limiters: Arc::clone(limiters),
            key: Arc::clone(key),
            started_at: Instant::now(),
            cost,
            scored: Cost::default(),
        };
        Self { reservation: Some(reservation) }
    }

    /// Settles the charge: only `scored` counts as used.
    pub(crate) fn settle(mut self, scored: Cost) {
        if let Some(reservation) = &mut self.reservation {
            reservation.scored = scored;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let limits = self.key.policy.limits();
        self.limiters.with_limiter(&self.key, |limiter, now| {
            limiter.record_duration(self.started_at.elapsed());
            limiter.settle(&limits, self.cost, self.scored, now);
        });
    }
}

// === impl Rejection ===

impl Rejection {
    fn new(key: &ApiKey, cost: Cost, exceeded: LimitExceeded) -> Self {
        let id = &key.id;
        let limit = key.policy.limits().describe(exceeded.limit);

        let problem = match exceeded.retry {
            Retry::Poll(delay) | Retry::After(delay) => {
                let message = format!("the key {id} is limited to {limit}: retry in {:.1} s", delay.as_secs_f64());
                Problem { retry_after: Some(delay), ..Problem::new(Code::Limited, message) }
            }
            Retry::Never => {
                let request = format!("{} tokens in {} conversations at once", cost.tokens, cost.conversations);
                Problem::new(Code::Limited, format!("{request} exceed the limit of {limit} for the key {id}"))
            }
        };
        Self { exceeded, problem }
    }

    /// Returns the reason to show for the wait; None if the request never fits, or only waits for a part of the budget
    /// from the registry.
    pub(super) fn wait_reason(&self) -> Option<WaitReason> {
        match (self.exceeded.limit, self.exceeded.retry) {
            (_, Retry::Never) | (Limit::Budget, Retry::Poll(_)) => None,
            (Limit::Budget, Retry::After(_)) => Some(WaitReason::KeyBudget),
            _ => Some(WaitReason::KeyRate),
        }
    }

    /// Returns the error for the client. It names a fault of the registry that may be the real cause.
    pub(super) fn into_problem(mut self, fault: Option<Fault>) -> Problem {
        if let Some(fault @ (Fault::Full | Fault::Unreachable)) = fault
            && !matches!(self.exceeded.retry, Retry::Never)
        {
            self.problem.message += &format!("; this gateway has only its part of the limit, because {fault}");
        }
        self.problem
    }

    /// Returns the time until the next attempt, or `None` if the request fails now.
    ///
    /// Only a request that `may_queue` stays for longer than a moment. None waits for a budget that renews much later.
    pub(super) fn retry_delay(&self, may_queue: bool) -> Option<Duration> {
        match self.exceeded.retry {
            Retry::Poll(delay) => Some(delay),
            Retry::After(delay) => {
                let budget_renews_late = self.exceeded.limit == Limit::Budget && self.problem.has_long_retry_delay();
                (may_queue && !budget_renews_late).then_some(delay)
            }
            Retry::Never => None,
        }
    }
}
