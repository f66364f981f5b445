//! Finds the files of a model and of its adapters, and reads the names of their tensors.

use std::path::Path;

use architecture::{AdapterConfig, Config, Output};
use checkpoint::{Adapter, Checkpoint, Found, HubOptions};
use model::{AdapterFiles, AdapterMode, TensorShapes};

use crate::error::{Error, Result};
use crate::spec::{AdapterSpec, ModelSpec};
use crate::text::read_to_string;

/// A model without an adapter.
pub(crate) struct LocatedBase {
    pub(crate) checkpoint: Checkpoint,
    /// None if the weights are not downloaded, or damaged. Loading them reports the damage.
    pub(crate) tensors: Option<TensorShapes>,
}

/// An adapter with its settings.
pub(crate) struct LocatedAdapter {
    pub(crate) files: Adapter,
    pub(crate) config: AdapterConfig,
    pub(crate) mode: AdapterMode,
}

// === impl LocatedBase ===

impl LocatedBase {
    /// Finds the base of a model. If the model's source is an adapter, also returns that.
    pub(crate) fn locate(spec: &ModelSpec, hub: &HubOptions) -> Result<(Self, Option<LocatedAdapter>)> {
        let found = checkpoint::find(&spec.source, hub).map_err(|error| first_obstacle(error, &spec.source, hub))?;
        let (checkpoint, adapter) = match found {
            Found::Model(checkpoint) => (*checkpoint, None),
            Found::Adapter(files) => {
                let adapter = LocatedAdapter::read(*files, AdapterMode::Merged)?;
                (adapter.locate_base(&spec.source, hub)?, Some(adapter))
            }
        };

        let tensors = if checkpoint.is_complete() {
            TensorShapes::from_model(&checkpoint.weights).ok()
        } else {
            indexed_tensors(&checkpoint)?
        };
        Ok((Self { checkpoint, tensors }, adapter))
    }
}

/// Replaces the error for a missing file if config.json rules the model out, because adding the file would not help.
fn first_obstacle(error: checkpoint::Error, source: &str, hub: &HubOptions) -> Error {
    if matches!(error, checkpoint::Error::Missing { .. } | checkpoint::Error::NotCached { .. })
        && let Some(config) = checkpoint::locate_config(source, hub)
        && let Ok(text) = read_to_string(&config)
        && let Err(refusal) = Config::parse_for(Output::Features, &config, &text)
    {
        return refusal.into();
    }
    error.into()
}

/// Returns the tensors that the index names, if it covers all files of weights.
fn indexed_tensors(checkpoint: &Checkpoint) -> Result<Option<TensorShapes>> {
    let names = checkpoint.indexed_tensors()?.filter(|_| checkpoint.value_head().is_none());
    Ok(names.map(|names| TensorShapes::from_index(&names)))
}

// === impl LocatedAdapter ===

impl LocatedAdapter {
    /// Finds an adapter. The revision of `hub` is that of the model, and does not apply.
    pub(crate) fn locate(spec: &AdapterSpec, hub: &HubOptions) -> Result<Self> {
        let files = checkpoint::locate_adapter(&spec.source, &HubOptions { revision: None, ..hub.clone() })?;
        Self::read(files, spec.mode.clone())
    }

    fn read(files: Adapter, mode: AdapterMode) -> Result<Self> {
        let config = AdapterConfig::parse(&files.config, &read_to_string(&files.config)?)?;
        Ok(Self { files, config, mode })
    }

    /// Returns the files as the model reads them.
    pub(crate) fn weight_files(&self) -> AdapterFiles {
        AdapterFiles {
            mode: self.mode.clone(),
            config: self.files.config.clone(),
            weights: self.files.weights.clone(),
            head: None,
        }
    }

    /// Returns the tensors that replace those of the base; None if the weights are not downloaded.
    pub(crate) fn replacement_tensors(&self) -> Result<Option<TensorShapes>> {
        if !self.files.weights.iter().all(|file| file.exists()) {
            return Ok(None);
        }
        Ok(Some(TensorShapes::from_adapter(&self.weight_files())?))
    }

    /// Finds the base that the adapter names: a path, also one relative to its folder, or a repository. `source` is the
    /// user's name for the adapter.
    pub(crate) fn locate_base(&self, source: &str, hub: &HubOptions) -> Result<Checkpoint> {
        let Some(name) = self.config.base.as_ref().filter(|name| !name.is_empty()) else {
            let problem = format!("the adapter names no base model: pass --model BASE --adapter {source}");
            return Err(Error::in_file(&self.files.config, problem));
        };

        let in_adapter_folder = self.files.folder.join(name);
        let is_relative_to_adapter = !Path::new(name).is_dir() && in_adapter_folder.is_dir();
        let location = if is_relative_to_adapter { in_adapter_folder.display().to_string() } else { name.clone() };

        let hub = HubOptions { revision: self.config.revision.clone(), ..hub.clone() };
        locate_supported_base(&location, &hub).map_err(|cause| Error::Base {
            adapter: source.to_owned(),
            base: name.clone(),
            cause: cause.into(),
        })
    }
}

/// Finds a base, and checks that its architecture is implemented.
fn locate_supported_base(location: &str, hub: &HubOptions) -> Result<Checkpoint> {
    let base = checkpoint::locate(location, hub).map_err(|error| first_obstacle(error, location, hub))?;
    Config::parse_for(Output::Features, &base.config, &read_to_string(&base.config)?)?;
    Ok(base)
}
