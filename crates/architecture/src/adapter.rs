//! Reads the adapter_config.json of a LoRA adapter, as PEFT saves it.
//!
//! Every field is used, checked, or known to have no effect. PEFT adds variants of LoRA as new fields, so a field that
//! is not known here is refused unless it is off.
//!
//! Sources: PEFT 0.22, tuners/lora (`LoraConfig`, `update_layer`) and utils/other.py (`get_pattern_key`).

use std::path::Path;

use regex::Regex;
use serde_json::{Map, Value, json};

use crate::error::Result;
use crate::fields::ConfigFields;

/// The settings of an adapter that its tensors do not show.
#[derive(Debug, Clone)]
pub struct AdapterConfig {
    /// The base that the trainer was given: a path, or `owner/name` on the hub.
    pub base: Option<String>,
    /// The revision of the base on the hub.
    pub revision: Option<String>,
    /// True if the adapter was trained with a reward head of its own, which its weights must then have.
    pub declares_head: bool,
    /// The modules that were trained.
    pub targets: AdapterTargets,
    alpha: f64,
    /// Alpha of the modules whose names match a pattern. The first match counts.
    alpha_patterns: Vec<(Regex, f64)>,
    is_rank_stabilized: bool,
}

/// The fields that select the modules with LoRA matrices. A value of an unknown form requires none.
#[derive(Debug, Clone)]
pub struct AdapterTargets {
    /// `target_modules`: a list of names, `all-linear` or a pattern.
    modules: Value,
    /// `layers_to_transform`: a number or a list.
    layers: Value,
    has_exclusions: bool,
}

/// Fields that do not change a score: those of training and bookkeeping, and those that select the ranks, which the
/// tensors show. The last ones are written by older versions of PEFT, by ms-swift and by Unsloth.
pub const ADAPTER_FIELDS_WITHOUT_EFFECT: &str = "
    astra_config auto_mapping corda_config ensure_weight_tying eva_config fan_in_fan_out inference_mode
    layers_pattern loftq_config lora_dropout lora_ga_config megatron_config megatron_core
    peft_version qalora_group_size r rank_pattern runtime_config velora_config
    merge_weights lora_dtype lorap_emb_lr lorap_lr_ratio unsloth_fixed
";

/// Values of `init_lora_weights` that leave the base as it is, besides true and false.
const PLAIN_INITIALIZATIONS: [&str; 5] = ["gaussian", "eva", "orthogonal", "mica", "nora"];
/// Modules in `modules_to_save` that are a reward head.
const HEAD_MODULES: [&str; 3] = ["score", "v_head", "value_head"];
const DEFAULT_ALPHA: f64 = 8.0;
/// Advice for an adapter that cannot be used. Without the pad token, the merged model may be read at another position.
pub const MERGE_ADVICE: &str = "merge the adapter into its base with PEFT's merge_and_unload(), set config.pad_token_id \
    as in training, and serve the result";

// === impl AdapterConfig ===

impl AdapterConfig {
    /// Parses the text of an adapter_config.json. Errors name `file`.
    ///
    /// # Errors
    /// [`Error::Config`](crate::Error::Config) naming the field that is malformed or not implemented.
    pub fn parse(file: &Path, text: &str) -> Result<Self> {
        let mut fields = ConfigFields::parse(file, text)?;
        check_kind(&mut fields)?;
        check_initialization(&mut fields)?;

        let config = Self {
            base: fields.optional("base_model_name_or_path")?,
            revision: fields.optional("revision")?,
            declares_head: read_declares_head(&mut fields)?,
            targets: AdapterTargets::read(&mut fields),
            alpha: fields.non_null_or("lora_alpha", DEFAULT_ALPHA)?,
            alpha_patterns: read_alpha_patterns(&mut fields)?,
            is_rank_stabilized: fields.optional("use_rslora")?.unwrap_or(false),
        };

        fields.ignore(ADAPTER_FIELDS_WITHOUT_EFFECT);
        match fields.remaining().next() {
            Some((name, value)) => {
                Err(fields.error(format!("{name} is {value}, which is not implemented: {MERGE_ADVICE}")))
            }
            None => Ok(config),
        }
    }

    /// Returns the scale of a module's update: alpha / rank, or alpha / sqrt(rank) for rank-stabilized LoRA.
    pub fn scale(&self, module: &str, rank: usize) -> f64 {
        let pattern = self.alpha_patterns.iter().find(|(pattern, _)| pattern.is_match(module));
        let alpha = pattern.map_or(self.alpha, |(_, alpha)| *alpha);
        if self.is_rank_stabilized { alpha / (rank as f64).sqrt() } else { alpha / rank as f64 }
    }
}

