//! Retries operations of the store with exponential backoff, until a deadline.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};
use tokio::time::{Instant, sleep};

use crate::Error;
use crate::store::{BoxFuture, Store, StoreFailure};

const MIN_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_millis(500);
/// Duration of an outage that gets no warning. A restart of etcd or an election ends sooner.
const MAX_QUIET_OUTAGE: Duration = Duration::from_secs(5);

/// The delays between attempts. They double up to [`MAX_DELAY`], and jitter of up to the same length is added so that
/// clients do not retry all at once.
struct RetryDelays(ExponentialBackoff);

/// The consecutive failures of a task that never gives up.
pub(crate) struct Outage {
    began_at: Instant,
    has_warned: bool,
    delays: RetryDelays,
}

/// The retries of one operation, with a common deadline.
pub(crate) struct Retry {
    deadline: Instant,
    delays: RetryDelays,
}

// === impl RetryDelays ===

impl RetryDelays {
    fn new() -> Self {
        let builder = ExponentialBuilder::new()
            .with_min_delay(MIN_DELAY)
            .with_max_delay(MAX_DELAY)
            .without_max_times()
            .with_jitter();
        Self(builder.build())
    }

    /// Returns the next delay. There always is one.
    fn next_delay(&mut self) -> Duration {
        self.0.next().unwrap_or(MAX_DELAY)
    }
}

// === impl Outage ===

impl Outage {
    /// Logs the first failure.
    pub(crate) fn begin(message: &str, failure: &StoreFailure) -> Self {
        tracing::info!(%failure, "{message}");
        Self { began_at: Instant::now(), has_warned: false, delays: RetryDelays::new() }
    }

    /// Returns the delay before the next attempt. Warns once if the outage lasts.
    pub(crate) fn next_delay(&mut self, message: &str, failure: &StoreFailure) -> Duration {
        if !self.has_warned && self.began_at.elapsed() > MAX_QUIET_OUTAGE {
            self.has_warned = true;
            tracing::warn!(%failure, "{message}");
        }
        self.delays.next_delay()
    }
}

// === impl Retry ===

impl Retry {
    pub(crate) fn new(store: &dyn Store) -> Self {
        Self { deadline: Instant::now() + store.deadline(), delays: RetryDelays::new() }
    }

    /// Repeats the attempt until it succeeds or must not be retried.
    pub(crate) async fn call<'a, T>(
        &mut self,
        attempt: impl Fn() -> BoxFuture<'a, Result<T, StoreFailure>>,
    ) -> Result<T, Error> {
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(failure) => self.back_off(failure).await?,
            }
        }
    }

    /// Waits before the next attempt. Returns the failure if it is permanent, or if the deadline would pass.
    pub(crate) async fn back_off(&mut self, failure: StoreFailure) -> Result<(), Error> {
        let delay = self.delays.next_delay();
        let is_temporary = matches!(failure, StoreFailure::Unavailable(_) | StoreFailure::Full);
        if !is_temporary || Instant::now() + delay >= self.deadline {
            return Err(failure.into());
        }

        sleep(delay).await;
        Ok(())
    }
}
