//! Reservations of requests in the quotas of their keys and tenants. They are made before the work, and settled when
//! the request ends, also if the client has gone.

use std::sync::Arc;
use std::time::Duration;

use discovery::Fault;
use limits::{CapacityRequest, Cost, Limit, LimitExceeded, Retry};
use proto::v1::{ProblemCode as Code, WaitReason};
use tokio::time::Instant;

use super::limiters::Limiters;
use super::quota::Quota;
use crate::metrics;
use crate::problem::Problem;

/// The reservation of a request. It is settled when dropped, and only what has a score by then counts as used.
pub(crate) struct Charge {
    /// One for each quota that the request counts against.
    reservations: Vec<Reservation>,
}

struct Reservation {
    limiters: Arc<Limiters>,
    quota: Arc<Quota>,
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
        Self { reservations: Vec::new() }
    }

    /// Tries once to reserve the cost of a request. In shadow mode, it always succeeds.
    pub(super) fn reserve(
        limiters: &Arc<Limiters>,
        quota: &Arc<Quota>,
        request: CapacityRequest,
    ) -> Result<Self, Rejection> {
        let limits = quota.limits;
        if limits.is_unlimited() {
            return Ok(Self::none());
        }

        let Err(exceeded) = limiters.with_limiter(quota, |limiter, now| limiter.reserve(&limits, request, now)) else {
            return Ok(Self::reserved(limiters, quota, request.cost));
        };

        let may_fit_soon = matches!(exceeded.retry, Retry::Poll(_));
        if may_fit_soon {
            limiters.request_write();
        }
        if !limiters.is_shadow() {
            return Err(Rejection::new(quota, request.cost, exceeded));
        }

        // Shadow mode counts what enforcement would: a request that would wait uses the limits, and a rejected one not.
        if may_fit_soon {
            limiters.with_limiter(quota, |limiter, _| limiter.force_reserve(request));
            Ok(Self::reserved(limiters, quota, request.cost))
        } else {
            metrics::count_limited(quota.tenant.as_str(), exceeded.limit.label(), false);
            Ok(Self::none())
        }
    }

    /// Creates the charge for a cost that the quota's limiter has reserved.
    fn reserved(limiters: &Arc<Limiters>, quota: &Arc<Quota>, cost: Cost) -> Self {
        let reservation = Reservation {
            limiters: Arc::clone(limiters),
            quota: Arc::clone(quota),
            started_at: Instant::now(),
            cost,
            scored: Cost::default(),
        };
        Self { reservations: vec![reservation] }
    }

    /// Adds the reservations of the same request in another quota.
    pub(super) fn join(mut self, other: Self) -> Self {
        self.reservations.extend(other.reservations);
        self
    }

    /// Settles the charge: only `scored` counts as used.
    pub(crate) fn settle(mut self, scored: Cost) {
        for reservation in &mut self.reservations {
            reservation.scored = scored;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let limits = self.quota.limits;
        self.limiters.with_limiter(&self.quota, |limiter, now| {
            limiter.record_duration(self.started_at.elapsed());
            limiter.settle(&limits, self.cost, self.scored, now);
        });
    }
}

// === impl Rejection ===

impl Rejection {
    /// Returns the rejection of a cost that even an unused quota cannot hold.
    pub(super) fn of_excess(quota: &Quota, cost: Cost) -> Option<Self> {
        let limit = quota.limits.exceeded_by(cost)?;
        Some(Self::new(quota, cost, LimitExceeded { limit, retry: Retry::Never }))
    }

    fn new(quota: &Quota, cost: Cost, exceeded: LimitExceeded) -> Self {
        let limit = quota.limits.describe(exceeded.limit);

        let problem = match exceeded.retry {
            Retry::Poll(delay) | Retry::After(delay) => {
                let advice = advice(exceeded.limit, delay);
                let message = if awaits_lease(exceeded) {
                    format!("this gateway waits for etcd to reserve tokens from the budget of {quota}: {advice}")
                } else {
                    format!("{quota} is limited to {limit}: {advice}")
                };
                Problem { retry_after: Some(delay), ..Problem::new(Code::Limited, message) }
            }
            Retry::Never => {
                let request = format!("{} tokens in {} conversations at once", cost.tokens, cost.conversations);
                Problem::new(Code::Limited, format!("{request} exceed the limit of {limit} for {quota}"))
            }
        };
        Self { exceeded, problem }
    }

    /// Returns the reason to show for the wait; None if the request never fits, or only waits for a part of the budget
    /// from the registry.
    pub(super) fn wait_reason(&self) -> Option<WaitReason> {
        match (self.exceeded.limit, self.exceeded.retry) {
            (_, Retry::Never) => None,
            _ if awaits_lease(self.exceeded) => None,
            (Limit::Budget, _) => Some(WaitReason::KeyBudget),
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

/// Returns true if the budget has the tokens, and only this gateway lacks them. A spent budget has a longer delay.
fn awaits_lease(exceeded: LimitExceeded) -> bool {
    let is_short = matches!(exceeded.retry, Retry::Poll(delay) | Retry::After(delay) if delay.as_secs() <= 1);
    exceeded.limit == Limit::Budget && is_short
}

/// Tells a client what to do about a limit that has room after this delay.
fn advice(limit: Limit, delay: Duration) -> String {
    let minutes = delay.as_secs().div_ceil(60);
    if limit != Limit::Budget || minutes <= 1 {
        return format!("retry in {:.1} s", delay.as_secs_f64());
    }

    let hours = minutes.div_ceil(60);
    let time = match hours {
        ..=2 => format!("{minutes} minutes"),
        3..=48 => format!("{hours} hours"),
        _ => format!("{} days", hours.div_ceil(24)),
    };
    format!("retry in {time}, when the spent budget renews at midnight UTC, or raise it with `assay keys update`")
}
