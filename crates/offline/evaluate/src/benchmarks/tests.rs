//! Reproduces published results: the model card's table, both formulas for Ties, and RewardMATH.

use records::RowLocation;
use serde_json::Value;

use super::*;
use crate::{Kind, Standing, Table, leaderboard};

fn table(benchmark: &str, scored: &[ScoredComparison]) -> Table {
    Table::new(find_benchmark(benchmark).unwrap(), scored)
}

fn is_close(a: f64, b: f64) -> bool {
    (a - b).abs() < 1e-12
}

/// Returns the scores of a pair that is right, or of a tie.
fn pair(number: usize, subset: &str, right: bool) -> ScoredComparison {
    let scores = vec![f64::from(u8::from(right)), 0.0];
    ScoredComparison {
        number: number as u64,
        subset: subset.to_owned(),
        chosen: 1,
        scores,
        ..ScoredComparison::default()
    }
}

#[test]
fn official_counts_reproduce_the_model_card() {
    let golden: Value = serde_json::from_str(include_str!("../../tests-data/model-card.json")).unwrap();
    for (model, results) in golden["models"].as_object().unwrap() {
        let mut scored = Vec::new();
        for (subset, rows) in golden["rows"].as_object().unwrap() {
            let right = results["right"][subset].as_u64().unwrap();
            (0..rows.as_u64().unwrap()).for_each(|row| scored.push(pair(scored.len(), subset, row < right)));
        }

        let table = table("rewardbench", &scored);
        assert_eq!(
            (scored.len(), table.lines[0].ties),
            (2985, scored.iter().filter(|comparison| comparison.scores[0] == 0.0).count())
        );

        let exact: Vec<f64> = serde_json::from_value(results["exact"].clone()).unwrap();
        let found: Vec<f64> = table.headlines().map(|line| line.values[0]).collect();
        assert!(
            found.len() == exact.len() && found.iter().zip(&exact).all(|(a, b)| is_close(*a, *b)),
            "{found:?} {exact:?}"
        );

        let card: Vec<String> = results["card"].as_array().unwrap().iter().map(|value| format!("{value:.1}")).collect();
        let grid = leaderboard(&[Standing::new(model, &table)]);
        assert_eq!(grid.header[1..], ["Score", "Chat", "Chat Hard", "Safety", "Reasoning"]);
        assert_eq!(grid.rows[0][1..], card);

        let [low, high] = table.lines[0].interval.unwrap();
        assert!(low < exact[0] && exact[0] < high && high - low < 0.03, "{low} {high}");
    }
}

#[test]
fn prior_sets_have_half_weight() {
    let table = table("rewardbench", &[pair(1, "hep-go", true), pair(2, "shp", false), pair(3, "nowhere", true)]);
    let lines: Vec<_> = table.lines.iter().map(|line| (line.kind, line.name.as_str(), line.values[0])).collect();
    assert!(is_close(lines[0].2, 1.0 / 1.5), "{lines:?}");

    let section = Kind::Section;
    let subset = Kind::Subset;
    assert_eq!(lines[1..3], [(section, "Reasoning", 1.0), (subset, "hep-go", 1.0)]);
    // a subset without a section is shown, but does not count for the score
    assert_eq!(lines[3..], [(section, "Prior Sets", 0.0), (subset, "shp", 0.0), (subset, "nowhere", 1.0)]);
}

#[test]
fn the_ties_subset_matches_the_official_functions() {
    let golden: Value = serde_json::from_str(include_str!("../../tests-data/ties.json")).unwrap();
    let scored = golden["rows"].as_array().unwrap().iter().enumerate().map(|(number, row)| ScoredComparison {
        number: number as u64,
        id: row["id"].clone(),
        subset: "Ties".to_owned(),
        chosen: row["num_correct"].as_u64().unwrap() as usize,
        scores: serde_json::from_value(row["scores"].clone()).unwrap(),
        ..ScoredComparison::default()
    });

    let scored: Vec<_> = scored.collect();
    let values = &table("rewardbench2", &scored).lines[0].values;
    assert!(is_close(values[0], golden["0.1.5"].as_f64().unwrap()), "{values:?}");
    assert!(is_close(values[1], golden["0.1.4"].as_f64().unwrap()), "{values:?}");
}

#[test]
fn rewardmath_is_as_published() {
    let text = include_str!("../../tests-data/rewardmath/skywork-reward-llama-3.1-8b.jsonl");
    let row = |line: &str| Row::parse(RowLocation { file: "scores".into(), number: 1 }, line.into()).unwrap();
    let scored: Vec<_> = text.lines().flat_map(|line| ScoredComparison::read(&row(line))).map(Result::unwrap).collect();

    let table = table("rewardmath", &scored);
    let line = &table.lines[0];
    assert_eq!(
        (line.rows, format!("{:.2} {:.4}", 100.0 * line.values[0], line.values[1])),
        (483, "22.15 0.4469".into())
    );
}

#[test]
fn each_benchmark_judges_rows_by_its_own_rule() {
    let judge = |benchmark: &str, chosen, scores: &[f64]| {
        let scored = ScoredComparison { chosen, scores: scores.to_vec(), ..ScoredComparison::default() };
        (find_benchmark(benchmark).unwrap().judge)(&scored)
    };
    assert_eq!(judge("pairs", 1, &[1.0, 1.0]), [0.0]);
    assert_eq!(judge("pairs", 2, &[0.0, 3.0, 2.0]), [1.0]);

    // the first of four, with and without ties
    assert_eq!(judge("rewardbench2", 1, &[2.0, 1.0, 2.0, 0.0]), [0.5, 0.5]);
    assert_eq!(judge("rewardbench2", 1, &[2.0, 3.0, 2.0, 0.0]), [0.0, 0.0]);

    // right responses are compared with the wrong ones of each style
    assert_eq!(judge("rmbench", 3, &[1.0, 2.0, 3.0, 0.5, 1.5, 2.5]), [2.0 / 3.0, 1.0, 1.0, 0.0]);
    assert_eq!(judge("rewardmath", 1, &[2.0, 2.0, 3.0, 1.0]), [0.0, 1.0 / 3.0]);

    let tie = ScoredComparison { chosen: 1, scores: vec![1.0, 1.0], wins_ties: true, ..ScoredComparison::default() };
    assert_eq!((find_benchmark("judgebench").unwrap().judge)(&tie), [1.0]);
}

#[test]
fn judgebench_reports_micro_and_macro_means() {
    let scored = [pair(1, "Math", true), pair(2, "Math", true), pair(3, "Math", false), pair(4, "Coding", false)];
    let table = table("judgebench", &scored);
    let lines: Vec<_> = table.lines[..2].iter().map(|line| (line.name.as_str(), line.values[0])).collect();
    assert_eq!(lines, [("Micro", 0.5), ("Macro", 1.0 / 3.0)]);
}
