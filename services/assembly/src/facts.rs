//! Reads everything from which a variant is decided. Nothing is decided here, and `resolve` reads no file.

use std::path::{Path, PathBuf};

use architecture::{HeadClues, SCORE_WEIGHT};
use checkpoint::{Checkpoint, Digest};
use model::{AdapterMode, TensorShapes};
use prompt::{CrossEncoderSources, Sources};
use serde_json::{Map, Value};

use crate::cross_encoder::read_cross_encoder;
use crate::error::{Error, Result};
use crate::locate::{LocatedAdapter, LocatedBase};
use crate::spec::ModelSpec;
use crate::text::{read, read_to_string, template_files, text_files};

/// The contents of the files of a base, alone or with one adapter.
pub(crate) struct ModelFacts<'a> {
    /// The files. The adapter's tokenizer and the user's chat template have replaced those of the base.
    pub(crate) checkpoint: Checkpoint,
    pub(crate) base: FolderFacts,
    pub(crate) adapter: Option<AdapterFacts<'a>>,
    /// The tokenizer and the templates of `checkpoint`.
    pub(crate) text: Sources,
    pub(crate) cross_encoder: Option<CrossEncoderSources>,
    /// The chat template of the base, if the adapter is computed beside it.
    pub(crate) base_template: Option<String>,
    /// The digest of the template for tools, if it is a file of its own.
    pub(crate) tool_template: Option<Digest>,
    /// True if the folder has a report of `assay fit` or `assay train`.
    pub(crate) is_trained_by_assay: bool,
}

/// An adapter, and the contents of its folder.
pub(crate) struct AdapterFacts<'a> {
    pub(crate) located: &'a LocatedAdapter,
    /// Its tensors are those that replace tensors of the base.
    pub(crate) folder: FolderFacts,
}

/// The settings and the tensors in the folder of a base or of an adapter.
pub(crate) struct FolderFacts {
    /// The fields of config.json, and all other signs of the head.
    pub(crate) clues: HeadClues,
    /// None if the weights are not downloaded.
    pub(crate) tensors: Option<TensorShapes>,
}

const TRAINING_REPORTS: [&str; 2] = ["train.json", "fit.json"];

// === impl ModelFacts ===

impl<'a> ModelFacts<'a> {
    pub(crate) fn read(base: &LocatedBase, adapter: Option<&'a LocatedAdapter>, spec: &ModelSpec) -> Result<Self> {
        let files = match adapter {
            Some(adapter) => base.checkpoint.clone().with_adapter(adapter.files.clone()),
            None => base.checkpoint.clone(),
        };
        let checkpoint = Checkpoint { chat_template: spec.chat_template.clone().or(files.chat_template), ..files };

        let base_template = if adapter.is_some_and(|adapter| adapter.mode != AdapterMode::Merged) {
            prompt::chat_template(&template_files(&base.checkpoint)?).ok().flatten()
        } else {
            None
        };
        let own_config = adapter.map_or(&checkpoint.config, |adapter| &adapter.files.config);

        Ok(Self {
            adapter: adapter.map(AdapterFacts::read).transpose()?,
            base: FolderFacts::read_base(base)?,
            text: text_files(&checkpoint)?,
            cross_encoder: read_cross_encoder(&checkpoint, spec)?,
            base_template,
            tool_template: checkpoint.tool_template_digest()?,
            is_trained_by_assay: TRAINING_REPORTS.iter().any(|report| own_config.with_file_name(report).exists()),
            checkpoint,
        })
    }
}

// === impl AdapterFacts ===

impl<'a> AdapterFacts<'a> {
    fn read(located: &'a LocatedAdapter) -> Result<Self> {
        let files = &located.files;
        let tensors = located.replacement_tensors()?;
        let fields = match &files.model_config {
            Some(config) => read_fields(config)?,
            None => Map::new(),
        };
        Ok(Self {
            located,
            folder: FolderFacts::read(fields, &files.weights, files.training_args.as_deref(), tensors)?,
        })
    }

    /// Returns true if only the adapter's tokenizer knows the token that its trainer has padded with.
    pub(crate) fn pads_by_tokenizer(&self) -> bool {
        let config = Value::Object(self.folder.clues.config.clone());
        self.located.files.has_tokenizer()
            && config["pad_token_id"].is_null()
            && config["text_config"]["pad_token_id"].is_null()
    }
}

// === impl FolderFacts ===

impl FolderFacts {
    fn read_base(base: &LocatedBase) -> Result<Self> {
        let Checkpoint { config, weights, training_args, .. } = &base.checkpoint;
        Self::read(read_fields(config)?, weights, training_args.as_deref(), base.tensors.clone())
    }

    fn read(
        config: Map<String, Value>,
        weights: &[PathBuf],
        training_args: Option<&Path>,
        tensors: Option<TensorShapes>,
    ) -> Result<Self> {
        let mut files: Vec<_> = weights.iter().map(|file| (file_name(file), Vec::new())).collect();
        if let Some(file) = training_args {
            files.push((file_name(file), read(file)?));
        }

        let names = tensors.as_ref().map(|tensors| tensors.0.keys().cloned().collect());
        Ok(Self { clues: HeadClues { config, files: files.into_iter().collect(), tensors: names }, tensors })
    }

    /// Returns true if the weights are known to have this tensor.
    pub(crate) fn has_tensor(&self, name: &str) -> bool {
        self.tensors.as_ref().is_some_and(|tensors| tensors.0.contains_key(name))
    }

    /// Returns the number of rows of a tensor, if it is known.
    pub(crate) fn rows(&self, tensor: &str) -> Option<usize> {
        self.tensors.as_ref()?.rows(tensor)
    }

    /// Returns the number of labels of a linear head, if it is known.
    pub(crate) fn label_count(&self) -> Option<usize> {
        self.rows(SCORE_WEIGHT)
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Reads the fields of a config.json.
fn read_fields(file: &Path) -> Result<Map<String, Value>> {
    serde_json::from_str(&read_to_string(file)?)
        .map_err(|error| Error::in_file(file, format!("not a JSON object: {error}")))
}
