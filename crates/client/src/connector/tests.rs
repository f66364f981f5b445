//! Tests the limit on the time without progress.

use super::*;

#[tokio::test(start_paused = true)]
async fn the_progress_timer_expires_unless_it_is_reset() {
    let mut timer = ProgressTimer::new(Duration::from_secs(10));
    tokio::time::advance(Duration::from_secs(6)).await;
    assert!(!timer.expires_within(Duration::from_secs(3)));
    assert!(timer.expires_within(Duration::from_secs(5)));

    timer.reset();
    assert!(!timer.expires_within(Duration::from_secs(5)));
}
