//! Tests the estimate of a load's time.

use super::*;
use crate::check::finding::Severity;

#[test]
fn a_load_that_takes_long_is_a_warning() {
    let speed = ReadSpeed { bytes: 54_000_000_000, bytes_per_second: 60e6 };
    let all_ranks = speed.judge(1.0);
    let half_of_the_ranks = speed.judge(0.5);
    assert!(
        all_ranks.severity == Severity::Warning && all_ranks.text.ends_with("loading takes at least 900 s"),
        "{all_ranks:?}"
    );
    assert_eq!(half_of_the_ranks, Finding::ok("reading 27.00 GB at 0.06 GB/s: loading takes at least 450 s"));
}

#[test]
fn files_of_all_sizes_are_read() {
    let folder = tempfile::tempdir().unwrap();
    let mut files = Vec::new();
    for size in [0, 10, READ_SIZE + 10] {
        let path = folder.path().join(size.to_string());
        std::fs::write(&path, vec![1; size]).unwrap();
        files.push(path);
    }

    let speed = ReadSpeed::measure(&files).unwrap();
    assert!(speed.bytes == READ_SIZE as u64 + 20 && speed.bytes_per_second > 0.0, "{speed:?}");
    assert!(ReadSpeed::measure(&[folder.path().join("none")]).is_err());
}
