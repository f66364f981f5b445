//! The ways in which a check waits for an engine.

use std::time::Duration;

use completion::Error;
use tokio::time::{sleep, timeout};

/// Time after which a check asks a full engine again.
const BUSY_PAUSE: Duration = Duration::from_millis(500);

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
