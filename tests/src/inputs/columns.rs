//! Tests `--column` on the layouts of public files.

use serde_json::{Value, json};

use crate::support::workdir::Workdir;

/// Returns the scores of the first row, and the log.
fn score(folder: &Workdir, file: &str, columns: &str) -> (Value, String) {
    let flags = Vec::from_iter(columns.split_whitespace().map(|column| format!("--column {column}"))).join(" ");
    let (_, log) = folder.output(&format!("score model --unread refuse --input {file} --output out.jsonl {flags}"));
    (folder.rows("out.jsonl")[0]["scores"].clone(), log)
}

#[test]
fn each_layout_gives_the_scores_of_the_plain_group() {
    let prompt = "Add.\n2 + 2";
    let folder = Workdir::with_rows([json!({"prompt": prompt, "responses": ["[4] is it", "5"]})]);
    let (expected, _) = score(&folder, "rows.jsonl", "");
    let [a, b] = ["[4] is it", "5"];
    let question = json!({"role": "user", "content": prompt});
    let whole = |text| json!([question, {"role": "assistant", "content": text}]);

    for (row, columns) in [
        (json!({"q": prompt, "responses": [a, b]}), "prompt=q"),
        (json!({"q": [question], "responses": [a, b]}), "messages=q"),
        (json!({"prompt": prompt, "a": a, "rejected": b}), "chosen=a"),
        (json!({"prompt": prompt, "a": a, "b": b, "response": "other"}), "responses=a responses=b"),
        (json!({"messages": [question], "a": whole(a), "b": whole(b)}), "responses=a responses=b"),
        (json!({"prompt": prompt, "c": [{"t": [{"x": a}]}, {"t": [{"x": b}]}]}), "responses=c.t.x"),
        (json!({"instruction": "Add.", "input": "2 + 2", "a": a, "b": b}), "chosen=a rejected=b"),
        (json!({"q": "Add.", "input": "2 + 2", "responses": [a, b]}), "prompt=q prompt_end=input"),
        (json!({"prompt": "a summary", "a": whole(a), "b": whole(b)}), "chosen=a rejected=b"),
    ] {
        folder.write("named.jsonl", &row.to_string());
        let (scores, log) = score(&folder, "named.jsonl", columns);
        assert!(scores == expected && log.lines().count() == 1, "{row}: {scores} {log}");
        assert!(columns.split(' ').all(|column| log.contains(column)), "{log}");
    }

    folder.write("named.csv", &format!("Prompt,a,b\n\"{prompt}\",{a},{b}\n"));
    assert_eq!(score(&folder, "named.csv", "responses=a responses=b").0, expected);
    assert_eq!(score(&folder, "named.csv", "responses=none responses=b").0, json!([null, expected[1]]));
    folder.write("named.csv", "instruction,input,a,b\nAdd.,2 + 2,,5\n");
    assert!(score(&folder, "named.csv", "responses=a responses=b").1.contains("(no_answer)"));
}

#[test]
fn a_column_beside_a_named_prompt_is_a_warning_whose_advice_works() {
    let folder = Workdir::with_rows([json!({"instruction": "Add.", "input": "2 + 2", "chosen": "4", "rejected": "5"})]);
    let advice = "--column prompt_end=input";
    for command in ["score model --input rows.jsonl", "eval pairs rows.jsonl --model model"] {
        let command = format!("{command} --unread refuse --column prompt=instruction");
        folder.check(&command, 0, advice);
        assert!(!folder.run(&format!("{command} {advice}")).contains("does not reach"));
    }

    // stored scores of the shorter prompts must not be continued
    let eval = "eval pairs rows.jsonl --model model --output results --column prompt=instruction";
    folder.run(eval);
    folder.check(&format!("{eval} {advice}"), 2, "columns");
}

#[test]
fn the_log_shows_a_column_that_becomes_the_system_prompt() {
    let folder = Workdir::with_rows([json!({"system": "baseline-3", "prompt": "Morning.", "response": "Morgen."})]);
    folder.check("score model --input rows.jsonl --system-message join", 0, "system=system");
}
