//! The fields of a config.json. Each one is taken once, so that the fields that are left over can be reported.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::blueprint::Multimodal;
use crate::error::{Error, Result};

/// Names of fields that do not affect the scores of any implemented architecture: training, generation, bookkeeping,
/// outputs, normalization of scores (OpenRLHF's mean and std) and token ids. `pad_token_id` and `reward_token_id` affect
/// the pooled position, which the crate `prompt` determines.
pub(super) const WITHOUT_EFFECT: &str = "
    _attn_implementation _attn_implementation_autoset _commit_hash _flash_attn_2_enabled _name_or_path
    attention_dropout attn_implementation bad_words_ids begin_suppress_tokens bos_token_id chunk_size_feed_forward
    classifier_dropout decoder_start_token_id diversity_penalty do_sample dtype early_stopping
    encoder_no_repeat_ngram_size eos_token_id exponential_decay_length_penalty finetuning_task forced_bos_token_id
    forced_eos_token_id gradient_checkpointing hidden_dropout initializer_range is_decoder label2id length_penalty
    max_length mean min_length no_repeat_ngram_size normalize_reward num_beam_groups num_beams num_return_sequences
    output_attentions output_hidden_states output_scores pad_token_id prefix problem_type remove_invalid_values
    repetition_penalty return_dict return_dict_in_generate reward_token_id sep_token_id std suppress_tokens task_specific_params
    temperature tf_legacy_loss tie_encoder_decoder tokenizer_class top_k top_p torch_dtype
    torchscript transformers_version typical_p unsloth_fixed unsloth_version use_bfloat16 use_cache
    vhead_layer_type vhead_num_layers vhead_num_neurons
";

/// Names of fields written by other programs that run or train models. transformers' classes ignore them, or use them
/// only for outputs other than scores.
pub(super) const FROM_OTHER_PROGRAMS: &str = "
    distributed_config is_llama_config neftune_noise_alpha sentence_transformers tie_last_hidden_states
    transformers.js_config
";

/// Names of fields that change a model of any architecture unless they are off, in transformers or in a library that
/// works with it: other weights, another config, quantization, sizes of single layers, adapters.
pub(super) const MUST_BE_OFF: &str = "
    adapter_config adapter_fusion_models adapters add_cross_attention compression_config configuration_files decoder
    fusion_config generator is_encoder_decoder lora_config peft_config per_layer_config pruned_heads quantization
    quantization_config sparsity_config text_config text_encoder transformers_weights
";

/// Names of fields that only describe the outputs of a head.
pub(super) const OUTPUT_FIELDS: &str = "
    gating_hidden_dim gating_n_hidden gating_temperature gating_tokens id2label num_labels num_objectives num_quantiles
    score_label value_head_dim
";

/// Names of fields that select the head and the code of a model.
const MODEL_FIELDS: &str = "auto_map reward_head value_head_prefix";

/// Names of the other fields that belong to one head.
const HEAD_FIELDS: &str = "
    label2id mean normalize_reward problem_type reward_head reward_token_id std value_head_prefix vhead_layer_type
    vhead_num_layers vhead_num_neurons
";

/// Upper bound of all sizes, beyond those of any language model. It keeps the number of parameters from overflowing.
pub(super) const MAX_SIZE: usize = 1 << 24;

/// Iterates over the names of all fields that select or describe a head. They do not hold for another head.
pub fn head_fields() -> impl Iterator<Item = &'static str> {
    [OUTPUT_FIELDS, HEAD_FIELDS].into_iter().flat_map(str::split_whitespace)
}

/// The remaining fields of a config.json, and the warnings about it.
pub(super) struct ConfigFields {
    file: PathBuf,
    remaining: Map<String, Value>,
    warnings: Vec<String>,
}

impl ConfigFields {
    pub(super) fn parse(file: &Path, text: &str) -> Result<Self> {
        let file = file.to_owned();
        match serde_json::from_str(text) {
            Ok(remaining) => Ok(Self { file, remaining, warnings: Vec::new() }),
            Err(error) => Err(Error::Config { file, problem: format!("not a JSON object: {error}") }),
        }
    }

    pub(super) fn error(&self, problem: impl Into<String>) -> Error {
        Error::Config { file: self.file.clone(), problem: problem.into() }
    }

    /// Returns the error for a field that is null where transformers needs a value.
    pub(super) fn null_error(&self, name: &str) -> Error {
        self.error(format!("{name} is null, which transformers does not support: remove the field or set a value"))
    }

    /// Adds a warning for the user who loads the model.
    pub(super) fn warn(&mut self, text: impl Display) {
        self.warnings.push(format!("{}: {text}", self.file.display()));
    }

    /// Returns true if a field is there and not off.
    pub(super) fn has(&self, name: &str) -> bool {
        self.remaining.get(name).is_some_and(is_set)
    }

