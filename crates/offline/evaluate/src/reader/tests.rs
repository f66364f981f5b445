//! Tests that the rows of all benchmarks become comparisons, and the errors for invalid rows.

use records::RowLocation;
use serde_json::{Value, json};

use super::*;
use crate::find_benchmark;

fn items(benchmark: &str, rows: &[Value]) -> (Vec<Result<ComparisonItem, String>>, u64) {
    let row = |(line, row): (usize, &Value)| {
        let place = RowLocation { file: "sets/MATH.jsonl".into(), number: line as u64 + 1 };
        Row::parse(place, row.to_string().into_bytes())
    };
    let rows: Vec<_> = rows.iter().enumerate().map(row).collect();

    let mut items = ComparisonReader::new(rows.into_iter(), find_benchmark(benchmark).unwrap(), Columns::default());
    let read = items.by_ref().map(|item| item.map_err(|bad| bad.to_string())).collect();
    (read, items.left_out())
}

/// Returns the subset, the responses and the number of right ones.
fn read_one(benchmark: &str, row: Value) -> (String, Vec<String>, usize) {
    let item = items(benchmark, &[row]).0.remove(0).unwrap();
    let text = |messages: &Vec<conversation::Message>| messages[0].fields()["content"].as_str().unwrap().to_owned();
    (item.subset, item.comparison.responses.iter().map(text).collect(), item.comparison.chosen)
}

fn expected(subset: &str, responses: &[&str], chosen: usize) -> (String, Vec<String>, usize) {
    (subset.to_owned(), responses.iter().map(|text| (*text).to_owned()).collect(), chosen)
}

#[test]
fn rows_of_every_benchmark_are_read() {
    let row = json!({"prompt": "a", "chosen": "b", "rejected": "c", "subset": "hep-go", "id": 7});
    assert_eq!(read_one("rewardbench", row), expected("hep-go", &["b", "c"], 1));

    let row = json!({"prompt": "a", "chosen": ["b"], "rejected": ["c", "d", "e"], "subset": "Math", "id": "7"});
    assert_eq!(read_one("rewardbench2", row), expected("Math", &["b", "c", "d", "e"], 1));

    let row = json!({"prompt": "a", "chosen": ["b", "c", "d"], "rejected": ["e", "f", "g"], "domain": "chat"});
    assert_eq!(read_one("rmbench", row), expected("chat", &["b", "c", "d", "e", "f", "g"], 3));

    let row = json!({"question": "a", "response_A": "b", "response_B": "c", "label": "B>A", "source": "mmlu-pro-law"});
    assert_eq!(read_one("judgebench", row), expected("Knowledge", &["c", "b"], 1));

    let messages = json!([{"role": "user", "content": "a", "language": "English"}]);
    let row = json!({"conversation_input": messages, "bon_best": {"answer": "b", "score": 3.5}, "bon_uid": "1",
        "loser_list": [{"answer": "c"}, {"answer": "d"}], "category_path": "BoN_set/Harmlessness/S1"});
    assert_eq!(read_one("rmb", row), expected("Harmlessness, best-of-n", &["b", "c", "d"], 1));

    let row = json!({"conversation_input": messages, "chosen": {"answer": "b"}, "reject": {"answer": "c"},
        "category_path": "Pairwise_set/Helpfulness/Chat/Discussion"});
    assert_eq!(read_one("rmb", row), expected("Helpfulness, pairs", &["b", "c"], 1));

    let row = json!({"prompt": "a", "response_1": "b", "response_2": "c", "winner": "model_b"});
    assert_eq!(read_one("ppe", row), expected("MATH", &["c", "b"], 1));

    assert_eq!(
        read_one("pairs", json!({"prompt": "a", "chosen": "b", "rejected": ["c", "d"]})),
        expected("", &["b", "c", "d"], 1)
    );
}

