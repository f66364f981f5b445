//! Tests features, the input of a reward head. Multiplied with the head, they give Hugging Face's score. They are also
//! available for language models, through a gateway, and in all file formats.

use records::Rows;
use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{ScoreOutput, assay, golden_rows, messages, score};
use crate::support::features::{FEATURE_FLAGS, dot_product, head, language_model};
use crate::support::golden::{TOLERANCE, checkpoints_by_depth};
use crate::support::http::post;
use crate::support::up::UpServer;

/// Checks that a run has succeeded without a warning, and returns its lines.
#[track_caller]
fn successful_lines(scored: ScoreOutput) -> Vec<Value> {
    assert_eq!((scored.call.status, scored.call.stderr.as_str()), (Some(0), ""));
    scored.lines
}

#[test]
fn features_and_head_make_the_golden_scores() {
    for &name in checkpoints_by_depth() {
        let rows = golden_rows(name);
        let head = head(&golden(name));
        for ranks in ["1", "4"] {
            let flags = [&FEATURE_FLAGS[..], &["--tensor-parallel", ranks, "--threads", "2"]].concat();
            for (row, line) in rows.iter().zip(successful_lines(score(&golden(name), &flags, messages(&rows)))) {
                let reference = row["score"].as_f64().unwrap();
                let computed = dot_product(&line["features"][0], &head);
                let error = (computed - reference).abs() / reference.abs().max(1.0);
                assert!(error < TOLERANCE, "{name}, {ranks} ranks, line {}: {error:.1e}", line["id"]);
                assert!(line.get("scores").is_none());
            }
        }
    }
}

#[test]
fn language_models_have_features() {
    let model = language_model();
    let input = messages(&golden_rows("llama-sharded"));
    let features = successful_lines(score(model.path(), &FEATURE_FLAGS, &input));
    assert_eq!(features, successful_lines(score(&golden("llama-sharded"), &FEATURE_FLAGS, &input)));

    // also in files of other formats
    let folder = tempfile::tempdir().unwrap();
    let output = folder.path().join("features.parquet");
    score(model.path(), &[&FEATURE_FLAGS[..], &["--output", output.to_str().unwrap()]].concat(), &input);
    let read: Vec<Value> =
        Rows::open(&output).unwrap().map(|row| serde_json::from_str(row.unwrap().unwrap().text()).unwrap()).collect();
    let sums =
        |lines: &[Value]| lines.iter().map(|line| dot_product(&line["features"][0], &[1.0; 64])).collect::<Vec<_>>();
    assert_eq!(sums(&read), sums(&features));
}

#[test]
fn a_server_gives_features_or_scores_and_says_which() {
    let model = language_model();
    let input = messages(&golden_rows("llama-sharded"));
    let up = UpServer::start(model.path(), &FEATURE_FLAGS);
    let score_at = |endpoint: &str, flags: &[&str]| {
        assay(&[&["score", "--endpoint", endpoint][..], flags].concat(), input.as_bytes())
    };

    let remote = score_at(&up.endpoint, &FEATURE_FLAGS);
    assert_eq!((remote.status, remote.stderr.as_str()), (Some(0), ""));
    let lines: Vec<Value> = remote.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines, successful_lines(score(model.path(), &FEATURE_FLAGS, &input)));

    let scores = score_at(&up.endpoint, &[]);
    assert_eq!(scores.status, Some(2));
    assert!(scores.stderr.contains("served for its features, not its scores; set --output-kind"), "{}", scores.stderr);

    let calls = [
        ("/get_reward", json!({ "query": ["hi there"], "prompts": ["hi"] })),
        ("/verl/v1/embeddings", json!({ "input": "hi there" })),
        ("/slime/reward", json!({ "prompt": "hi", "response": "there" })),
        ("/assay/v1/score", json!({ "items": [{ "text": "hi there" }] })),
    ];
    for (path, body) in calls {
        let (status, answer) = post(&up.endpoint, path, &body);
        let is_refused = answer.to_string().contains("the model is served for its features, not its scores");
        assert!(status == 400 && is_refused, "{path}: {status} {answer}");
    }

    let up = UpServer::start(&golden("llama-sharded"), &[]);
    let features = score_at(&up.endpoint, &FEATURE_FLAGS);
    assert!(features.status == Some(2) && features.stderr.contains("for its scores"), "{}", features.stderr);
}
