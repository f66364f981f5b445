//! Tests that a store continues after its last complete line, and that only one run writes it.

use super::*;

/// Resumes a store, and returns the lines that it had.
fn resume(store: &mut ResultStore) -> Vec<String> {
    let mut lines = Vec::new();
    let read_line = |number, line| {
        lines.push(format!("{number}: {}", String::from_utf8(line).unwrap()));
        Ok(())
    };
    store.resume(read_line).unwrap();
    lines
}

#[test]
fn an_incomplete_line_is_replaced_by_the_next_result() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("results.jsonl");
    fs::write(&path, "[1]\n[2]\n[3, 4, 5").unwrap();

    let mut store = ResultStore::open(&path).unwrap();
    assert_eq!(resume(&mut store), ["1: [1]\n", "2: [2]\n"]);
    store.append(&[6]).unwrap();
    store.flush().unwrap();

    assert_eq!(fs::read_to_string(&path).unwrap(), "[1]\n[2]\n[6]\n");
}

#[test]
fn clearing_a_resumed_store_starts_at_the_first_byte() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("results.jsonl");
    fs::write(&path, "[1]\n").unwrap();

    let mut store = ResultStore::open(&path).unwrap();
    resume(&mut store);
    store.clear().unwrap();
    store.append(&[2]).unwrap();
    store.flush().unwrap();

    assert_eq!(fs::read_to_string(&path).unwrap(), "[2]\n");
}

#[test]
fn a_second_run_cannot_take_the_lock() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("results.jsonl");
    let first = ResultStore::open(&path).unwrap();
    let second = ResultStore::open(&path).unwrap();

    assert!(first.try_lock());
    assert!(!second.try_lock());
}

#[cfg(target_os = "linux")]
#[test]
fn a_file_that_cannot_be_locked_is_not_taken_for_that_of_another_run() {
    use std::os::unix::fs::OpenOptionsExt as _;
    const O_PATH: i32 = 0o1000_0000;

    let folder = tempfile::tempdir().unwrap();
    let file = File::options().read(true).custom_flags(O_PATH).open(folder.path()).unwrap();
    assert!(matches!(file.try_lock(), Err(TryLockError::Error(_))));
    assert!(ResultStore::from_stream(folder.path(), file).try_lock());
}
