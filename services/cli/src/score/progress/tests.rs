//! Tests the figures of the progress bar.

use super::*;

#[test]
fn remaining_time_is_extrapolated_from_progress() {
    let remaining = |position, length| remaining_time(Duration::from_secs(10), position, length).map(format_duration);

    assert_eq!(remaining(0, 100), None);
    assert_eq!(remaining(20, 100).unwrap(), "40s");
    assert_eq!(remaining(1, 13).unwrap(), "2m 0s");
    assert_eq!(remaining(1, 1201).unwrap(), "3h 20m");
    assert_eq!(remaining(101, 100).unwrap(), "0s");
}
