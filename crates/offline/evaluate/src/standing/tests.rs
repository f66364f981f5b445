//! Tests published results in all formats, and reproduces the model card's table.

use records::RowLocation;
use serde_json::{Value, json};

use super::*;
use crate::{find_benchmark, leaderboard};

fn row(text: String) -> Row {
    Row::parse(RowLocation { file: "results".into(), number: 1 }, text.into_bytes()).unwrap()
}

fn published(benchmark: &str, results: Value) -> Result<Standing, String> {
    Standing::published(find_benchmark(benchmark).unwrap(), &row(results.to_string())).map_err(|bad| bad.to_string())
}

#[test]
fn the_leaderboard_matches_the_model_card() {
    let text = include_str!("../../../../../docs/leaderboard.jsonl");
    let standing =
        |line: &str| Standing::published(find_benchmark("rewardbench").unwrap(), &row(line.to_owned())).unwrap();
    let board = leaderboard(&text.lines().map(standing).collect::<Vec<_>>());
    assert_eq!(board.markdown(), include_str!("../../tests-data/leaderboard.md"));
}

#[test]
fn results_of_the_official_tools_are_read() {
    let subsets = json!({"hep-go": 0.5, "hep-cpp": 1.0, "shp": 0.0});
    let newer = json!({"model": "m", "accuracy": 0.9, "num_prompts": 3, "extra_results": subsets});
    let mut older = json!({"model": "m", "chat_template": "tokenizer"});
    older.as_object_mut().unwrap().extend(subsets.as_object().unwrap().clone());

    for results in [newer, older] {
        let values = published("rewardbench", results).unwrap().values;
        let expected = [("Score", 0.5), ("Reasoning", 0.75), ("Prior Sets", 0.0)];
        assert_eq!(values, expected.map(|(name, value)| (name.to_owned(), value)));
    }

    let results = json!({"model": "m", "model_type": "DPO", "Math": 0.5, "Ties": 0.75});
    let standing = published("rewardbench2", results).unwrap();
    assert_eq!((standing.kind.as_str(), standing.values[0].1, standing.values.len()), ("DPO", 0.625, 3));
}

#[test]
fn files_without_benchmark_results_are_refused() {
    for (benchmark, results, problem) in [
        ("rewardbench", json!({"model": "m"}), "no results for RewardBench"),
        ("rewardbench", json!({"Chat": 0.5}), "no column model"),
        // its score counts rows, and the results do not contain their number
        ("judgebench", json!({"model": "m", "Math": 0.5}), "no results for JudgeBench"),
    ] {
        let error = published(benchmark, results).unwrap_err();
        assert!(error.contains(problem), "{error}");
    }
}
