//! Tests the limit on the time without progress.

use super::*;

#[tokio::test(start_paused = true)]
async fn patience_runs_out_unless_renewed() {
    let mut patience = Patience::new(Duration::from_secs(10));
    tokio::time::advance(Duration::from_secs(6)).await;
    assert!(!patience.ends_within(Duration::from_secs(3)));
    assert!(patience.ends_within(Duration::from_secs(5)));
    patience.renew();
    assert!(!patience.ends_within(Duration::from_secs(5)));
}
