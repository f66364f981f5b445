//! Reads the fields of tokenizer_config.json. Each field is used, checked, or listed as having no effect. All others
//! are reported in a warning, because they might change token ids. crates/architecture does the same for config.json.
//!
//! The lists follow `_from_pretrained` and `__init__` of transformers 5.27 in tokenization_utils_base.py and
//! tokenization_utils_tokenizers.py.

use serde_json::{Map, Value};

use super::class::{PairSettings, is_internlm2};
use super::{TOKENIZER_CONFIG_FILE, invalid_config};
use crate::Error;

/// The fields without an effect on token ids:
/// - those for decoding, training, image processors, slow tokenizers and bookkeeping
/// - those for padding and truncation, which do not follow the file
/// - the vocabulary's files, which transformers ignores if there is a tokenizer.json
/// - `pretokenize_regex`, because Qwen's classes have their own pattern
pub(super) const FIELDS_WITHOUT_EFFECT: &[&str] = &[
    "_commit_hash",
    "backend",
    "clean_up_tokenization_spaces",
    "clean_up_tokenization_spaces_for_bpe_even_though_it_will_corrupt_output",
    "decode_with_prefix_space",
    "device_map",
    "do_lower_case",
    "errors",
    "files_loaded",
    "from_slow",
    "is_local",
    "keep_accents",
    "local_files_only",
    "max_len",
    "max_length",
    "merges_file",
    "model_input_names",
    "model_max_length",
    "name_or_path",
    "pad_to_multiple_of",
    "pad_token_type_id",
    "padding",
    "padding_side",
    "pretokenize_regex",
    "processor_class",
    "remove_space",
    "response_schema",
    "response_template",
    "return_token_type_ids",
    "sp_model_kwargs",
    "spaces_between_special_tokens",
    "special_tokens_map_file",
    "stride",
    "tokenizer_file",
    "tokenizer_version",
    "truncation",
    "truncation_side",
    "truncation_strategy",
    "trust_remote_code",
    "use_default_system_prompt",
    "use_fast",
    "verbose",
    "vocab_file",
    "vocab_size",
];

/// The fields that have not been taken yet.
pub(super) struct ConfigFields {
    remaining: Map<String, Value>,
}

// === impl ConfigFields ===

impl ConfigFields {
    pub(super) fn new(fields: Map<String, Value>) -> Self {
        Self { remaining: fields }
    }

    /// Adds the fields of another file, which take precedence.
    pub(super) fn extend(&mut self, fields: Map<String, Value>) {
        self.remaining.extend(fields);
    }

    /// Takes a field; `None` if it is absent or null.
    pub(super) fn take(&mut self, name: &str) -> Option<Value> {
        self.remaining.shift_remove(name).filter(|value| !value.is_null())
    }

    /// True if the field is present, including null.
    pub(super) fn has(&self, name: &str) -> bool {
        self.remaining.contains_key(name)
    }

    pub(super) fn take_bool(&mut self, name: &str) -> Result<Option<bool>, Error> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::Bool(flag)) => Ok(Some(flag)),
            Some(_) => Err(invalid_config(format!("{name} is neither true nor false"))),
        }
    }

    pub(super) fn take_string(&mut self, name: &str) -> Result<Option<String>, Error> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(invalid_config(format!("{name} is not a string"))),
        }
    }

    pub(super) fn take_strings(&mut self, name: &str) -> Result<Option<Vec<String>>, Error> {
        let strings = self.take(name).map(serde_json::from_value).transpose();
        strings.map_err(|_| invalid_config(format!("{name} is not a list of strings")))
    }

    /// Takes the settings of the classes of encoder models.
    pub(super) fn take_pair_settings(&mut self) -> Result<PairSettings, Error> {
        // settings of slow tokenizers, of offsets, and of what tokenizer.json states too
        for name in ["do_basic_tokenize", "never_split", "trim_offsets", "unk_id", "vocab_type"] {
            self.take(name);
        }

        let inputs = self.take_strings("model_input_names")?;
        Ok(PairSettings {
            lowercases: self.take_bool("do_lower_case")?,
            strips_accents: self.take_bool("strip_accents")?,
            splits_chinese: self.take_bool("tokenize_chinese_chars")?,
            splits_punctuation: self.take_bool("split_by_punct")?,
            passes_types: inputs.map(|names| names.iter().any(|name| name == "token_type_ids")),
        })
    }

    /// Returns the names of the fields with this suffix, in the order of the file.
    pub(super) fn names_with_suffix(&self, suffix: &str) -> Vec<String> {
        self.remaining.keys().filter(|name| name.ends_with(suffix)).cloned().collect()
    }

    /// Refuses settings that would change token ids and are not supported.
    pub(super) fn refuse_unsupported(&mut self) -> Result<(), Error> {
        if let Some(files) = self.take("fast_tokenizer_files")
            && !files.as_array().is_some_and(|files| files.iter().all(|file| file == "tokenizer.json"))
        {
            return Err(invalid_config(
                "fast_tokenizer_files names files for other versions, which are not read: keep only tokenizer.json",
            ));
        }
        if let Some(inputs) = self.take("init_inputs")
            && !inputs.as_array().is_some_and(Vec::is_empty)
        {
            return Err(invalid_config("init_inputs passes arguments to a tokenizer class, which is not supported"));
        }
        if self.take_bool("fix_mistral_regex")? == Some(true) {
            return Err(invalid_config(
                "fix_mistral_regex replaces the pattern of tokenizer.json, which is not supported: load and save the \
                 tokenizer with transformers, and remove the field",
            ));
        }
        if self.take("auto_map").is_some_and(|auto_map| names_unknown_code(&auto_map)) {
            return Err(invalid_config(
                "auto_map names a tokenizer with custom code, which is not run: if tokenizer.json alone gives the same \
                 ids, remove the field",
            ));
        }
        Ok(())
    }

    /// Returns a warning for each field that was not taken.
    pub(super) fn into_warnings(self) -> Vec<String> {
        self.remaining
            .into_iter()
            .filter(|(name, value)| !FIELDS_WITHOUT_EFFECT.contains(&name.as_str()) && !value.is_null())
            .map(|(name, _)| format!("{TOKENIZER_CONFIG_FILE}: unknown field {name} is ignored"))
            .collect()
    }
}

/// True if an `auto_map` names a tokenizer class that is not implemented. Older files have the list of classes alone.
fn names_unknown_code(auto_map: &Value) -> bool {
    let classes = if auto_map.is_object() { &auto_map["AutoTokenizer"] } else { auto_map };
    let is_known = |class: &Value| class.is_null() || class.as_str().is_some_and(is_internlm2);

    match classes {
        Value::Array(classes) => !classes.iter().all(is_known),
        class => !is_known(class),
    }
}
