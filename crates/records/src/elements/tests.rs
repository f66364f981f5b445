//! Compares the elements of arrays with serde_json, for reads of any size.

use std::io::BufReader;

use fuzz::{Kind, run};
use serde_json::{Value, json};

use super::*;

/// Returns the readable elements, and whether the array is valid.
fn read(bytes: &[u8], piece: usize) -> (Vec<Vec<u8>>, bool) {
    let mut found = (Vec::new(), true);
    for line in Elements::new(BufReader::with_capacity(piece, bytes)) {
        match line {
            Ok(line) => found.0.push(line.bytes.unwrap()),
            Err(_) => found.1 = false,
        }
    }
    found
}

#[test]
fn array_elements_are_read_in_any_chunk_size() {
    let rows = json!([{"a": "x, ]}\"\\", "b": [1, {"c": " \n"}]}, {}, 1.5, "]", null]);
    for text in [rows.to_string(), serde_json::to_string_pretty(&rows).unwrap() + "\n"] {
        for piece in [1, 2, 7, 4096] {
            let (found, sound) = read(text.as_bytes(), piece);
            let found: Vec<Value> = found.iter().map(|bytes| serde_json::from_slice(bytes).unwrap()).collect();
            assert!(sound && Value::Array(found) == rows, "{text} in pieces of {piece}");
        }
    }
    assert_eq!(read(b" [ ] ", 2), (vec![], true));
}

#[test]
fn a_damaged_array_yields_its_valid_elements_and_then_an_error() {
    for (text, rows) in [("[1, 2", 1), ("[1, 2] 3", 2), ("[1,, 2]", 1), ("[1, ]", 1), ("[", 0), ("[{\"a\": 1", 0)] {
        let (found, sound) = read(text.as_bytes(), 3);
        assert_eq!((found.len(), sound), (rows, false), "{text}");
    }
}

#[test]
fn fuzz_arrays() {
    let seeds = [br#"[{"a": "x, ]}\"\\", "b": [1, {"c": " \n"}]}, {}, 1.5, "]"]"#.to_vec()];
    run("arrays", Kind::Parser, &seeds, |bytes| {
        let (found, sound) = read(bytes, 5);
        if let Ok(Value::Array(expected)) = serde_json::from_slice(bytes) {
            assert!(sound && found.len() == expected.len());
        }
    });
}