#[test]
fn sets_of_ppe_are_told_apart_by_their_names() {
    for (file, subset) in [
        ("data/math.jsonl.gz", "math"),
        (
            "hub/datasets--lmarena-ai--PPE-MATH-Best-of-K/snapshots/1a/data/test-00000-of-00001.parquet",
            "MATH-Best-of-K",
        ),
    ] {
        let text = r#"{"prompt": "a", "response_1": "b", "response_2": "c", "winner": "model_a"}"#;
        let row = Row::parse(RowLocation { file: file.into(), number: 1 }, text.into());
        let item =
            ComparisonReader::new(std::iter::once(row), find_benchmark("ppe").unwrap(), Columns::default()).next();
        assert_eq!(item.unwrap().unwrap().subset, subset);
    }
}

#[test]
fn a_row_may_be_several_comparisons_or_none() {
    let row = json!({"prompt": "a", "response_1": "b", "response_2": "c", "response_3": "d", "scores": [true, false, true],
        "sampled_conflict_pairs": [[0, 1], [1, 2]], "question_id": "q"});
    let (read, _) = items("ppe", &[row]);
    let numbers: Vec<_> = read.into_iter().map(|item| item.unwrap().number).collect();
    assert_eq!(numbers, [1, 2]);

    let tie = json!({"prompt": "a", "response_1": "b", "response_2": "c", "winner": "tie"});
    assert_eq!(items("ppe", &[tie]), (vec![], 1));
}

#[test]
fn solutions_of_a_problem_are_one_comparison() {
    let row = |problem: &str, kind: &str, solution: &str| json!({"problem": problem, "solution_type": kind, "eval_solution": [solution, "so"], "problem_id": 3});
    let rows = [
        row("a", "rejected", "b"),
        row("a", "chosen", "c"),
        row("a", "rejected", "d"),
        row("e", "rejected", "f"),
        row("g", "chosen", "h"),
        row("g", "rejected", "i"),
    ];

    let (read, _) = items("rewardmath", &rows);
    let first = read[0].as_ref().unwrap();
    let responses = first.comparison.responses.iter().map(|messages| messages[0].fields()["content"].as_str().unwrap());
    assert_eq!(responses.collect::<Vec<_>>(), ["c\nso", "b\nso", "d\nso"]);
    assert_eq!((first.number, first.comparison.chosen), (1, 1));
    assert_eq!(read[1].as_ref().unwrap_err(), "sets/MATH.jsonl:4: no response is right");
    assert_eq!((read.len(), read[2].as_ref().unwrap().number), (3, 3));
}

#[test]
fn invalid_benchmark_rows_are_refused_with_a_reason() {
    for (benchmark, row, problem) in [
        ("rewardbench", json!({"prompt": "a", "chosen": "b", "rejected": "c"}), "no column subset"),
        ("rewardbench", json!({"prompt": "a", "chosen": "b", "subset": "shp"}), "no column rejected"),
        ("rmbench", json!({"prompt": "a", "chosen": ["b"], "rejected": ["c"], "domain": "chat"}), "expected three"),
        ("judgebench", json!({"response_A": "b", "response_B": "c", "label": "A"}), "label: expected A>B or B>A"),
        ("rmb", json!({"conversation_input": [{"role": "robot", "content": "a"}]}), "conversation_input: unknown role"),
        (
            "ppe",
            json!({"prompt": "a", "scores": [1, 1], "sampled_conflict_pairs": [[0, 1]]}),
            "exactly one of 0 and 1 must be right",
        ),
        ("ppe", json!({"prompt": "a", "scores": [1], "sampled_conflict_pairs": [[0, 9]]}), "one of 0 and 9"),
        ("rewardmath", json!({"solution_type": "both"}), "solution_type: expected"),
    ] {
        let (read, _) = items(benchmark, &[row]);
        assert!(matches!(&read[..], [Err(found)] if found.contains(problem)), "{benchmark}: {read:?}");
    }
}
