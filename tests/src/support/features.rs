//! Computes scores from features and the weights of a reward head.

use std::fs;
use std::path::Path;

use half::{bf16, f16};
use safetensors::{Dtype, SafeTensors};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::golden;

pub(crate) const FEATURE_FLAGS: [&str; 2] = ["--output-kind", "features"];

/// Copies a golden checkpoint and changes its class to a language model. The reward head is still in its weights.
pub(crate) fn language_model() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for file in fs::read_dir(golden("llama-sharded")).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
    }

    let path = folder.path().join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    config["architectures"] = json!(["LlamaForCausalLM"]);
    fs::write(path, config.to_string()).unwrap();
    folder
}

/// Returns the head of a checkpoint.
pub(crate) fn head(folder: &Path) -> Vec<f32> {
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let weights = files.filter(|path| path.extension().is_some_and(|extension| extension == "safetensors"));
    let mut heads = weights.filter_map(|path| {
        let file = fs::read(path).unwrap();
        let head = SafeTensors::deserialize(&file).unwrap().tensor("score.weight").ok()?;
        let halves = head.data().as_chunks().0.iter();
        Some(match head.dtype() {
            Dtype::BF16 => halves.map(|&half| bf16::from_le_bytes(half).to_f32()).collect(),
            Dtype::F16 => halves.map(|&half| f16::from_le_bytes(half).to_f32()).collect(),
            Dtype::F32 => head.data().as_chunks().0.iter().map(|&number| f32::from_le_bytes(number)).collect(),
            other => panic!("{other}"),
        })
    });
    heads.next().unwrap()
}

/// Returns the dot product of features and a head.
pub(crate) fn dot_product(features: &Value, head: &[f32]) -> f64 {
    let features: Vec<f32> = serde_json::from_value(features.clone()).unwrap();
    assert_eq!(features.len(), head.len());
    features.iter().zip(head).map(|(x, w)| f64::from(*x) * f64::from(*w)).sum()
}
