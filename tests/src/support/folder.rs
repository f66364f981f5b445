//! Copies of golden checkpoints and adapters, changed as trainers and publishers save them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use checkpoint::{Coverage, FileHasher};
use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::golden;

use crate::support::assay::{assay, jsonl, score};

/// A temporary folder with a model or an adapter.
pub(crate) struct ModelFolder(TempDir);

/// A tensor as a file stores it.
#[derive(Clone)]
pub(crate) struct StoredTensor {
    pub(crate) dtype: Dtype,
    pub(crate) shape: Vec<usize>,
    pub(crate) data: Vec<u8>,
}

/// The tensors of a file, by name.
pub(crate) type StoredTensors = BTreeMap<String, StoredTensor>;

pub(crate) const WEIGHTS: &str = "model.safetensors";
pub(crate) const ADAPTER_WEIGHTS: &str = "adapter_model.safetensors";

/// Returns a row with a question and its answer.
pub(crate) fn question() -> String {
    conversation("What is 2 + 2?", "It is four.")
}

/// Returns a row with one exchange.
pub(crate) fn conversation(prompt: &str, response: &str) -> String {
    jsonl([json!({"messages": [{"role": "user", "content": prompt}, {"role": "assistant", "content": response}]})])
}

/// Checks a score against one that was computed in float64.
#[track_caller]
pub(crate) fn check_score(found: f32, expected: f64) {
    assert!((f64::from(found) - expected).abs() <= 5e-5 * expected.abs().max(1.0), "{found}, expected {expected}");
}

// === impl StoredTensor ===

impl StoredTensor {
    /// Creates a tensor of scale x sin(i^2), for i from `first` on.
    pub(crate) fn sines(shape: &[usize], first: u32, scale: f32) -> Self {
        let count = u32::try_from(shape.iter().product::<usize>()).unwrap();
        let values = (first..first + count).map(|i| (0.1 * f64::from(i).powi(2).sin()) as f32 * (10.0 * scale));
        Self { dtype: Dtype::F32, shape: shape.to_vec(), data: values.flat_map(f32::to_le_bytes).collect() }
    }
}

// === impl ModelFolder ===

