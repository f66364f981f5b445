//! Compares objects over several lines with serde_json.

use std::io::BufReader;

use fuzz::{Kind, run};
use serde_json::{Deserializer, Value, json};

use super::*;

/// Returns the readable objects, and whether there was no error.
fn read(bytes: &[u8], chunk_size: usize) -> (Vec<Vec<u8>>, bool) {
    let mut rows = Vec::new();
    let mut is_valid = true;
    for line in Objects::new(BufReader::with_capacity(chunk_size, bytes)) {
        match line {
            Ok(line) => rows.push(line.bytes.unwrap()),
            Err(_) => is_valid = false,
        }
    }
    (rows, is_valid)
}

#[test]
fn each_object_is_a_row() {
    let rows = [json!({"a": "}\n{ \"", "b": [{}, 1]}), json!({}), json!({"c": {"d": null}})];
    let text: String = rows.iter().map(|row| serde_json::to_string_pretty(row).unwrap() + "\r\n").collect();
    for chunk_size in [1, 3, 4096] {
        let (found, is_valid) = read(text.as_bytes(), chunk_size);
        assert!(is_valid && found.iter().all(|row| !row.contains(&b'\n')));
        let found: Vec<Value> = found.iter().map(|row| serde_json::from_slice(row).unwrap()).collect();
        assert_eq!(found, rows);
    }

    for (text, rows) in [("{\n}\n{\n\"a\"", 1), ("{\n} x {}", 1), ("", 0)] {
        let (found, is_valid) = read(text.as_bytes(), 4);
        assert_eq!((found.len(), is_valid), (rows, text.is_empty()), "{text}");
    }
}

#[test]
fn fuzz_objects() {
    let seeds = [b"{\n  \"a\": \"}\\\"\"\n}\n{\n  \"b\": [{}, 1.5]\n}\n".to_vec()];
    run("objects", Kind::Parser, &seeds, |bytes| {
        let (found, is_valid) = read(bytes, 5);
        let expected: Result<Vec<Value>, _> = Deserializer::from_slice(bytes).into_iter().collect();
        if let Ok(expected) = expected
            && expected.iter().all(Value::is_object)
        {
            assert!(is_valid && found.len() == expected.len());
        }
    });
}
