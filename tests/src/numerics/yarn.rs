//! Tests YaRN against Hugging Face in float64: in both forward passes, in the command, and in training.

use std::fs;
use std::sync::Arc;

use model::{Config, StoredWeights};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::golden;
use train::{
    AdamSettings, Decay, Method, PairObjective, Schedule, SpareMemory, StoredModel, TokenPair, Trainer, TrainerSettings,
};

use crate::support::assay::{golden_rows, jsonl, score, token_ids};
use crate::support::golden::{check_on_ranks, check_scores};

/// A golden checkpoint with YaRN in its config.json.
struct YarnModel {
    name: String,
    folder: TempDir,
    config: Config,
    sequences: Vec<Arc<[u32]>>,
    /// The expected score of each sequence.
    rows: Vec<Value>,
}

impl YarnModel {
    fn all() -> impl Iterator<Item = Self> {
        let cases: Vec<Value> = serde_json::from_slice(&fs::read(golden("yarn.json")).unwrap()).unwrap();
        cases.into_iter().map(|case| Self::new(&case))
    }

    fn new(case: &Value) -> Self {
        let name = case["model"].as_str().unwrap().to_owned();
        let folder = tempfile::tempdir().unwrap();
        for file in fs::read_dir(golden(&name)).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
        }

        let file = folder.path().join("config.json");
        let mut config: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        config.as_object_mut().unwrap().extend(case["config"].as_object().unwrap().clone());
        fs::write(&file, config.to_string()).unwrap();
        let config = Config::parse(&file, &config.to_string()).unwrap();

        let rows = case["rows"].as_array().unwrap().clone();
        let sequences = golden_rows(&name).iter().take(rows.len()).map(|row| token_ids(row).into()).collect();
        Self { name, folder, config, sequences, rows }
    }
}

#[test]
fn yarn_matches_hugging_face_in_both_forward_passes() {
    for YarnModel { name, folder, config, sequences, rows } in YarnModel::all() {
        check_on_ranks(&name, &config, &vec![folder.path().join("model.safetensors")].into(), &sequences, &rows);
    }
}

#[test]
fn yarn_permits_conversations_beyond_max_position_embeddings() {
    // 128 positions, and a factor of 4
    let YarnModel { name, folder, sequences, rows, .. } = YarnModel::all().next().unwrap();
    assert!(sequences.iter().any(|sequence| sequence.len() > 128));
    let input = jsonl(sequences.iter().map(|ids| json!({"input_ids": ids[..]})));
    check_scores(&name, &score(folder.path(), &[], input).all_scores(), &rows);

    let longest = jsonl([512, 513].map(|tokens| json!({"input_ids": vec![10; tokens]})));
    let scores = score(folder.path(), &[], longest).scores();
    assert!(matches!(scores[..], [Some(_), None]), "{scores:?}");
}

#[test]
fn yarn_matches_hugging_face_in_training() {
    for YarnModel { name, folder, config, sequences, rows } in YarnModel::all() {
        let weights = StoredWeights::open(&config, &vec![folder.path().join("model.safetensors")].into()).unwrap();
        let read = |name: &str, shape: &[usize]| weights.tensor(name, shape).map_err(|error| error.to_string());
        let settings = TrainerSettings {
            method: Method::Full,
            layers: 1,
            objective: PairObjective { loss: "bradley-terry".parse().unwrap(), centring: 0.0 },
            adam: AdamSettings::default(),
            schedule: Schedule { peak: 1e-4, warmup: 0, steps: 1, decay: Decay::Linear },
            largest_gradient: 1.0,
            batch_tokens: 1000,
            seed: 0,
        };
        let stored = StoredModel { read: &read, frequencies: weights.frequencies() };
        let trainer = Trainer::new(&config, &stored, settings, SpareMemory::default()).unwrap();
        trainer.set_head(&weights.head().unwrap().unwrap()).unwrap();

        let pair = TokenPair { chosen: sequences[0].to_vec(), rejected: sequences[1].to_vec(), margin: 0.0, number: 0 };
        let rewards = trainer.rewards(&[&pair]).unwrap()[0];
        check_scores(&name, &rewards.map(|reward| reward as f32), &rows[..2]);
    }
}
