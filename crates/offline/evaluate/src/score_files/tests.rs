//! Tests that the score files of all tools are read without rounding, and that damaged ones are errors.

use fuzz::{Kind, run};
use records::RowLocation;
use serde_json::json;

use super::*;

fn read(text: &str) -> Result<Vec<ScoredComparison>, BadRow> {
    Row::parse(RowLocation { file: "scores".into(), number: 1 }, text.into())
        .and_then(|row| ScoredComparison::read(&row).into_iter().collect())
}

#[test]
fn scores_round_trip_bit_for_bit() {
    let scores = vec![-21.095657348632812, 0.1 + 0.2, f64::from(f32::MIN_POSITIVE), 1e300];
    let id = json!("tied:3");
    let subset = "Ties".to_owned();
    let comparison = ScoredComparison {
        number: 7,
        id,
        subset,
        prompt_of: Some(2),
        wins_ties: true,
        chosen: 2,
        scores,
        tokens: vec![3; 4],
        truncated: 1,
        disagreement: Some(0.1 + 0.2),
        depends_on_order: true,
        criteria: vec![crate::CriterionScores {
            name: "rude".to_owned(),
            weight: -2.0,
            values: vec![0.1, 0.2, 0.3, 1e-9],
        }],
    };
    assert_eq!(read(&serde_json::to_string(&comparison).unwrap()), Ok(vec![comparison]));
}

#[test]
fn score_files_of_other_tools_are_read() {
    let pairs = r#"{"scores_chosen": [[1.5], [
        2]], "scores_rejected": [[1.0], [3.0]], "subset": ["hep-go", "shp"], "id": [4, 5], "model": "x", "text_chosen": ["", ""]}"#;
    let pairs = read(pairs).unwrap();
    assert_eq!(
        (pairs[1].scores.as_slice(), &pairs[1].subset, &pairs[1].id),
        (&[2.0, 3.0][..], &"shp".into(), &json!(5))
    );

    // the newer script writes a row for each pair
    let line =
        r#"{"prompt": "a", "results": 0, "scores_chosen": 1.5, "scores_rejected": 3, "subset": "shp", "id": "x"}"#;
    let line = read(line).unwrap().remove(0);
    assert_eq!((line.scores, line.subset, line.id), (vec![1.5, 3.0], "shp".to_owned(), json!("x")));

    // the rewardbench command has other names of columns
    let line = read(r#"{"chosen": 1.5, "rejected": [-0.25]}"#).unwrap().remove(0);
    assert_eq!((line.right(), line.wrong()), (&[1.5][..], &[-0.25][..]));

    let groups = r#"{"scores": [[1.5, [2.5]], [3, 4, 5]], "num_correct": [1, 2], "subset": ["Math", "Ties"], "id": ["1", "ref:1"]}"#;
    let groups = read(groups).unwrap();
    assert_eq!((groups[0].right(), groups[0].wrong()), (&[1.5][..], &[2.5][..]));
    assert_eq!((groups[1].right(), groups[1].wrong()), (&[3.0, 4.0][..], &[5.0][..]));

    let judged = r#"{"pair_id": "p", "source": "livecodebench", "label": "B>A",
        "judgments": [{"judgment": {"judge_model": "x", "scores": [19.875, 19.5]}, "decision": "A>B"}, null]}"#;
    let judged = read(judged).unwrap().remove(0);
    assert_eq!(
        (judged.scores.as_slice(), judged.subset.as_str(), judged.wins_ties),
        (&[19.5, 19.875][..], "Coding", true)
    );
}

#[test]
fn invalid_score_files_are_refused_with_a_reason() {
    for (text, problem) in [
        (r#"{"a": 1}"#, "no column scores"),
        (r#"{"scores": [1, null]}"#, "a score is missing"),
        (r#"{"scores": [1, 1e999]}"#, "is not a finite number"),
        (r#"{"scores": [1]}"#, "1 scores, 1 of them right"),
        (r#"{"scores": [1, 2], "chosen": 0}"#, "2 scores, 0 of them right"),
        (r#"{"scores_chosen": [1, 2], "scores_rejected": [1], "subset": ["a"]}"#, "different lengths"),
        (r#"{"scores_chosen": [1], "scores_rejected": [1], "subset": []}"#, "different lengths"),
        (r#"{"scores_chosen": 1}"#, "no column scores_rejected"),
        (r#"{"chosen": "4", "rejected": "5"}"#, "is not a finite number"),
    ] {
        let error = read(text).unwrap_err().to_string();
        assert!(error.contains(problem), "{text}: {error}");
    }
}

#[test]
fn fuzz_score_files() {
    let seeds = [
        r#"{"scores": [[1.5, [2.5]], [3, 4, 5]], "num_correct": [1, 2], "subset": ["Math", "Ties"], "id": ["1", "ref:1"]}"#,
        r#"{"pair_id": "p", "source": "livecodebench", "label": "B>A", "judgments": [{"judgment": {"scores": [1, 2]}}]}"#,
        r#"{"number": 1, "id": 3, "subset": "shp", "chosen": 1, "scores": [1, 2], "tokens": [7, 9], "truncated": 1}"#,
    ];

    run("score files", Kind::Parser, &seeds.map(|seed| seed.as_bytes().to_vec()), |bytes| {
        let row = Row::parse(RowLocation { file: "scores".into(), number: 1 }, bytes.to_vec());
        for comparison in row.iter().flat_map(ScoredComparison::read).flatten() {
            assert!(comparison.margin().is_finite() || comparison.scores.iter().any(|score| score.abs() > 1e300));
            for benchmark in &crate::BENCHMARKS {
                let values = (benchmark.judge)(&comparison);
                assert!(
                    values.len() == benchmark.columns.len() && values.iter().all(|value| (0.0..=1.0).contains(value))
                );
            }
        }
    });
}
