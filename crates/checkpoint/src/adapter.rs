//! LoRA adapters as PEFT saves them: a folder or a repository with a config and the weights that differ from the base.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;

use crate::directory::{self, AdapterFiles};
use crate::weights::{Tensor, Weights};
use crate::{Checkpoint, Error, HubOptions, hub};

/// The config of an adapter.
pub(crate) const ADAPTER_CONFIG: &str = "adapter_config.json";
/// The weights of an adapter.
pub(crate) const ADAPTER_WEIGHTS: &str = "adapter_model.safetensors";

/// The base that an adapter names in its config.
#[derive(Deserialize)]
struct Base {
    base_model_name_or_path: Option<String>,
    revision: Option<String>,
}

/// Finds an adapter: a folder, or `owner/name` on the hub. Returns its folder.
pub(crate) fn find(name: &str, options: &HubOptions) -> Result<PathBuf, Error> {
    let folder = Path::new(name);
    if folder.is_dir() {
        return Ok(folder.to_owned());
    }
    let repository = name.strip_prefix(crate::HUB_PREFIX).unwrap_or(name);
    if !hub::is_repo_name(repository) {
        return Err(Error::NoSuchModel(name.to_owned()));
    }
    hub::adapter(repository, options)
}

/// Finds the base that an adapter names: a path, also one relative to the adapter's folder, or a repository.
pub(crate) fn base(folder: &Path, options: &HubOptions) -> Result<Checkpoint, Error> {
    let config = folder.join(ADAPTER_CONFIG);
    let malformed = |reason: String| Error::Malformed { file: config.clone(), reason };
    let text = std::fs::read(&config).map_err(Error::io(&config))?;
    let Base { base_model_name_or_path, revision } =
        serde_json::from_slice(&text).map_err(|error| malformed(error.to_string()))?;
    let Some(name) = base_model_name_or_path else {
        return Err(malformed(
            "the adapter names no base model: pass the base as the model and this folder as its adapter".to_owned(),
        ));
    };
    let beside = folder.join(&name);
    if !Path::new(&name).is_dir() && beside.is_dir() {
        return crate::locate_whole(&beside.display().to_string(), options);
    }
    crate::locate_whole(&name, &HubOptions { revision, ..options.clone() })
}

impl Checkpoint {
    /// Adds a LoRA adapter: a folder, or `owner/name` on the hub.
    ///
    /// # Errors
    /// If it cannot be found, or lacks a file.
    pub fn adapted(self, adapter: &str, hub: &HubOptions) -> Result<Self, Error> {
        self.with_adapter(&find(adapter, &HubOptions { revision: None, ..hub.clone() })?)
    }

    /// Removes the weights of the adapter. Its tokenizer and chat template stay.
    #[must_use]
    pub fn without_adapter(mut self) -> Self {
        if self.adapter.take().is_some() {
            self.weights.pop();
        }
        self
    }

    /// Returns the number of weights of the adapter that was added last.
    ///
    /// # Errors
    /// If its file cannot be read.
    pub fn adapter_parameters(&self) -> Result<usize, Error> {
        let Some(file) = self.weights.last().filter(|_| self.adapter.is_some()) else { return Ok(0) };
        let weights = Weights::open(file)?;
        let size = |tensor: &Tensor| {
            let shape = tensor.about["shape"].as_array().into_iter().flatten();
            shape.filter_map(Value::as_u64).product::<u64>() as usize
        };
        Ok(weights.contents(&weights.header()?)?.tensors.iter().map(size).sum())
    }

    /// Adds an adapter. Its tokenizer and chat template, if it has them, replace those of the base.
    ///
    /// # Errors
    /// If the folder lacks a file of an adapter.
    pub(crate) fn with_adapter(mut self, folder: &Path) -> Result<Self, Error> {
        let AdapterFiles { config, weights, text } = directory::adapter(folder)?;
        if let Some(text) = text {
            self.tokenizer = text.tokenizer;
            self.tokenizer_config = text.tokenizer_config;
            self.chat_template = text.chat_template.or(self.chat_template);
            self.special_tokens_map = text.special_tokens_map;
            self.added_tokens = text.added_tokens;
        }
        self.adapter = Some(config);
        self.weights.push(weights);
        Ok(self)
    }
}
