//! Tests the objects that pandas and `datasets` write for a whole table.

use serde_json::{Value, json};

use super::*;
use crate::lines::Lines;

fn read(text: String, names: &ColumnNames) -> Vec<Value> {
    let lines = unwrap_rows(Box::new(Lines::new(std::io::Cursor::new(text))), names.clone());
    lines.map(|line| serde_json::from_slice(&line.unwrap().bytes.unwrap()).unwrap()).collect()
}

#[test]
fn an_object_with_all_rows_is_split() {
    let rows = [json!({"q": "a", "r": "b"}), json!({"q": "c", "r": null})];
    let names = [("prompt", "q"), ("response", "r")].into_iter().collect();

    for object in [
        json!({"q": {"7": "a", "3": "c"}, "r": {"3": null, "7": "b"}}),
        json!({"0": rows[0], "1": rows[1]}),
        json!({"columns": ["q", "r"], "index": [0, 1], "data": [["a", "b"], ["c", null]]}),
        json!({"schema": {"fields": []}, "data": rows}),
        json!({"q": ["a", "c"], "r": ["b", null]}),
    ] {
        assert_eq!(read(format!("\n{object}\n\n"), &names), rows, "{object}");
    }
}

#[test]
fn other_objects_are_rows() {
    let names = ColumnNames::default();
    let row = json!({"prompt": "a", "response": "b"});

    for object in [
        json!({"prompt": [{"role": "user", "content": "a"}], "responses": ["b"]}),
        json!({"text": "a", "data": [row]}),
        json!({"question": "a", "answers": [{"text": "b"}]}),
        json!({"prompt": {"role": "user", "content": "a"}, "response": {"role": "assistant", "content": "b"}}),
        json!({"prompt": ["a", "b"], "response": ["c"]}),
        json!({"train": [row], "test": [row]}),
    ] {
        assert_eq!(read(object.to_string(), &names), [object]);
    }

    let batch = json!({"data": [row]});
    assert_eq!(read(format!("{batch}\n{row}"), &names), [batch, row]);
}
