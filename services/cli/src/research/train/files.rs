//! The files of a run: the trained model, and the state from which an interrupted run continues. A file is written beside
//! the old one and then takes its place, so that there is a whole one at any time.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context as _, Result};
use checkpoint::{Checkpoint, CheckpointSource};
use model::Config;
use safetensors::tensor::{Dtype, SafeTensors, View};
use serde_json::{Value, json};
use train::{Method, NamedTensor, Trainer, TrainerSettings};

use super::run::Progress;
use crate::research::as_classifier;

/// The file with the state of a run.
pub(super) const STATE: &str = "state.safetensors";

/// The model that a run writes: an adapter as PEFT saves it, or a checkpoint for transformers.
pub(super) struct TrainedFiles<'a> {
    pub(super) folder: &'a Path,
    pub(super) checkpoint: &'a Checkpoint,
    pub(super) config: &'a Config,
    pub(super) settings: &'a TrainerSettings,
    /// Writes a checkpoint, also with LoRA.
    pub(super) is_merged: bool,
}

/// The state of a run between two steps.
pub(super) struct RunState {
    pub(super) origin: Value,
    pub(super) progress: Progress,
    file: Vec<u8>,
}

/// A tensor as the safetensors crate writes it.
struct Written<'a>(&'a NamedTensor, Vec<f32>);

// === impl TrainedFiles ===

impl TrainedFiles<'_> {
    /// Writes the model as it is now.
    pub(super) fn write(&self, trainer: &Trainer) -> Result<()> {
        let about = [("format", "pt".to_owned())];
        match &self.settings.method {
            Method::LowRank { rank, alpha, modules } if !self.is_merged => {
                let config = self.adapter_config((*rank, *alpha), modules)?;
                fs::write(self.folder.join("adapter_config.json"), format!("{config:#}\n"))?;
                let weights = self.folder.join("adapter_model.safetensors");
                write_tensors(&weights, "base_model.model.", &trainer.trained(), about)
            }
            _ => {
                write_tensors(&self.folder.join("model.safetensors"), "", &trainer.merged()?, about)?;
                as_classifier(self.checkpoint, self.config, |settings| {
                    self.checkpoint.write_settings(&settings, self.folder)
                })
            }
        }
    }

    /// Returns the adapter's settings, in PEFT's terms.
    fn adapter_config(&self, (rank, alpha): (usize, f64), modules: &[String]) -> Result<Value> {
        let (base, revision) = match &self.checkpoint.source {
            CheckpointSource::Directory(folder) => (folder.canonicalize()?.display().to_string(), None),
            CheckpointSource::Hub { repo, commit, .. } => (repo.clone(), Some(commit)),
        };
        let (all, trained) = (self.config.layers.len(), self.settings.layers);
        let modules = if modules.is_empty() { &train::module_names(self.config) } else { modules };
        let mut config: Value = serde_json::from_str(include_str!("adapter_config.json"))?;
        config["base_model_name_or_path"] = json!(base);
        config["revision"] = json!(revision);
        config["r"] = json!(rank);
        config["lora_alpha"] = json!(alpha);
        config["target_modules"] = json!(modules);
        config["layers_to_transform"] = json!((trained < all).then(|| (all - trained..all).collect::<Vec<_>>()));
        Ok(config)
    }
}

// === impl RunState ===

impl RunState {
    /// Reads the state in a folder, if there is one.
    pub(super) fn read(folder: &Path) -> Result<Option<Self>> {
        let path = folder.join(STATE);
        if !path.exists() {
            return Ok(None);
        }
        let file = fs::read(&path).with_context(|| path.display().to_string())?;
        let damaged = || format!("{} is damaged: remove it to start over", path.display());
        let (_, header) = SafeTensors::read_metadata(&file).with_context(damaged)?;
        let text = |name: &str| header.metadata().as_ref().and_then(|all| all.get(name)).with_context(damaged);
        let origin = serde_json::from_str(text("origin")?).with_context(damaged)?;
        let progress = serde_json::from_str(text("progress")?).with_context(damaged)?;
        Ok(Some(Self { origin, progress, file }))
    }

    /// Replaces the state in a folder.
    pub(super) fn write(folder: &Path, origin: &Value, progress: &Progress, tensors: &[NamedTensor]) -> Result<()> {
        let about = [("origin", origin.to_string()), ("progress", serde_json::to_string(progress)?)];
        write_tensors(&folder.join(STATE), "", tensors, about)
    }

    /// Returns a function that reads tensors of the state.
    pub(super) fn tensors(&self) -> Result<impl Fn(&str) -> Option<Vec<f32>>> {
        let tensors = SafeTensors::deserialize(&self.file)?;
        Ok(move |name: &str| {
            let tensor = tensors.tensor(name).ok()?;
            Some(tensor.data().as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect())
        })
    }
}

// === impl Written ===

impl View for Written<'_> {
    fn dtype(&self) -> Dtype {
        Dtype::F32
    }

    fn shape(&self) -> &[usize] {
        self.0.shape()
    }

    fn data(&self) -> Cow<'_, [u8]> {
        self.1.iter().flat_map(|value| value.to_le_bytes()).collect::<Vec<_>>().into()
    }

    fn data_len(&self) -> usize {
        size_of_val(&self.1[..])
    }
}

/// Replaces a safetensors file. `prefix` is added to the names of the tensors.
fn write_tensors<const N: usize>(
    path: &Path,
    prefix: &str,
    tensors: &[NamedTensor],
    about: [(&str, String); N],
) -> Result<()> {
    let written =
        tensors.iter().map(|tensor| Ok((format!("{prefix}{}", tensor.name), Written(tensor, tensor.values()?))));
    let about = HashMap::from(about.map(|(name, text)| (name.to_owned(), text)));
    let new = path.with_extension("new");
    let replace = || {
        // safetensors creates files that others cannot read
        let permissions = File::create(&new)?.metadata()?.permissions();
        safetensors::serialize_to_file(written.collect::<Result<Vec<_>>>()?, Some(about), &new)?;
        fs::set_permissions(&new, permissions)?;
        Ok::<_, anyhow::Error>(fs::rename(&new, path)?)
    };
    replace().with_context(|| format!("cannot write {}", path.display()))
}
