//! Tests that a store continues after its last complete line.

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
