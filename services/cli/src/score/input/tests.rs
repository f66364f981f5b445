//! Tests that the progress follows the rows that are scored, and not those that are read ahead.

use super::*;

#[test]
fn progress_is_interpolated_if_the_whole_input_is_read_at_once() {
    let progress = ReadProgress::default();
    for _ in 0..4 {
        progress.record_row(400, 99);
    }

    assert_eq!([100, 200, 300, 400].map(|text_bytes| progress.file_position(text_bytes)), [100, 200, 300, 400]);
}

#[test]
fn progress_counts_the_bytes_of_a_compressed_file() {
    let progress = ReadProgress::default();
    progress.record_row(10, 99);
    progress.record_row(20, 99);

    assert_eq!([100, 200].map(|text_bytes| progress.file_position(text_bytes)), [10, 20]);
}
