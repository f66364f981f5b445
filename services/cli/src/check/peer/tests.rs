//! Tests the tolerance for clocks.

use std::time::UNIX_EPOCH;

use super::*;

#[test]
fn large_clock_skew_is_reported() {
    let now = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    for remote_time in [now - Duration::from_secs(3), now, now + Duration::from_secs(5)] {
        assert_eq!(judge_clock("a:1", remote_time, now), None);
    }

    let message = |remote_time| judge_clock("a:1", remote_time, now).unwrap().text;
    assert_eq!(message(now + Duration::from_secs(90)), "a:1: its clock is 90 s ahead of the local clock");
    assert_eq!(message(now - Duration::from_secs(7)), "a:1: its clock is 7 s behind the local clock");
}
