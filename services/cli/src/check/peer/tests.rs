//! Tests the tolerance for clocks.

use std::time::UNIX_EPOCH;

use super::*;

#[test]
fn large_clock_skew_is_reported() {
    let now = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    for shows in [now - Duration::from_secs(3), now, now + Duration::from_secs(5)] {
        assert_eq!(clock("a:1", shows, now), None);
    }
    let said = |shows| clock("a:1", shows, now).unwrap().text;
    assert_eq!(said(now + Duration::from_secs(90)), "a:1: its clock is 90 s ahead of the local clock");
    assert_eq!(said(now - Duration::from_secs(7)), "a:1: its clock is 7 s behind the local clock");
}
