//! Tests the columns of results and of numbers in the files that people have.

use serde_json::{Value, json};

use crate::support::workdir::Workdir;

#[test]
fn new_scores_clear_the_steps_of_earlier_ones_but_not_those_of_a_data_set() {
    let work = Workdir::with_rows([
        json!({ "text": "a", "scores": [1], "steps": [[0.5]], "tokens": [1], "status": ["ok"] }),
        json!({ "text": "a", "steps": [1, 2], "status": "done" }),
    ]);
    work.run("score model --input rows.jsonl --output scored.jsonl --with-input");
    assert_eq!(
        Value::from_iter(work.rows("scored.jsonl").iter().map(|row| row["steps"].clone())),
        json!([null, [1, 2]])
    );
}
