//! Tests the figures of the progress bar.

use super::*;

#[test]
fn remaining_time_is_extrapolated_from_progress() {
    let after = |done, all| left(Duration::from_secs(10), done, all).map(in_words);
    assert_eq!(after(0, 100), None);
    assert_eq!(after(20, 100).unwrap(), "40s");
    assert_eq!(after(1, 13).unwrap(), "2m 0s");
    assert_eq!(after(1, 1201).unwrap(), "3h 20m");
    assert_eq!(after(101, 100).unwrap(), "0s");
}

#[test]
fn progress_tracks_scored_input_and_not_read_ahead() {
    let reading = ReadProgress::default();
    // the whole input is read at once
    let texts: Vec<u64> = (0..4).map(|_| reading.read(400, 99)).collect();
    assert_eq!(texts, [100, 200, 300, 400]);
    assert_eq!(texts.into_iter().map(|text| reading.position(text)).collect::<Vec<_>>(), [100, 200, 300, 400]);
    // a compressed input, of which half is read
    let reading = ReadProgress::default();
    let texts = [reading.read(10, 99), reading.read(20, 99)];
    assert_eq!(texts.map(|text| reading.position(text)), [10, 20]);
}
