//! Recognizes a folder that sentence-transformers has saved from a `CrossEncoder`.
//!
//! No digest covers these files, because most of them change no score. A fingerprint names the settings that do.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::file_names::{CONFIG, SENTENCE_MODEL_CONFIG, SENTENCE_MODULES, SENTENCE_TRANSFORMER_CONFIG};
use crate::{Checkpoint, Error};

/// The fields of config.json that mark a cross-encoder of a version that saves no files of its own.
pub(crate) const CROSS_ENCODER_FIELDS: [&str; 2] = ["sentence_transformers", "sbert_ce_default_activation_function"];

/// The files that sentence-transformers has saved beside those of transformers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CrossEncoderFiles {
    /// `config_sentence_transformers.json`, if there is one.
    pub model_settings: Option<PathBuf>,
    /// `sentence_bert_config.json`, if there is one.
    pub transformer_settings: Option<PathBuf>,
    /// The classes in `modules.json` besides the library's `Transformer`, such as `Pooling` and `Dense`.
    pub other_modules: Vec<String>,
}

/// An entry of modules.json.
#[derive(Deserialize)]
struct Module {
    #[serde(rename = "type")]
    class: String,
}

// === impl Checkpoint ===

impl Checkpoint {
    /// True for a sequence classifier. Only the files beside it tell if it is a cross-encoder.
    pub(crate) fn may_be_cross_encoder(&self) -> bool {
        let fields: Value = read_json(Some(&self.config)).unwrap_or_default();
        fields["architectures"][0].as_str().is_some_and(|class| class.ends_with("ForSequenceClassification"))
    }

    /// Returns the files of sentence-transformers, if it has saved the model as a cross-encoder. With an adapter, only
    /// the adapter's folder counts, because its trainer has decided the input.
    ///
    /// # Errors
    /// If one of the files cannot be read.
    pub fn cross_encoder(&self) -> Result<Option<CrossEncoderFiles>, Error> {
        let config = self.adapter.as_ref().map_or(&self.config, |adapter| &adapter.config);
        let optional = |name| Some(config.with_file_name(name)).filter(|file| file.is_file());

        let model_settings = optional(SENTENCE_MODEL_CONFIG);
        if read_json::<Value>(model_settings.as_deref())?["model_type"] != "CrossEncoder" {
            // The reader of config.json reports its errors.
            let fields: Value = read_json(optional(CONFIG).as_deref()).unwrap_or_default();
            let is_marked = CROSS_ENCODER_FIELDS.iter().any(|name| !fields[name].is_null());
            return Ok(is_marked.then(CrossEncoderFiles::default));
        }

        let mut other_modules = Vec::new();
        for Module { class } in read_json::<Vec<Module>>(optional(SENTENCE_MODULES).as_deref())? {
            match class.strip_prefix("sentence_transformers.").and_then(|path| path.rsplit('.').next()) {
                Some("Transformer") => {}
                Some(name) => other_modules.push(name.to_owned()),
                None => other_modules.push(class),
            }
        }
        let transformer_settings = optional(SENTENCE_TRANSFORMER_CONFIG);
        Ok(Some(CrossEncoderFiles { model_settings, transformer_settings, other_modules }))
    }
}

fn read_json<T: DeserializeOwned + Default>(file: Option<&Path>) -> Result<T, Error> {
    let Some(file) = file else { return Ok(T::default()) };
    serde_json::from_slice(&std::fs::read(file).map_err(Error::io(file))?)
        .map_err(|error| Error::Malformed { file: file.to_owned(), reason: error.to_string() })
}
