//! The ways in which a check waits for an engine.

use std::time::Duration;

use engine_client::Error;
use tokio::time::{sleep, timeout};

/// Time after which a check asks a full engine again.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
/// Time in which an engine without a queue must compute a question of a check. Trainers wait for two minutes or more.
pub(crate) const CHECK_PATIENCE: Duration = Duration::from_secs(15);

/// Gives up a call after a time.
pub(super) async fn within<T>(limit: Duration, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(limit, call).await.unwrap_or(Err(Error::Timeout(limit)))
}

/// Repeats a call until the engine has room for it.
pub(super) async fn when_room<T, Call>(call: impl Fn() -> Call) -> Result<T, Error>
where
    Call: Future<Output = Result<T, Error>>,
{
    loop {
        match call().await {
            Err(Error::Busy(_)) => sleep(BUSY_PAUSE).await,
            result => return result,
        }
    }
}

/// Repeats a call beside its first attempt, which may wait in a long queue, or be lost in an engine that has recovered.
pub(super) async fn with_further_attempts<T, Call: Future<Output = T>>(call: impl Fn() -> Call) -> T {
    let further_attempts = async {
        sleep(CHECK_PATIENCE).await;
        loop {
            if let Ok(result) = timeout(CHECK_PATIENCE, call()).await {
                return result;
            }
        }
    };
    tokio::select! {
        result = call() => result,
        result = further_attempts => result,
    }
}

/// Closes a call after `limit`, and repeats it with twice as much time. A stuck call can block the questions behind it.
pub(super) async fn with_restarts<T, Call: Future<Output = T>>(mut limit: Duration, call: impl Fn() -> Call) -> T {
    loop {
        match timeout(limit, call()).await {
            Ok(result) => return result,
            Err(_) => limit *= 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_check_outlasts_a_long_queue_and_notices_a_recovery() {
        let start = Instant::now();
        with_further_attempts(|| sleep(Duration::from_secs(100))).await;
        assert_eq!(start.elapsed().as_secs(), 100);

        with_further_attempts(|| sleep(Duration::from_secs(if start.elapsed().as_secs() < 200 { 9999 } else { 1 })))
            .await;
        assert!(start.elapsed().as_secs() <= 216);
    }
}
