//! Tests tables as spreadsheets, pandas and `datasets` write them.

use std::io::BufReader;

use fuzz::{Kind, run};
use serde_json::{Value, json};

use super::*;

/// Returns the rows of a table with their line numbers, or their errors.
fn read(text: &[u8], separator: u8, chunk_size: usize) -> Vec<Result<(u64, Value), String>> {
    let rows = Table::new(BufReader::with_capacity(chunk_size, text), separator).map(|row| {
        let row = row.map_err(|error| error.to_string())?;
        Ok((row.number, serde_json::from_slice(&row.bytes?).unwrap()))
    });
    rows.collect()
}

#[test]
fn rows_are_objects() {
    let text = ",id,prompt,response,score\r\n0,7,\"2 + 2?\n\"\"Say, now.\"\"\",4,\r\n\r\n1,007,\"[1, 2]\",,0.5\r\n";
    let expected = [
        Ok((2, json!({"id": 7, "prompt": "2 + 2?\n\"Say, now.\"", "response": "4"}))),
        Ok((5, json!({"id": "007", "prompt": "[1, 2]", "score": "0.5"}))),
    ];

    for chunk_size in [1, 2, 5, 4096] {
        assert_eq!(read(text.as_bytes(), b',', chunk_size), expected);
        let old = text.replace("\r\n", "\r");
        assert_eq!(read(old.as_bytes(), b',', chunk_size), expected, "ends of lines as Macs had them");
    }

    let excel = "sep=;\r\nPrompt;Response;;\r\n1,5?;2;;\r\n3;4\r\n";
    let expected = [(3, json!({"prompt": "1,5?", "response": "2"})), (4, json!({"prompt": "3", "response": "4"}))];
    assert_eq!(read(excel.as_bytes(), b';', 9), expected.map(Ok));

    let spaced = "prompt, response\n 1, \"2, 3\"\n";
    assert_eq!(read(spaced.as_bytes(), b',', 9), [Ok((2, json!({"prompt": "1", "response": "2, 3"})))]);
}

#[test]
fn cells_may_hold_json() {
    let turns = json!([{"role": "user", "content": "a\nb"}]);
    let cell = |value: &str| format!("\"{}\"", value.replace('"', "\"\""));
    let read_as = |name: &str, value: &str| {
        let rows = read(format!("{name}\n{}\n", cell(value)).as_bytes(), b',', 7);
        rows[0].clone().map(|(_, row)| row[name].clone())
    };

    for name in ["messages", "prompt", "chosen", "own"] {
        assert_eq!(read_as(name, &serde_json::to_string_pretty(&turns).unwrap()), Ok(turns.clone()), "{name}");
    }
    assert_eq!(read_as("text", &turns.to_string()), Ok(turns.to_string().into()));
    assert_eq!(read_as("responses", r#"["4", "5"]"#), Ok(json!(["4", "5"])));
    assert_eq!(read_as("response", r#"["4", "5"]"#), Ok(json!(r#"["4", "5"]"#)));
    assert_eq!(read_as("input_ids", "[  2 106\n 1645]"), Ok(json!([2, 106, 1645])));

    for name in ["messages", "chosen"] {
        let printed = read_as(name, "[{'role': 'user', 'content': 'a'}]").unwrap_err();
        assert!(printed.starts_with(&format!("the column {name} holds a Python list instead of JSON")), "{printed}");
    }
}

#[test]
fn a_malformed_row_does_not_affect_other_rows() {
    let found = read(b"prompt,response\n1,2,3\n4,5\n6\n\xe9,1\n7,\"8\n9,10\n", b',', 4);
    let problems = [
        "3 cells but the header has 2",
        "",
        "1 cells but the header has 2",
        "the column prompt is not UTF-8",
        "a quote",
    ];
    assert_eq!(found.len(), problems.len());
    for (found, problem) in found.iter().zip(problems) {
        assert_eq!(found.as_ref().err().is_some_and(|found| found.contains(problem)), !problem.is_empty(), "{found:?}");
    }

    let twice = read(b"a,a\n1,2\n", b',', 4);
    assert_eq!(twice, [Err("two columns have the name a".to_owned())]);
}

#[test]
fn fuzz_tables() {
    let seeds = [
        b"id,prompt,response\n1,\"a \"\"b\"\"\n,\",c\n2,,\"[1, 2]\"\n".to_vec(),
        b"messages\tinput_ids\r\n\"[{\"\"role\"\": \"\"user\"\"}]\"\t[1 2]\r\n".to_vec(),
    ];
    run("tables", Kind::Parser, &seeds, |bytes| {
        for separator in [b',', b'\t'] {
            let rows = |chunk_size| -> Vec<_> {
                let rows = Table::new(BufReader::with_capacity(chunk_size, bytes), separator);
                rows.map(|row| row.map_err(|error| error.to_string())).collect()
            };
            assert_eq!(rows(3), rows(4096));
        }
        let _ = super::separator(bytes, true);
    });
}