impl ModelFolder {
    /// Copies a golden checkpoint.
    pub(crate) fn copy_golden(name: &str) -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        for file in fs::read_dir(golden(name)).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
        }
        folder
    }

    /// Copies the golden Qwen2, with biases like those of Qwen2.5-7B, whose keys reach 175.
    pub(crate) fn with_large_biases() -> Self {
        Self::copy_golden("qwen2").edit_tensors(WEIGHTS, |tensors| {
            for (seed, (name, tensor)) in (0..).zip(tensors) {
                if name.ends_with("k_proj.bias") {
                    *tensor = StoredTensor::sines(&tensor.shape, seed, 175.0);
                } else if name.ends_with("q_proj.bias") {
                    *tensor = StoredTensor::sines(&tensor.shape, seed, 30.0);
                }
            }
        })
    }

    /// Copies a golden adapter, and names another base in it.
    pub(crate) fn adapter(name: &str, base: &Path) -> Self {
        Self::copy_golden(&format!("adapters/{name}"))
            .set("adapter_config.json", &json!({"base_model_name_or_path": base}))
    }

    /// Copies a golden checkpoint without its reward head.
    pub(crate) fn language_model(name: &str, class: &str) -> Self {
        let folder = Self::copy_golden(name).set("config.json", &json!({"architectures": [class]}));
        folder.edit_tensors(WEIGHTS, |tensors| drop(tensors.remove("score.weight")))
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn path_str(&self) -> &str {
        self.path().to_str().unwrap()
    }

    /// Changes a JSON file.
    pub(crate) fn edit(self, file: &str, change: impl FnOnce(&mut Value)) -> Self {
        let mut value = serde_json::from_slice(&fs::read(self.path().join(file)).unwrap()).unwrap();
        change(&mut value);
        self.write(file, value.to_string())
    }

    /// Sets fields of a JSON file.
    pub(crate) fn set(self, file: &str, fields: &Value) -> Self {
        self.edit(file, |value| value.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone()))
    }

    pub(crate) fn write(self, file: &str, content: impl AsRef<[u8]>) -> Self {
        fs::write(self.path().join(file), content).unwrap();
        self
    }

    /// Adds a template for conversations with tools.
    pub(crate) fn with_tool_template(self) -> Self {
        fs::create_dir(self.path().join("additional_chat_templates")).unwrap();
        self.write("additional_chat_templates/tool_use.jinja", "{{ tools | tojson }}{{ messages | tojson }}")
    }

    /// Removes a file, if the folder has it.
    pub(crate) fn remove(self, file: &str) -> Self {
        if self.path().join(file).exists() {
            fs::remove_file(self.path().join(file)).unwrap();
        }
        self
    }

    /// Copies files from another folder.
    pub(crate) fn copy(self, from: &Path, files: &[&str]) -> Self {
        files.iter().fold(self, |folder, file| folder.write(file, fs::read(from.join(file)).unwrap()))
    }

    /// Changes the tensors of a file, which is created if it is missing.
    pub(crate) fn edit_tensors(self, file: &str, change: impl FnOnce(&mut StoredTensors)) -> Self {
        let path = self.path().join(file);
        let mut tensors = if path.exists() { read_tensors(&path) } else { StoredTensors::new() };
        change(&mut tensors);
        write_tensors(&path, &tensors);
        self
    }

    /// Renames the tensors of a file.
    pub(crate) fn rename_tensors(self, file: &str, rename: impl Fn(&str) -> String) -> Self {
        self.edit_tensors(file, |tensors| {
            *tensors = std::mem::take(tensors).into_iter().map(|(name, tensor)| (rename(&name), tensor)).collect();
        })
    }

    /// Returns the score of the [`question`]. There must be no warning.
    #[track_caller]
    pub(crate) fn score(&self, flags: &[&str]) -> f32 {
        let scored = score(self.path(), flags, question());
        assert_eq!(scored.call.stderr, "");
        scored.all_scores()[0]
    }

    /// Checks that `assay score` refuses the folder with a message that has all of these words.
    #[track_caller]
    pub(crate) fn check_refused(&self, flags: &[&str], words: &[&str]) {
        let call = score(self.path(), flags, question()).call;
        assert_eq!(call.status, Some(2), "{}", call.stderr);
        assert!(words.iter().all(|word| call.stderr.contains(word)), "{words:?} are not in {}", call.stderr);
    }

    /// Returns the description that `assay inspect` prints.
    #[track_caller]
    pub(crate) fn inspect(&self, flags: &[&str]) -> Value {
        let call = assay(&[&["inspect", "--json", "--model", self.path_str()], flags].concat(), b"");
        assert_eq!(call.status, Some(0), "{}", call.stderr);
        serde_json::from_str(&call.stdout).unwrap()
    }

    /// Flips a bit of the largest matrix that a sampled digest does not cover. A second call repairs it.
    pub(crate) fn flip_unsampled_bit(self) -> Self {
        let checkpoint = checkpoint::locate(self.path_str(), &checkpoint::HubOptions::default()).unwrap();
        let sampled = checkpoint.digest(Coverage::Sampled).unwrap();

        let mut bytes = fs::read(self.path().join(WEIGHTS)).unwrap();
        let (header_bytes, header) = SafeTensors::read_metadata(&bytes).unwrap();
        let ranges = header.tensors().into_values().map(|tensor| tensor.data_offsets);
        let (start, end) = ranges.max_by_key(|(start, end)| (end - start, *start)).unwrap();
        bytes[8 + header_bytes + start.midpoint(end)] ^= 1;

        let flipped = self.write(WEIGHTS, bytes);
        assert_eq!(checkpoint.digest(Coverage::Sampled).unwrap(), sampled);
        flipped
    }

    /// Returns true if the model's fingerprint names nothing besides its files and its numerics.
    pub(crate) fn has_plain_fingerprint(&self) -> bool {
        let description = self.inspect(&[]);
        let checkpoint = checkpoint::locate(self.path_str(), &checkpoint::HubOptions::default()).unwrap();
        let plain = checkpoint::fingerprint(
            &checkpoint.digest(Coverage::Full(&FileHasher::default())).unwrap(),
            description["numerics"].as_str().unwrap(),
        );
        description["fingerprint"] == plain.to_string()
    }
}

pub(crate) fn read_tensors(file: &Path) -> StoredTensors {
    let content = fs::read(file).unwrap();
    let stored = |view: TensorView<'_>| StoredTensor {
        dtype: view.dtype(),
        shape: view.shape().to_vec(),
        data: view.data().to_vec(),
    };
    SafeTensors::deserialize(&content).unwrap().tensors().into_iter().map(|(name, view)| (name, stored(view))).collect()
}

pub(crate) fn write_tensors(file: &Path, tensors: &StoredTensors) {
    let views = tensors
        .iter()
        .map(|(name, tensor)| (name, TensorView::new(tensor.dtype, tensor.shape.clone(), &tensor.data).unwrap()));
    fs::write(file, safetensors::serialize(views, None).unwrap()).unwrap();
}