// === impl AdapterTargets ===

impl AdapterTargets {
    fn read(fields: &mut ConfigFields) -> Self {
        Self {
            modules: fields.take("target_modules").unwrap_or_default(),
            layers: fields.take("layers_to_transform").unwrap_or_default(),
            has_exclusions: fields.take("exclude_modules").is_some_and(|excluded| !is_empty(&excluded)),
        }
    }

    /// Returns true if some module must have matrices. PEFT refuses targets that match no module.
    pub fn requires_any(&self) -> bool {
        !is_empty(&self.modules)
    }

    /// Returns true if this module of a layer, such as `model.layers.0.mlp.up_proj`, must have matrices. A pattern or an
    /// exclusion leaves a doubt, because it applies to the names in the trainer's own wrapper of the model.
    pub fn requires(&self, layer: usize, module: &str) -> bool {
        let is_named = |name: &str| module == name || module.ends_with(&format!(".{name}"));
        let is_target = match &self.modules {
            Value::Array(names) => names.iter().filter_map(Value::as_str).any(is_named),
            other => other == "all-linear",
        };
        let is_in_layers = match &self.layers {
            Value::Array(layers) => layers.is_empty() || layers.contains(&json!(layer)),
            other => other.is_null() || *other == layer,
        };
        is_target && is_in_layers && !self.has_exclusions
    }
}

fn is_empty(value: &Value) -> bool {
    value.is_null() || value.as_array().is_some_and(Vec::is_empty)
}

/// Refuses adapters that are not LoRA, or that have trained biases.
fn check_kind(fields: &mut ConfigFields) -> Result<()> {
    let kind: String = fields.optional("peft_type")?.unwrap_or_default();
    if kind != "LORA" {
        return Err(fields.error(format!("peft_type is {kind:?}, expected \"LORA\": {MERGE_ADVICE}")));
    }

    match fields.optional::<String>("bias")?.filter(|bias| bias != "none") {
        Some(bias) => Err(fields.error(format!("bias is {bias:?}; implemented: \"none\"; {MERGE_ADVICE}"))),
        None => Ok(()),
    }
}

/// Refuses initializations such as PiSSA, for which PEFT changes the matrices of the base whenever it loads the adapter.
fn check_initialization(fields: &mut ConfigFields) -> Result<()> {
    let is_plain = |name: &str| PLAIN_INITIALIZATIONS.iter().any(|plain| name.eq_ignore_ascii_case(plain));
    match fields.take("init_lora_weights") {
        None | Some(Value::Null | Value::Bool(_)) => Ok(()),
        Some(Value::String(name)) if is_plain(&name) => Ok(()),
        Some(other) => Err(fields.error(format!(
            "init_lora_weights is {other}, which changes the matrices of the base and is not implemented: {MERGE_ADVICE}"
        ))),
    }
}

fn read_declares_head(fields: &mut ConfigFields) -> Result<bool> {
    let task: Option<String> = fields.optional("task_type")?;
    if let Some(task @ ("TOKEN_CLS" | "QUESTION_ANS")) = task.as_deref() {
        return Err(
            fields.error(format!("task_type is {}, whose head scores tokens and not conversations", json!(task)))
        );
    }

    let saved: Vec<String> = fields.optional("modules_to_save")?.unwrap_or_default();
    Ok(task.as_deref() == Some("SEQ_CLS") || saved.iter().any(|module| HEAD_MODULES.contains(&module.as_str())))
}

/// Takes the patterns in the order of the file. A pattern matches a module's whole name, or its end after a dot.
fn read_alpha_patterns(fields: &mut ConfigFields) -> Result<Vec<(Regex, f64)>> {
    let stored: Map<String, Value> = fields.optional("alpha_pattern")?.unwrap_or_default();

    let mut patterns = Vec::new();
    for (text, alpha) in stored {
        let Some(alpha) = alpha.as_f64() else {
            return Err(fields.error(format!("alpha_pattern: {text:?} is {alpha}, expected a number")));
        };
        let pattern = Regex::new(&format!(r"^(?:.*\.)?(?:{text})$"))
            .map_err(|problem| fields.error(format!("alpha_pattern: {problem}")))?;
        patterns.push((pattern, alpha));
    }
    Ok(patterns)
}

#[cfg(test)]
mod tests;
