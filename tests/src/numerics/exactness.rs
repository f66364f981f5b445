//! Compares the CPU's rounding errors with those of Hugging Face's f32, for sums as long as those of real models.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use model::Compute;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tests::random_model::{self, TokenRng};
use tests::repo_root;

use crate::support::assay::jsonl;
use crate::support::golden::is_to_commit;
use crate::support::replica;

/// Hugging Face's scores of the random model's conversations.
#[derive(Serialize, Deserialize)]
struct Reference {
    float64: Vec<f64>,
    float32: Vec<f64>,
}

fn reference_file() -> PathBuf {
    repo_root().join("tests/golden/random_model.json")
}

/// Scores the conversations with `tests/golden/reference.py`.
fn hugging_face_scores(model: &Path, sequences: &[Arc<[u32]>], dtype: &str) -> Vec<f64> {
    let input = model.join("input.jsonl");
    let output = model.join("output.jsonl");
    std::fs::write(&input, jsonl(sequences.iter().map(|ids| json!({"input_ids": &ids[..]})))).unwrap();

    let mut command = Command::new("python3");
    command.arg(repo_root().join("tests/golden/reference.py")).args(["--dtype", dtype, "--model"]).arg(model);
    assert!(command.arg("--input").arg(&input).arg("--output").arg(&output).status().unwrap().success());

    let score = |line: &str| serde_json::from_str::<Value>(line).unwrap()["scores"][0].as_f64().unwrap();
    std::fs::read_to_string(output).unwrap().lines().map(score).collect()
}

/// Returns the root mean square error against float64.
fn rms_error(scores: &[f64], exact: &[f64]) -> f64 {
    assert_eq!(scores.len(), exact.len());
    let squares = scores.iter().zip(exact).map(|(score, exact)| (score - exact).powi(2));
    (squares.sum::<f64>() / exact.len() as f64).sqrt()
}

mod full_depth {
    use super::*;

    /// Its twin for every change is `every_golden_score_matches_hugging_face_on_the_cpu`, whose bits fix the order of
    /// the sums.
    #[test]
    fn rounding_errors_are_no_larger_than_hugging_face_f32() {
        let folder = tempfile::tempdir().unwrap();
        let model = random_model::write(folder.path()).unwrap();
        let mut random = TokenRng::new(2);
        let sequences: Vec<_> = (0..96).map(|_| random.conversation(&[], 16..96)).collect();

        if is_to_commit() {
            let scores_in = |dtype| hugging_face_scores(&model.folder, &sequences, dtype);
            let reference = Reference { float64: scores_in("float64"), float32: scores_in("float32") };
            std::fs::write(reference_file(), serde_json::to_string_pretty(&reference).unwrap() + "\n").unwrap();
        }

        let Reference { float64, float32 } = serde_json::from_slice(&std::fs::read(reference_file()).unwrap()).unwrap();
        let replica = replica::load_from(model.config, model.weights, 2, vec![Compute::default()]);
        let scores: Vec<f64> = replica::scores(&replica, &sequences).into_iter().map(f64::from).collect();

        let error = rms_error(&scores, &float64);
        let reference_error = rms_error(&float32, &float64);
        println!(
            "RMS error against float64: {error:.2e}, Hugging Face's f32 {reference_error:.2e}: {:.2}",
            error / reference_error
        );
        assert!(error <= reference_error, "{error:e} is more than {reference_error:e}");
    }
}
