//! Tests conversations with known scores: a replica that does not reproduce them does not serve.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use tests::{EOS_PAD, golden, repo_root};

use crate::support::adapters;
use crate::support::assay::{assay, golden_rows, jsonl, score};
use crate::support::folder::{ModelFolder, question};
use crate::support::prefix_pool::models;
use crate::support::up::UpServer;

const ANSWERS: &str = "known_answers.jsonl";

/// Returns rows with the scores of transformers, moved by `shift`.
fn answers(rows: &[Value], shift: f64) -> String {
    let answer = |row: &Value| json!({"messages": row["messages"], "expected": row["score"].as_f64().unwrap() + shift, "tolerance": 0.001});
    jsonl(rows.iter().take(3).map(answer))
}

fn with_answers(name: &str, shift: f64) -> ModelFolder {
    ModelFolder::copy_golden(name).write(ANSWERS, answers(&golden_rows(name), shift))
}

fn reported_error(server: &UpServer) -> f32 {
    let (_, metrics) = server.get("/metrics");
    let line = metrics.lines().find(|line| line.starts_with("assay_shard_known_answer_error{")).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn right_answers_change_nothing_however_the_file_was_saved() {
    for name in ["qwen3", EOS_PAD] {
        let expected = score(&golden(name), &[], question());
        let from_windows = format!("\u{feff}{}\r\n", answers(&golden_rows(name), 0.0).replace('\n', "\r\n"));
        let folder = ModelFolder::copy_golden(name).write(ANSWERS, from_windows);

        let scored = score(folder.path(), &["--tensor-parallel", "2", "--log", "info"], question());
        assert_eq!(scored.call.stderr.matches("the known answers are right").count(), 1, "{}", scored.call.stderr);
        assert_eq!(scored.lines, expected.lines);
    }
}

#[test]
fn a_wrong_answer_stops_the_start_with_its_line_and_both_scores() {
    with_answers("qwen3", 0.01).check_refused(&[], &["known_answers.jsonl (line 1: ", "± 0.001"]);
}

#[test]
fn the_flag_takes_the_place_of_the_folders_file() {
    let folder = with_answers("qwen3", 0.01).write("right.jsonl", answers(&golden_rows("qwen3"), 0.0));
    let file = folder.path().join("right.jsonl");
    let server = UpServer::start(folder.path(), &["--known-answers", file.to_str().unwrap()]);

    assert!(reported_error(&server) < 0.001);
}

#[test]
fn the_outcome_stays_through_a_sleep() {
    let folder = with_answers("qwen3", 0.0005);
    let server = UpServer::start(folder.path(), &[]);
    let before = reported_error(&server);
    models(&server, &["sleep"]);
    models(&server, &["wake"]);

    assert!(before > 0.0 && reported_error(&server).to_bits() == before.to_bits());
    let status = assay(&["status", "--json", "--endpoint", &server.endpoint], b"").stdout;
    assert!(status.contains(ANSWERS), "{status}");
}

#[test]
fn new_weights_with_a_wrong_answer_are_not_served_and_the_old_ones_are() {
    let base = with_answers("qwen3", 0.0);
    let server = UpServer::start(base.path(), &[]);
    let load = |folder: &ModelFolder| {
        assay(&["models", "load", "--adapter", folder.path_str(), "--endpoint", &server.endpoint], b"")
    };

    // the base's answers do not apply to an adapter
    let without_answers = load(&ModelFolder::adapter("qwen3-lora", base.path()));
    assert_eq!(without_answers.status, Some(0), "{}", without_answers.stderr);

    let wrong = answers(&adapters::rows("qwen3-lora"), 1.0);
    let refused = load(&ModelFolder::adapter("qwen3-lora", base.path()).write(ANSWERS, wrong));
    assert_ne!(refused.status, Some(0));
    assert!(refused.stderr.contains("known_answers.jsonl (line 1: "), "{}", refused.stderr);

    let served = assay(&["score", "--endpoint", &server.endpoint], question().as_bytes());
    assert_eq!(served.status, Some(0), "{}", served.stderr);
}

#[test]
fn named_adapters_have_their_own_answers() {
    let base = golden("qwen3");
    let plain = ModelFolder::adapter("qwen3-lora", &base);
    let with_shift = |shift| {
        let folder = ModelFolder::adapter("qwen3-lora", &base);
        let folder = folder.write(ANSWERS, answers(&adapters::rows("qwen3-lora"), shift));
        (format!("a={},b={}", plain.path_str(), folder.path_str()), folder)
    };

    let (right, _folder) = with_shift(0.0);
    drop(UpServer::start(&base, &["--adapters", &right]));

    let (wrong, _folder) = with_shift(0.01);
    let refused = assay(&["up", base.to_str().unwrap(), "--port", "0", "--adapters", &wrong], b"");
    assert!(refused.stderr.contains("known_answers.jsonl (line 1: "), "{}", refused.stderr);
}

#[test]
fn answers_that_the_settings_make_invalid_are_left_out_with_a_warning() {
    let call = score(with_answers("qwen3", 0.01).path(), &["--bos", "as-written"], question()).call;
    assert_eq!(call.status, Some(0), "{}", call.stderr);
    assert!(call.stderr.contains("known_answers.jsonl: not checked"), "{}", call.stderr);
}

#[test]
fn an_invalid_row_is_named_with_its_line() {
    for (row, problem) in [
        (r#"{"prompt": "a", "response": "b"}"#, "expected: must be the known score"),
        (r#"{"prompt": "a", "response": "b", "expected": NaN}"#, "expected: must be the known score"),
        (r#"{"prompt": "a", "responses": ["b", "c"], "expected": 1}"#, "has 1 scores for 2 conversations"),
        (r#"{"prompt": "a", "response": "b", "expected": 1, "tolerance": -1}"#, "tolerance: must be"),
        (r#"{"prompt": "a", "response": "b", "expected": 1, "tolerence": 0}"#, "is called tolerance"),
        (r#"{"expected": 1}"#, "messages"),
        ("[]", "not a JSON object"),
    ] {
        let folder = ModelFolder::copy_golden("qwen3").write(ANSWERS, format!("\n{row}\n"));
        folder.check_refused(&[], &["known_answers.jsonl:2: ", problem]);
    }
    ModelFolder::copy_golden("qwen3").write(ANSWERS, "").check_refused(&[], &["has no known answers"]);
}

#[test]
fn a_local_command_warns_of_other_weights_under_the_name_of_a_skywork_model() {
    let parent = tempfile::tempdir().unwrap();
    let in_cache = "models--Skywork--Skywork-Reward-Llama-3.1-8B-v0.2/snapshots/0123";
    for (path, expected) in [
        ("Skywork-Reward-Gemma-2-27B-v0.2", "instead of -8.50"),
        (in_cache, "instead of 13.69"),
        ("Skywork-Reward-V2-Llama-3.1-8B", "instead of 23.00"),
    ] {
        let folder = parent.path().join(path);
        fs::create_dir_all(folder.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(golden("gemma2-v4"), &folder).unwrap();

        let call = score(&folder, &[], question()).call;
        assert_eq!(call.status, Some(0), "{}", call.stderr);
        assert!(call.stderr.contains("of the model card (response 1"), "{}", call.stderr);
        assert!(call.stderr.contains(expected), "{}", call.stderr);
    }

    let sibling = parent.path().join("Skywork-Reward-V2-Llama-3.1-8B-40M");
    std::os::unix::fs::symlink(golden("gemma2-v4"), &sibling).unwrap();
    assert!(!score(&sibling, &[], question()).call.stderr.contains("model card"));
}

/// Copies a golden checkpoint into a folder with this name, and returns its path.
fn copy_as(parent: &Path, name: &str) -> String {
    let folder = parent.join(name);
    fs::create_dir(&folder).unwrap();
    for file in fs::read_dir(golden("gemma2-v4")).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), folder.join(file.file_name())).unwrap();
    }
    folder.to_str().unwrap().to_owned()
}

/// Writes known answers as the error of a missed card advises.
fn write_own_answers(model: &str, file: &Path) {
    let rows = repo_root().join("docs/model-card.jsonl");
    let files = ["--input", rows.to_str().unwrap(), "--output", file.to_str().unwrap()];
    let call = assay(&[&["score", model, "--with-input"][..], &files].concat(), b"");
    assert_eq!(call.status, Some(0), "{}", call.stderr);
}

#[test]
fn a_server_that_misses_the_card_needs_answers_of_its_own() {
    let parent = tempfile::tempdir().unwrap();
    for (name, scores) in [
        ("Skywork-Reward-Gemma-2-27B-v0.2", ["instead of 0.56", "instead of -8.50"]),
        ("Skywork-Reward-Llama-3.1-8B-v0.2", ["instead of 13.69", "instead of -9.19"]),
    ] {
        let model = copy_as(parent.path(), name);
        let refused = assay(&["up", &model, "--port", "0", "--http", "none"], b"");
        assert_ne!(refused.status, Some(0));
        for words in scores.into_iter().chain(["--known-answers"]) {
            assert!(refused.stderr.contains(words), "{}", refused.stderr);
        }

        let file = parent.path().join(format!("{name}.jsonl"));
        write_own_answers(&model, &file);
        drop(UpServer::start(Path::new(&model), &["--known-answers", file.to_str().unwrap()]));
    }

    drop(UpServer::start(Path::new(&copy_as(parent.path(), "Skywork-Reward-V2-Llama-3.1-8B")), &[]));
}

#[test]
fn a_loaded_generation_that_misses_the_card_needs_answers_in_its_folder() {
    let parent = tempfile::tempdir().unwrap();
    let model = copy_as(parent.path(), "Skywork-Reward-Gemma-2-27B-v0.2");
    let server = UpServer::start(&golden("gemma2-v4"), &[]);
    let load = || assay(&["models", "load", &model, "--endpoint", &server.endpoint], b"");

    let refused = load();
    assert_ne!(refused.status, Some(0));
    for words in ["instead of 0.56", "instead of -8.50", "put that file there"] {
        assert!(refused.stderr.contains(words), "{}", refused.stderr);
    }

    write_own_answers(&model, &Path::new(&model).join(ANSWERS));
    let loaded = load();
    assert_eq!(loaded.status, Some(0), "{}", loaded.stderr);
}

#[test]
fn the_built_in_example_is_that_of_the_demo() {
    let read = |path: &str| fs::read_to_string(repo_root().join(path)).unwrap();
    assert_eq!(read("services/assembly/src/known_answers/model-card.jsonl"), read("docs/model-card.jsonl"));
}

#[test]
fn a_replica_in_bf16_is_judged_against_the_spread_of_the_answers() {
    let rows = golden_rows("gemma2-v4");
    let scores = Vec::from_iter(rows.iter().map(|row| row["score"].as_f64().unwrap()));
    let deviation = (scores.iter().map(|score| score * score).sum::<f64>() / scores.len() as f64
        - (scores.iter().sum::<f64>() / scores.len() as f64).powi(2))
    .sqrt();
    let with_first_moved = |shift: f64| {
        let expected = [&[scores[0] + shift], &scores[1..]].concat();
        let answers =
            rows.iter().zip(expected).map(|(row, score)| json!({"messages": row["messages"], "expected": score}));
        ModelFolder::copy_golden("gemma2-v4").write(ANSWERS, jsonl(answers))
    };
    assert!(0.4 * deviation > 0.6, "the scores have a deviation of only {deviation}");

    let call = score(with_first_moved(0.4 * deviation).path(), &["--dtype", "bf16"], question()).call;
    assert_eq!(call.status, Some(0), "{}", call.stderr);
    with_first_moved(deviation).check_refused(&["--dtype", "bf16"], &["line 2: ", "the rounding of bf16"]);
}

#[test]
fn answers_that_pass_only_by_their_spread_cause_a_warning_unless_bf16_explains_them() {
    // the scores have a deviation of about 5
    for (shift, dtype, warns) in [(0.4, "f32", false), (0.7, "f32", true), (0.7, "bf16", false), (2.2, "bf16", true)] {
        let mut rows = golden_rows("gemma2-v5");
        rows[0]["score"] = json!(rows[0]["score"].as_f64().unwrap() + shift);
        let answers = rows.iter().take(8).map(|row| json!({"messages": row["messages"], "expected": row["score"]}));
        let folder = ModelFolder::copy_golden("gemma2-v5").write(ANSWERS, jsonl(answers));

        let call = score(folder.path(), &["--dtype", dtype], question()).call;
        assert_eq!(call.status, Some(0), "{}", call.stderr);
        assert_eq!(call.stderr.contains("standard deviations"), warns, "{shift} {dtype}: {}", call.stderr);
    }
}
