//! Tests rows that exceed the limits of the gateway inside `assay score`.

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::assay;

#[test]
fn a_row_with_many_overlong_responses_fails_alone() {
    let small = json!({ "prompt": "2 + 2?", "responses": ["4"] });
    let large = json!({ "prompt": "2 + 2?", "responses": vec!["the ".repeat(15_000); 300] });
    let input = format!("{small}\n{large}\n{small}\n");

    let call =
        assay(&["score", "--model", golden("qwen3").to_str().unwrap(), "--max-length", "8192"], input.as_bytes());

    assert_eq!(call.status, Some(1), "{}", call.stderr);
    let statuses = |line: &str| serde_json::from_str::<Value>(line).unwrap()["status"].clone();
    let statuses: Vec<Value> = call.stdout.lines().map(statuses).collect();
    assert_eq!(statuses, [json!(["ok"]), json!(vec!["too_long"; 300]), json!(["ok"])]);
}
