//! The small files of a model that an engine computes. Few fields of config.json are read, so that the model may have
//! any architecture.

use std::path::{Path, PathBuf};

use architecture::ReadRule;
use checkpoint::HubOptions;
use checkpoint::file_names::{CONFIG, SENTENCEPIECE};
use prompt::Sources;
use serde_json::Value;

use crate::error::{Error, Result};
use crate::spec::ModelSpec;
use crate::text::{TOKENIZER_FILES, read, tokenizer_files_in};

/// The folder of a model, without its weights.
pub(super) struct ModelFiles {
    pub(super) folder: PathBuf,
    /// The fields of config.json.
    pub(super) config: Value,
    pub(super) vocab: u32,
    pub(super) max_positions: usize,
}

impl ModelFiles {
    /// Finds the tokenizer and config.json, and those of `other_files` that the model has.
    pub(super) fn locate(source: &str, other_files: &[&str], hub: &HubOptions) -> Result<Self> {
        let wanted = [&TOKENIZER_FILES[..], &[CONFIG, SENTENCEPIECE], other_files].concat();
        let folder = checkpoint::locate_some_files(source, &wanted, hub)?;

        let path = folder.join(CONFIG);
        let config: Value = serde_json::from_slice(&read(&path)?).map_err(|error| Error::in_file(&path, error))?;
        let vocab = required_number(&config, "vocab_size", &path)?;
        let has_gpt2_name = config["max_position_embeddings"].is_null() && config["n_positions"].is_u64();
        let length_field = if has_gpt2_name { "n_positions" } else { "max_position_embeddings" };
        let max_positions = required_number(&config, length_field, &path)? as usize;
        Ok(Self { folder, config, vocab, max_positions })
    }

    pub(super) fn config_path(&self) -> PathBuf {
        self.folder.join(CONFIG)
    }

    /// Returns the class that has saved the model; empty if config.json names none.
    pub(super) fn class(&self) -> &str {
        self.config["architectures"][0].as_str().unwrap_or_default()
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        number(&self.config, name)
    }

    /// Reads everything from which an encoder with this rule is made.
    pub(super) fn sources(&self, spec: &ModelSpec, rule: ReadRule) -> Result<Sources> {
        let folder = &self.folder;
        let mut files = Sources { model_config: Some(read(&self.config_path())?), ..tokenizer_files_in(folder)? };
        if files.tokenizer.is_empty() {
            files.tokenizer =
                read(&folder.join(SENTENCEPIECE)).map_err(|_| Error::in_file(folder, "it has no tokenizer.json"))?;
            files = prompt::convert_sentencepiece(files).map_err(|error| Error::in_file(folder, error))?;
        }

        Ok(Sources {
            chat_template: spec.chat_template.as_deref().map(read).transpose()?.or(files.chat_template),
            rule: ReadRule { start: spec.readout.bos.unwrap_or(rule.start), ..rule },
            vocab_size: Some(self.vocab),
            max_positions: self.max_positions,
            ..files
        })
    }
}

/// Returns a number of the text model. A model that also reads images has those in a table of their own.
fn number(config: &Value, name: &str) -> Option<u64> {
    config["text_config"][name].as_u64().or(config[name].as_u64())
}

fn required_number(config: &Value, name: &str, path: &Path) -> Result<u32> {
    let value = number(config, name).and_then(|value| u32::try_from(value).ok());
    value.ok_or_else(|| Error::in_file(path, format!("{name} is missing")))
}
