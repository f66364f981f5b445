//! Tests `assay decontaminate` as users run it: the rows in each output file, and the reports.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::support::assay::{CommandOutput, assay, jsonl};

/// Evaluation prompts, as a JSON array.
const EVALUATION: &str = r#"[
    {"question": "Which of the seven wonders of the world is still standing?", "answer": "the pyramid"},
    {"question": "Short one?"}
]"#;

fn decontaminate(folder: &Path, arguments: &[&str]) -> CommandOutput {
    let path = |name: &str| folder.join(name).to_str().unwrap().to_owned();
    let arguments = arguments
        .iter()
        .map(|argument| if argument.ends_with(".jsonl") { path(argument) } else { (*argument).to_owned() });
    let mut arguments: Vec<String> = std::iter::once("decontaminate".to_owned()).chain(arguments).collect();
    arguments.extend(["--output".to_owned(), path("out")]);
    assay(&arguments.iter().map(String::as_str).collect::<Vec<_>>(), b"")
}

fn lines(path: &Path) -> Vec<Value> {
    fs::read_to_string(path).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn contaminated_rows_are_set_apart_and_explained() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: String| fs::write(folder.path().join(name), text).unwrap();
    let turn = |role: &str, text: &str| json!({"role": role, "content": text});
    let contaminated = "Say: WHICH of the seven wonders -- of the world! is it?";
    let quoted = json!([turn("user", "hello"), turn("assistant", EVALUATION)]);

    write("eval.jsonl", EVALUATION.to_owned());
    write(
        "one.jsonl",
        "{\"prompt\": \"hello\",  \"x\": 1.50}\nnope\n".to_owned() + &jsonl([json!({"prompt": contaminated})]),
    );
    // only prompts count: a response may quote an evaluation set
    write(
        "two.jsonl",
        jsonl([json!({"chosen": quoted}), json!({"chosen": [turn("user", contaminated)]}), json!({"a": 1})]),
    );

    let call = decontaminate(folder.path(), &["one.jsonl", "two.jsonl", "--against", "eval.jsonl"]);
    assert_eq!(call.status, Some(1), "{}", call.stderr);
    assert!(call.stderr.contains("2 rows cannot be used") && call.stderr.contains("one.jsonl:2: not a JSON object"));
    assert!(call.stdout.contains("which of the seven wonders of the world is"), "{}", call.stdout);

    let out = folder.path().join("out");
    assert!(
        fs::read_to_string(out.join("clean.jsonl")).unwrap().starts_with("{\"prompt\": \"hello\",  \"x\": 1.50}\n")
    );
    assert_eq!(lines(&out.join("clean.jsonl"))[1], json!({"chosen": quoted}));
    assert_eq!(
        lines(&out.join("removed.jsonl")),
        [json!({"prompt": contaminated}), json!({"chosen": [turn("user", contaminated)]})]
    );

    let matches = lines(&out.join("matches.jsonl"));
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    assert_eq!(matches[1]["row"], path("two.jsonl:2"));
    let ngram = "which of the seven wonders of the world is";
    let expected = json!([{"prompt": path("eval.jsonl:1"), "words": 9, "covered": 0.818, "ngram": ngram}]);
    assert_eq!(matches[0]["matches"], expected);

    let report = &read_report(&out)["training"];
    assert_eq!(report[0], json!({"file": path("one.jsonl"), "rows": 3, "clean": 1, "removed": 1, "bad": 1}));
    assert_eq!(report[1], json!({"file": path("two.jsonl"), "rows": 3, "clean": 1, "removed": 1, "bad": 1}));

    // a truncated file is read up to the damage
    write("cut.jsonl", "[{\"prompt\": \"hello\"}, {\"pro".to_owned());
    let call = decontaminate(folder.path(), &["cut.jsonl", "--against", "eval.jsonl"]);
    assert!(call.status == Some(1) && call.stderr.contains("the rest of the file cannot be read"), "{}", call.stderr);
    let counts = json!({"file": path("cut.jsonl"), "rows": 2, "clean": 1, "removed": 0, "bad": 1});
    assert_eq!(read_report(&out)["training"][0], counts);

    // with stricter rules, the rows are clean
    for flags in [["--ngram", "13"], ["--covered", "0.9"]] {
        let call = decontaminate(folder.path(), &["one.jsonl", "--against", "eval.jsonl", flags[0], flags[1]]);
        assert_eq!((call.status, lines(&out.join("removed.jsonl")).len()), (Some(1), 0), "{flags:?}: {}", call.stderr);
    }
}

fn read_report(out: &Path) -> Value {
    serde_json::from_slice(&fs::read(out.join("report.json")).unwrap()).unwrap()
}

#[test]
fn a_wrong_call_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("rows.jsonl"), "{\"prompt\": \"a\"}\n").unwrap();
    fs::write(folder.path().join("empty.jsonl"), "").unwrap();

    for (arguments, problem) in [
        (&["rows.jsonl"][..], "--against"),
        (&["--against", "rows.jsonl"], "<TRAINING>"),
        (&["rows.jsonl", "--against", "none.jsonl"], "none.jsonl: No such file"),
        (&["none.jsonl", "--against", "rows.jsonl"], "none.jsonl: No such file"),
        (&["rows.jsonl", "--against", "empty.jsonl"], "the evaluation sets are empty"),
        (&["rows.jsonl", "--against", "rows.jsonl", "--against-column", "b"], "no column b, it has prompt"),
        (&["rows.jsonl", "--against", "rows.jsonl", "--ngram", "0"], "--ngram"),
        (&["rows.jsonl", "--against", "rows.jsonl", "--covered", "1"], "from 0 up to 1"),
    ] {
        let call = decontaminate(folder.path(), arguments);
        assert_eq!(call.status, Some(2), "{arguments:?}");
        assert!(call.stderr.contains(problem), "{arguments:?}: {}", call.stderr);
        assert!(!folder.path().join("out").exists(), "{arguments:?}");
    }

    let rows = folder.path().join("rows.jsonl");
    let rows = rows.to_str().unwrap();
    let output = folder.path().to_str().unwrap();
    let call = assay(&["decontaminate", rows, "--against", rows, "--output", output], b"");
    assert!(call.status == Some(2) && call.stderr.contains("rows.jsonl is in the --output folder"), "{}", call.stderr);
}

#[test]
fn removals_that_are_not_listed_are_counted() {
    let folder = tempfile::tempdir().unwrap();
    let prompt = |number: u32| json!({"prompt": format!("question{number} has seven more words that follow it here")});
    for name in ["one.jsonl", "eval.jsonl"] {
        fs::write(folder.path().join(name), jsonl((10..22).map(prompt))).unwrap();
    }

    let call = decontaminate(folder.path(), &["one.jsonl", "--against", "eval.jsonl"]);
    let last = "and 2 more rows that match 2 other prompts: see matches.jsonl\n";
    assert!(call.status == Some(0) && call.stdout.ends_with(last), "{}{}", call.stdout, call.stderr);
}
