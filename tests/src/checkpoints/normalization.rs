//! Tests normalized scores: OpenRLHF's mean and std apply if a request asks for them, and never otherwise.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;
use tests::golden;

use crate::support::assay::{assay, golden_rows, messages, score};
use crate::support::features::FEATURE_FLAGS;
use crate::support::folder::{ModelFolder, question};
use crate::support::http::post;
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

const MODEL: &str = "qwen3";
const MEAN: f64 = -0.75;
const DEVIATION: f64 = 1.6;

/// Copies a golden checkpoint as OpenRLHF saves it after an evaluation.
fn evaluated() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for file in fs::read_dir(golden(MODEL)).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
    }

    let path = folder.path().join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    config["mean"] = json!(MEAN);
    config["std"] = json!(DEVIATION);
    fs::write(path, config.to_string()).unwrap();
    folder
}

#[test]
fn scores_are_normalized_on_request_only() {
    let folder = evaluated();
    let rows = golden_rows(MODEL);
    let input = messages(&rows[..3]);
    let raw = score(&golden(MODEL), &[], &input).all_scores();
    let normalized: Vec<f32> = raw.iter().map(|raw| ((f64::from(*raw) - MEAN) / DEVIATION) as f32).collect();

    assert_eq!(score(folder.path(), &[], &input).all_scores(), raw);
    assert_eq!(score(folder.path(), &["--normalize"], &input).all_scores(), normalized);

    let up = UpServer::start(folder.path(), &[]);
    let remote = assay(&["score", "--endpoint", &up.endpoint, "--normalize"], input.as_bytes());
    let line: Value = serde_json::from_str(remote.stdout.lines().next().unwrap()).unwrap();
    assert_eq!(line["scores"][0].as_f64().unwrap() as f32, normalized[0]);

    let ask = |options: Value| {
        let body = json!({ "items": [{ "messages": rows[0]["messages"] }], "options": options });
        let (status, answer) = post(&up.endpoint, "/assay/v1/score", &body);
        assert_eq!(status, 200, "{answer}");
        answer["items"][0]["results"][0]["score"].as_f64().unwrap() as f32
    };
    // the cache of scores has raw ones
    assert_eq!(
        [ask(json!({ "normalize": true })), ask(json!({})), ask(json!({ "normalize": true }))],
        [normalized[0], raw[0], normalized[0]]
    );
}

#[test]
fn models_without_mean_and_std_refuse_to_normalize() {
    let input = messages(&golden_rows(MODEL)[..1]);
    let call = |model: &Path, flags: &[&str]| {
        assay(&[&["score", "--normalize", "--model", model.to_str().unwrap()], flags].concat(), input.as_bytes())
    };

    let refused = call(&golden(MODEL), &[]);
    assert!(refused.status == Some(2) && refused.stderr.contains("has no mean and std"), "{}", refused.stderr);

    let features = call(evaluated().path(), &FEATURE_FLAGS);
    let output = features.stdout + &features.stderr;
    assert!(features.status != Some(0) && output.contains("only scores can be normalized"), "{output}");
}

#[test]
fn the_normalization_of_a_base_does_not_apply_to_an_adapter() {
    let folder = evaluated();
    let adapter = golden("adapters").join("qwen3-lora");
    let [model, adapter] = [folder.path(), &adapter].map(|path| path.to_str().unwrap());
    let input = messages(&golden_rows(MODEL)[..1]);

    let refused = assay(&["score", "--normalize", "--model", model, "--adapter", adapter], input.as_bytes());
    assert!(refused.status == Some(2) && refused.stderr.contains("has no mean and std"), "{}", refused.stderr);
}

#[test]
fn each_generation_is_normalized_with_its_own_mean_and_std() {
    let statistics = json!({"mean": 0.141_592_653_589_793_27, "std": 1.874_321_987_654_321_3});
    let first = evaluated();
    let whole = ModelFolder::copy_golden(MODEL).set("config.json", &statistics);
    let plain = ModelFolder::adapter("qwen3-lora", first.path());
    let adapter = ModelFolder::adapter("qwen3-lora", first.path()).write("config.json", statistics.to_string());
    let work = Workdir::with_rows([]);
    work.write("rows.jsonl", &question());
    let server = work.serve(first.path().to_str().unwrap());
    let remote = format!("--endpoint {}", server.endpoint);
    let normalized = |source: &str| {
        work.run(&format!("score {source} --normalize --input rows.jsonl --output out.jsonl"));
        (work.rows("out.jsonl")[0]["scores"][0].as_f64().unwrap(), work.manifest("out.jsonl")["reward"].clone())
    };
    let before = normalized(&remote);

    work.run(&format!("models load --adapter {} --promote {remote}", adapter.path_str()));
    assert!((normalized(&remote).0 - normalized(adapter.path_str()).0).abs() < 1e-4);

    work.run(&format!("models load --adapter {} --promote {remote}", plain.path_str()));
    work.check(&format!("score {remote} --normalize --input rows.jsonl"), 1, "has no mean and std");
    work.run(&format!("score {remote} --input rows.jsonl"));

    work.run(&format!("models load {} --promote {remote}", whole.path_str()));
    assert_eq!(normalized(&remote), normalized(whole.path_str()));
    assert_ne!(normalized(&remote).0, before.0);
}

#[test]
fn a_reward_that_normalizes_takes_no_weights_without_mean_and_std() {
    let first = evaluated();
    let work = Workdir::with_rows([]);
    work.write("scaled.toml", &format!("model = '{}'\nnormalize = true", first.path().display()));
    let server = work.serve("--reward scaled.toml");

    let load = format!("models load {} --endpoint {}", golden(MODEL).display(), server.endpoint);
    work.check(&load, 2, "it has no mean and std, with which scaled normalizes");
}
