//! Tests tables as spreadsheets, pandas and `datasets` write them.

use std::io::BufReader;

use fuzz::{Kind, run};
use serde_json::{Value, json};

use super::*;

/// Returns the rows of a table with their line numbers, or their errors.
fn read(text: &[u8], separator: u8, chunk_size: usize) -> Vec<Result<(u64, Value), String>> {
    read_with_names(text, separator, chunk_size, ColumnNames::default())
}

fn read_with_names(
    text: &[u8],
    separator: u8,
    chunk_size: usize,
    names: ColumnNames,
) -> Vec<Result<(u64, Value), String>> {
    let title_rows = TableLayout::detect(text, true, &names).flatten().map_or(0, |layout| layout.title_rows);
    let layout = TableLayout { separator, title_rows };
    let rows = Table::new(BufReader::with_capacity(chunk_size, text), layout, names).map(|row| {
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
        Ok((5, json!({"id": "007", "prompt": "[1, 2]", "response": "", "score": "0.5"}))),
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
fn a_title_above_the_header_is_skipped() {
    let rows = read(b"Results,,\n\nMarch, 2026\nprompt,response,\n1,2,\n", b',', 3);
    assert_eq!(rows, [Ok((5, json!({"prompt": "1", "response": "2"})))]);
}

#[test]
fn an_empty_cell_is_an_empty_response_unless_the_row_has_another_form() {
    let text = b"prompt,response,chosen,rejected,text\nq,,,,\nq,\"\",a,,\nq,a,\"\",\"\",\n,,,,t\n,a,,,\n";
    let rows: Vec<Value> = read(text, b',', 9).into_iter().map(|row| row.unwrap().1).collect();
    let expected = [
        json!({"prompt": "q", "response": ""}),
        json!({"prompt": "q", "chosen": "a", "rejected": ""}),
        json!({"prompt": "q", "response": "a"}),
        json!({"text": "t"}),
        json!({"response": "a"}),
    ];
    assert_eq!(rows, expected);
}

#[test]
fn a_renamed_column_is_read_as_the_one_that_it_stands_for() {
    let names: ColumnNames = [("prompt", "q"), ("chosen", "Messages"), ("rejected", "b")].into_iter().collect();
    let text = b"q\tMessages\tb\tresponses\n[{'a': 1}]\t[1, 2]\t\t['c']\n[{'role': 'user'}]\t1\t2\t3\n";
    let rows = read_with_names(text, b'\t', 9, names);

    assert_eq!(rows[0], Ok((2, json!({"q": "[{'a': 1}]", "Messages": "[1, 2]", "b": "", "responses": "['c']"}))));
    assert!(rows[1].as_ref().unwrap_err().starts_with("the column q holds a Python list"), "{rows:?}");
}

#[test]
fn quotes_that_may_be_text_are_refused() {
    let read_body = |body: &str| read(format!("prompt\tresponse\n{body}\nz\tz\n").as_bytes(), b'\t', 5);
    for (body, problem) in [
        ("a\t\"To be\" is a quote.", "has text after the closing one: put"),
        ("a\t\"b\nc\td \"e\" f", "so lines 2 to 3 are not read"),
        ("a\t\"b\nc\td\ne\t5\"", "each line looks like a row, so lines 2 to 4 are not read"),
    ] {
        let rows = read_body(body);
        assert!(rows[0].as_ref().unwrap_err().contains(problem) && rows[1].is_ok(), "{rows:?}");
    }

    for (body, response) in [("a\t\"if b:\n\tc\" ", "if b:\n\tc"), ("a\t\"b\tc\"", "b\tc"), ("a\tb \"c\"", "b \"c\"")] {
        assert_eq!(read_body(body)[0], Ok((2, json!({"prompt": "a", "response": response}))));
    }
}

#[test]
fn fuzz_tables() {
    let seeds = [
        b"id,prompt,response\n1,\"a \"\"b\"\"\n,\",c\n2,,\"[1, 2]\"\n".to_vec(),
        b"messages\tinput_ids\r\n\"[{\"\"role\"\": \"\"user\"\"}]\"\t[1 2]\r\n".to_vec(),
    ];
    run("tables", Kind::Parser, &seeds, |bytes| {
        for separator in [b',', b'\t'] {
            let layout = TableLayout { separator, title_rows: 0 };
            let rows = |chunk_size| -> Vec<_> {
                let rows = Table::new(BufReader::with_capacity(chunk_size, bytes), layout, ColumnNames::default());
                rows.map(|row| row.map_err(|error| error.to_string())).collect()
            };
            assert_eq!(rows(3), rows(4096));
        }
        let _ = TableLayout::detect(bytes, true, &ColumnNames::default());
    });
}
