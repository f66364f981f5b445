//! Tests that a comparison on the user's own pairs does not mislead.

use std::fs;

use serde_json::{Value, json};

use crate::support::assay::jsonl;
use crate::support::workdir::Workdir;

/// Returns 32 pairs of four prompts. Those of the last two prompts are long.
fn pairs() -> Workdir {
    Workdir::with_rows((0..32).map(|n| {
        let prompt = format!("{}{}?", "wall ".repeat(n / 16 * 300), n / 8);
        json!({"prompt": prompt, "chosen": format!("It is {n}."), "rejected": format!("Not {n}")})
    }))
}

fn words(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// Lets a stored run get all of its pairs right.
fn make_right(work: &Workdir, folder: &str) {
    let file = format!("{folder}/scores.jsonl");
    let text = fs::read_to_string(work.path(&file)).unwrap();
    let mut rows = work.rows(&file).split_off(1);
    for row in &mut rows {
        row["scores"] = json!([1, 0]);
    }
    work.write(&file, &format!("{}\n{}", text.lines().next().unwrap(), jsonl(rows)));
}

#[test]
fn a_run_that_lacks_rows_is_marked_and_gets_them_wrong() {
    let work = pairs();
    work.run("eval pairs rows.jsonl --model model --output whole");
    work.check(
        "eval pairs rows.jsonl --model other --max-length 200 --truncate none --output half",
        1,
        "16 of 32 rows",
    );
    for report in ["half/table.md", "half/report.html"] {
        let text = fs::read_to_string(work.path(report)).unwrap();
        assert!(text.contains("16 of 32 rows") && text.contains("rows.jsonl:17"), "{text}");
    }
    work.check("eval --offline-scores half/scores.jsonl", 0, "16 of 32 rows");

    make_right(&work, "whole");
    make_right(&work, "half");
    let printed = words(&work.run("eval --compare half whole"));
    assert!(printed.contains("1 model Seq. Classifier 100.0"), "{printed}");
    assert!(printed.contains("2 other (16 of 32 rows, 16 counted as wrong) Seq. Classifier 50.0"), "{printed}");
    // two prompts are no evidence
    assert!(
        printed.contains("other (16 of 32 rows, 16 counted as wrong) 32 +50.0") && printed.ends_with("16 0 0.5000"),
        "{printed}"
    );
}

#[test]
fn scores_without_their_prompts_get_them_when_the_command_is_repeated() {
    let work = pairs();
    let printed = work.run("eval pairs rows.jsonl --model model --output out");
    assert!(printed.contains("The intervals count 4 prompts"), "{printed}");
    let stored = fs::read_to_string(work.path("out/scores.jsonl")).unwrap();
    let prompts = Vec::from_iter(work.rows("out/scores.jsonl").iter().skip(1).map(|row| row["prompt_of"].clone()));
    assert_eq!(prompts, Vec::from_iter((0..32).map(|n| Value::from(1 + n / 8 * 8))));

    work.write("out/scores.jsonl", &stored.replace("prompt_of", "unknown"));
    assert_ne!(work.run("eval --offline-scores out/scores.jsonl"), printed);
    assert_eq!(work.run("eval pairs rows.jsonl --model model --output out"), printed);
    assert_eq!(work.run("eval --offline-scores out/scores.jsonl"), printed);
}
