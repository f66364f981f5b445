//! Tests the estimate of a load's time.

use super::*;
use crate::check::finding::Mark;

#[test]
fn a_load_that_takes_long_is_a_warning() {
    let reading = ReadSpeed { bytes: 54_000_000_000, rate: 60e6 };
    let (whole, half) = (reading.judge(1.0), reading.judge(0.5));
    assert!(whole.mark == Mark::Warning && whole.text.ends_with("loading takes at least 900 s"), "{whole:?}");
    assert_eq!(half, Finding::ok("reading 27.00 GB at 0.06 GB/s: loading takes at least 450 s"));
}

#[test]
fn files_of_all_sizes_are_read() {
    let folder = tempfile::tempdir().unwrap();
    let files: Vec<_> = [0, 10, READ_SIZE + 10].map(|size| (size, folder.path().join(size.to_string()))).into();
    files.iter().for_each(|(size, path)| std::fs::write(path, vec![1; *size]).unwrap());
    let files: Vec<_> = files.into_iter().map(|(_, path)| path).collect();
    let reading = ReadSpeed::of(&files).unwrap();
    assert!(reading.bytes == READ_SIZE as u64 + 20 && reading.rate > 0.0, "{reading:?}");
    assert!(ReadSpeed::of(&[folder.path().join("none")]).is_err());
}
