//! Reads the fields of tokenizer_config.json. Each field is used, checked, or listed as having no effect. All others
//! are reported in a warning, because they might change token ids. crates/model does the same for config.json.
//!
//! The lists follow `_from_pretrained` and `__init__` of transformers 5.27 in tokenization_utils_base.py and
//! tokenization_utils_tokenizers.py.

use serde_json::{Map, Value};

use super::{CONFIG, bad};
use crate::Error;
use crate::tokenizer::class::is_internlm2;

/// The fields without an effect on token ids: those for decoding, training, image processors and slow tokenizers, those
/// for padding and truncation (which do not follow the file), and bookkeeping. transformers also ignores
/// the vocabulary's files if there is a tokenizer.json, and `pretokenize_regex`, because Qwen's
/// classes have their own pattern.
pub(super) const WITHOUT_EFFECT: &[&str] = &[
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
#[derive(Default)]
pub(super) struct ConfigFields {
    left: Map<String, Value>,
}

impl ConfigFields {
    pub(super) fn new(left: Map<String, Value>) -> Self {
        Self { left }
    }

    /// Adds the fields of another file, which take precedence.
    pub(super) fn extend(&mut self, fields: Map<String, Value>) {
        self.left.extend(fields);
    }

    /// Takes a field; `None` if it is absent or null.
    pub(super) fn take(&mut self, name: &str) -> Option<Value> {
        self.left.shift_remove(name).filter(|value| !value.is_null())
    }

    /// True if the field is present, including null.
    pub(super) fn has(&self, name: &str) -> bool {
        self.left.contains_key(name)
    }

    pub(super) fn flag(&mut self, name: &str) -> Result<Option<bool>, Error> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::Bool(flag)) => Ok(Some(flag)),
            Some(_) => Err(bad(CONFIG, format!("{name} is neither true nor false"))),
        }
    }

    pub(super) fn text(&mut self, name: &str) -> Result<Option<String>, Error> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(bad(CONFIG, format!("{name} is not a string"))),
        }
    }

    /// Returns the names of the fields that end with `end`, in the order of the file.
    pub(super) fn ending(&self, end: &str) -> Vec<String> {
        self.left.keys().filter(|name| name.ends_with(end)).cloned().collect()
    }

    /// Refuses settings that would change token ids and are not supported.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        let files = self.take("fast_tokenizer_files");
        if files
            .is_some_and(|files| files.as_array().is_none_or(|files| files.iter().any(|file| file != "tokenizer.json")))
        {
            let message =
                "fast_tokenizer_files names files for other versions, which are not read: keep only tokenizer.json";
            return Err(bad(CONFIG, message.to_owned()));
        }
        if self.take("init_inputs").is_some_and(|inputs| inputs.as_array().is_none_or(|list| !list.is_empty())) {
            return Err(bad(
                CONFIG,
                "init_inputs passes arguments to a tokenizer class, which is not supported".to_owned(),
            ));
        }
        if self.flag("fix_mistral_regex")? == Some(true) {
            let message = "fix_mistral_regex replaces the pattern of tokenizer.json, which is not supported: load and \
                save the tokenizer with transformers, and remove the field";
            return Err(bad(CONFIG, message.to_owned()));
        }
        if self.take("auto_map").is_some_and(|map| names_unknown_code(&map)) {
            let message = "auto_map names a tokenizer with custom code, which is not run: if tokenizer.json alone \
                gives the same ids, remove the field";
            return Err(bad(CONFIG, message.to_owned()));
        }
        Ok(())
    }

    /// Returns a warning for each field that was not taken.
    pub(super) fn warnings(&self) -> Vec<String> {
        let unknown = |(name, value): &(&String, &Value)| !WITHOUT_EFFECT.contains(&name.as_str()) && !value.is_null();
        let unknown = self.left.iter().filter(unknown);
        unknown.map(|(name, _)| format!("{CONFIG}: unknown field {name} is ignored")).collect()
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