    /// Iterates over the fields that have not been taken, except those that are off.
    pub(super) fn remaining(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.remaining.iter().filter(|(_, value)| is_set(value))
    }

    /// Returns a field without taking it.
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        self.remaining.get(name)
    }

    /// Sets a field.
    pub(super) fn insert(&mut self, name: &str, value: Value) {
        self.remaining.insert(name.to_owned(), value);
    }

    /// Takes a field without parsing it.
    pub(super) fn take(&mut self, name: &str) -> Option<Value> {
        self.remaining.shift_remove(name)
    }

    /// Takes a field. Absent and null are the same.
    pub(super) fn optional<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>> {
        self.nullable_or(name, None)
    }

    /// Takes a field that is `default` if absent. null is a distinct value and becomes None.
    pub(super) fn nullable_or<T: DeserializeOwned>(&mut self, name: &str, default: Option<T>) -> Result<Option<T>> {
        match self.take(name) {
            None => Ok(default),
            Some(value) => serde_json::from_value(value).map_err(|error| self.error(format!("{name}: {error}"))),
        }
    }

    /// Takes a field that is `default` if absent. null is an error.
    pub(super) fn non_null_or<T: DeserializeOwned>(&mut self, name: &str, default: T) -> Result<T> {
        self.nullable_or(name, Some(default))?.ok_or_else(|| self.null_error(name))
    }

    pub(super) fn required<T: DeserializeOwned>(&mut self, name: &str) -> Result<T> {
        self.optional(name)?.ok_or_else(|| self.error(format!("{name} is missing")))
    }

    /// Takes a field of which only the values `implemented` are supported. An absent field is always accepted.
    pub(super) fn must_be(&mut self, name: &str, implemented: &[Value]) -> Result<()> {
        match self.take(name) {
            Some(value) if !implemented.contains(&value) => {
                let values: Vec<_> = implemented.iter().map(Value::to_string).collect();
                Err(self.error(format!("{name} is {value}; implemented: {}", values.join(", "))))
            }
            _ => Ok(()),
        }
    }

    /// Replaces the fields by those of the text model in `text_config`. Fields that belong to the whole model stay: those
    /// of its head, and those that must be off.
    pub(super) fn enter_text_config(&mut self, model: Multimodal) -> Result<()> {
        let mut text_fields: Map<String, Value> = self.required("text_config")?;
        for (name, default) in model.text_defaults {
            text_fields.entry(*name).or_insert(Value::from(*default));
        }

        let mut outer = Self {
            file: self.file.clone(),
            remaining: std::mem::replace(&mut self.remaining, text_fields),
            warnings: Vec::new(),
        };
        for name in [OUTPUT_FIELDS, MODEL_FIELDS].into_iter().flat_map(str::split_whitespace) {
            self.take(name);
        }
        for name in [OUTPUT_FIELDS, MODEL_FIELDS, MUST_BE_OFF].into_iter().flat_map(str::split_whitespace) {
            if let Some(value) = outer.take(name).filter(|value| !value.is_null()) {
                self.remaining.insert(name.to_owned(), value);
            }
        }

        for names in [model.image_fields, "tie_word_embeddings", WITHOUT_EFFECT, FROM_OTHER_PROGRAMS] {
            outer.ignore(names);
        }
        self.warnings.extend(outer.into_warnings(model.model_type));
        Ok(())
    }

    /// Takes the fields `names`, separated by spaces, which `model` supports only where they are off.
    pub(super) fn must_be_off(&mut self, names: &str, model: &str) -> Result<()> {
        for name in names.split_whitespace() {
            if let Some(value) = self.take(name).filter(is_set) {
                let problem =
                    format!("{name} is {value}, which is not implemented for {model} and may change the scores");
                return Err(self.error(problem));
            }
        }
        Ok(())
    }

    /// Takes the fields `names`, separated by spaces, and ignores their values.
    pub(super) fn ignore(&mut self, names: &str) {
        names.split_whitespace().for_each(|name| drop(self.take(name)));
    }

    /// Returns the warnings, including one for the fields that are left over: transformers keeps them, but its class
    /// never reads them.
    pub(super) fn into_warnings(mut self, model: &str) -> Vec<String> {
        let remaining: Vec<_> = self.remaining().map(|(name, _)| name.as_str()).collect();
        if !remaining.is_empty() {
            let text = format!("ignored fields, which transformers' {model} does not read: {}", remaining.join(", "));
            self.warn(text);
        }
        self.warnings
    }
}

/// Returns false for a field that is off: null, false or empty.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::Bool(true) | Value::Number(_) => true,
        Value::String(text) => !text.is_empty(),
        Value::Array(values) => !values.is_empty(),
        Value::Object(values) => !values.is_empty(),
    }
}
