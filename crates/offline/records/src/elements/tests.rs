//! Compares the elements of arrays with serde_json, for reads of any size.

use std::io::BufReader;

use fuzz::{Kind, run};
use serde_json::{Value, json};

use super::*;

/// Returns the readable elements, and whether the array is valid.
fn read(bytes: &[u8], chunk_size: usize) -> (Vec<Vec<u8>>, bool) {
    let mut rows = Vec::new();
    let mut is_valid = true;
    for line in Elements::new(BufReader::with_capacity(chunk_size, bytes)) {
        match line {
            Ok(line) => rows.push(line.bytes.unwrap()),
            Err(_) => is_valid = false,
        }
    }
    (rows, is_valid)
}

#[test]
fn array_elements_are_read_in_any_chunk_size() {
    let rows = json!([{"a": "x, ]}\"\\", "b": [1, {"c": " \n"}]}, {}, 1.5, "]", null]);
    for text in [rows.to_string(), serde_json::to_string_pretty(&rows).unwrap() + "\n"] {
        for chunk_size in [1, 2, 7, 4096] {
            let (found, is_valid) = read(text.as_bytes(), chunk_size);
            let found: Vec<Value> = found.iter().map(|bytes| serde_json::from_slice(bytes).unwrap()).collect();
            assert!(is_valid && Value::Array(found) == rows, "{text} in pieces of {chunk_size}");
        }
    }

    assert_eq!(read(b" [ ] ", 2), (vec![], true));
}

#[test]
fn a_damaged_array_yields_its_valid_elements_and_then_an_error() {
    for (text, rows) in [("[1, 2", 1), ("[1, 2] 3", 2), ("[1,, 2]", 1), ("[1, ]", 1), ("[", 0), ("[{\"a\": 1", 0)] {
        let (found, is_valid) = read(text.as_bytes(), 3);
        assert_eq!((found.len(), is_valid), (rows, false), "{text}");
    }
}

#[test]
fn fuzz_arrays() {
    let seeds = [br#"[{"a": "x, ]}\"\\", "b": [1, {"c": " \n"}]}, {}, 1.5, "]"]"#.to_vec()];
    run("arrays", Kind::Parser, &seeds, |bytes| {
        let (found, is_valid) = read(bytes, 5);
        if let Ok(Value::Array(expected)) = serde_json::from_slice(bytes) {
            assert!(is_valid && found.len() == expected.len());
        }
    });
}
