//! Reads the settings of the forward pass from a config.json in the layout of transformers 4 or 5.
//!
//! The [`Blueprint`] of the architecture defines the accepted fields. A field that transformers or another library
//! reads is either used, or checked against the implemented values, or listed as without effect ([`fields`]). Any other
//! field cannot change Hugging Face's score. It causes a warning, unless it is null, false or empty.

use std::path::Path;

use serde_json::{Value, json};

use crate::blueprint::{AttentionScale, Blueprint, DeltaRuleSizes, SoftCap};
use crate::class;
use crate::error::{Error, Result};
use crate::fields::{self, ConfigFields, LARGEST_SIZE};
use crate::head::{Gate, Head, HeadFormula};
use crate::heads;
use crate::layers::{Layer, layers};
use crate::output::Output;
use crate::rope::{self, Rope, ropes};
use crate::selection::HeadClues;

/// The settings of a model's forward pass. Sizes are those of the whole model, not of a rank.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Architecture of the model.
    pub blueprint: &'static Blueprint,
    /// Output of the model: score or features.
    pub output: Output,
    /// Width of the residual stream.
    pub hidden: usize,
    /// Width of the MLP.
    pub intermediate: usize,
    /// Number of query heads.
    pub heads: usize,
    /// Number of key and value heads.
    pub kv_heads: usize,
    /// Width of a head.
    pub head_dim: usize,
    /// Number of token ids.
    pub vocab: usize,
    /// Maximum number of tokens of a conversation.
    pub max_positions: usize,
    /// Epsilon of the norms, added to the mean square.
    pub norm_eps: f32,
    /// Rotary embeddings. Each layer uses one of them.
    pub ropes: Vec<Rope>,
    /// Scale of the query-key products.
    pub attention_scale: f64,
    /// Soft cap of the attention scores: cap x tanh(score / cap).
    pub soft_cap: Option<f64>,
    /// Settings of each layer.
    pub layers: Vec<Layer>,
    /// Sizes of the gated delta rule, if the architecture has one.
    pub delta_rule: Option<DeltaRuleSizes>,
    /// True if the embedding and the language-model head share a matrix, which may be stored under either name.
    pub tied: bool,
    /// Reward head that config.json selects. None: the tensors of the checkpoint decide.
    pub head: Option<&'static Head>,
    /// Gate of the head, if it has one.
    pub gate: Option<Gate>,
    /// Names of the outputs of a head with several, in the order of its formula; empty for a head with one output.
    pub labels: Vec<String>,
    /// Index of the score among these.
    pub score: usize,
    /// Name of the head's tensor, if config.json defines another name than transformers.
    pub other_head: Option<String>,
    warnings: Vec<String>,
}

/// Names of the fields for the sizes of a gated delta rule, in the order of [`DeltaRuleSizes`].
const DELTA_RULE_FIELDS: [&str; 5] = [
    "linear_num_key_heads", "linear_num_value_heads", "linear_key_head_dim", "linear_value_head_dim",
    "linear_conv_kernel_dim",
];
/// Upper bound of the number of tokens that a convolution reads.
const LONGEST_KERNEL: usize = 64;
/// Upper bound of the number of layers.
const MOST_LAYERS: usize = 1_000;

impl Config {
    /// Returns the number of values per conversation.
    pub fn outputs(&self) -> usize {
        match self.output {
            Output::Score => self.labels.len().max(1),
            Output::Features => self.hidden,
        }
    }

    /// Returns the names of the outputs of a head with several, the score first; none for a head with one output.
    pub fn output_names(&self) -> Vec<String> {
        let mut names = self.labels.clone();
        names.get_mut(..=self.score).into_iter().for_each(|names| names.rotate_right(1));
        names
    }

    /// Parses the text of a reward model's config.json. Errors name `file`.
    ///
    /// # Errors
    /// [`Error::Config`] naming the field that is missing, malformed, not implemented or not known.
    pub fn parse(file: &Path, text: &str) -> Result<Self> {
        Self::parse_for(Output::Score, file, text)
    }

    /// Parses config.json for the given output. For features, the head's settings are ignored.
    ///
    /// # Errors
    /// Those of [`parse`](Self::parse).
    pub fn parse_for(output: Output, file: &Path, text: &str) -> Result<Self> {
        let mut fields = ConfigFields::parse(file, text)?;
        let (blueprint, class) = class::architecture(&mut fields)?;
        class::check_class(output, blueprint, class.as_deref(), &mut fields)?;
        let head = named_head(class.as_deref(), &mut fields)?;
        let mut config = Self { output, head, ..Self::read(blueprint, &mut fields)? };
        check_not_quantized(&mut fields)?;
        match (output, config.head.map(|head| head.formula)) {
            (Output::Features, _) => fields.without_effect(fields::OF_OUTPUTS),
            (Output::Score, Some(HeadFormula::Gated(_))) => {
                let (gate, labels) = heads::gate(&mut fields)?;
                (config.gate, config.labels) = (Some(gate), labels);
                fields.without_effect(fields::OF_OUTPUTS);
            }
            (Output::Score, _) => {
                (config.labels, config.score) = class::labels(blueprint, class.as_deref(), &mut fields)?;
            }
        }
        // false: queries attend to later keys too. Only transformers' code for masks reads it, default true
        fields.must_be("is_causal", &[json!(true), Value::Null])?;
        fields.must_be_off(fields::MUST_BE_OFF, blueprint.name)?;
        fields.must_be_off(blueprint.must_be_off, blueprint.name)?;
        fields.without_effect(fields::WITHOUT_EFFECT);
        fields.without_effect(fields::FROM_OTHER_PROGRAMS);
        fields.without_effect(blueprint.without_effect);
        config.check(&fields)?;
        config.warnings = fields.into_warnings(blueprint.name);
        Ok(config)
    }

    /// Returns true if both models compute the same hidden states from the same weights. Their heads may differ.
    pub fn has_same_backbone(&self, other: &Self) -> bool {
        let without_head = |config: &Self| Self {
            output: Output::Features,
            head: None,
            gate: None,
            labels: Vec::new(),
            score: 0,
            other_head: None,
            vocab: 0,
            warnings: Vec::new(),
            ..config.clone()
        };
        without_head(self) == without_head(other)
    }

    /// Returns the warnings for the user who loads the model: fields without effect, and a class that is read as
    /// another one.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn read(blueprint: &'static Blueprint, fields: &mut ConfigFields) -> Result<Self> {
        let activations = blueprint.activation.names().iter().map(|name| json!(name));
        fields.must_be(blueprint.activation_field, &activations.collect::<Vec<_>>())?;
        let count: usize = fields.required("num_hidden_layers")?;
        if count > MOST_LAYERS {
            return Err(fields.error(format!("num_hidden_layers is {count}, expected 1 to {MOST_LAYERS}")));
        }
        let (hidden, heads): (usize, usize) =
            (fields.required("hidden_size")?, fields.required("num_attention_heads")?);
        let default_head_dim = blueprint.default_head_dim.unwrap_or(hidden / heads.max(1));
        let head_dim = fields.optional("head_dim")?.unwrap_or(default_head_dim);
        let divisor = match blueprint.attention_scale {
            AttentionScale::HeadDim => head_dim as f64,
            AttentionScale::Field { name, usual } => fields.or_usual(name, usual)?,
        };
        let positions = fields.required("max_position_embeddings")?;
        let ropes = ropes(blueprint, fields, positions)?;
        let prefix: Option<String> = fields.optional("value_head_prefix")?; // written by OpenRLHF
        Ok(Self {
            blueprint,
            output: Output::default(),
            hidden,
            intermediate: fields.required("intermediate_size")?,
            heads,
            // null: as many as query heads
            kv_heads: fields.or_default("num_key_value_heads", blueprint.default_kv_heads)?.unwrap_or(heads),
            head_dim,
            vocab: fields.required("vocab_size")?,
            max_positions: rope::context_length(&ropes, positions),
            norm_eps: fields.or_usual("rms_norm_eps", 1e-6)?,
            ropes,
            attention_scale: divisor.powf(-0.5),
            soft_cap: match blueprint.soft_cap {
                SoftCap::None => None,
                SoftCap::Field { name, usual } => fields.or_default(name, Some(usual))?,
            },
            layers: layers(blueprint, fields, count)?,
            delta_rule: blueprint.delta_rule.map(|rule| delta_rule_sizes(rule.usual, fields)).transpose()?,
            tied: fields.or_default("tie_word_embeddings", Some(blueprint.tied_by_default))?.unwrap_or(false),
            head: None,
            gate: None,
            labels: Vec::new(),
            score: 0,
            other_head: prefix.map(|prefix| prefix + ".weight"),
            warnings: Vec::new(),
        })
    }

    /// Checks that `world_size` divides the numbers of heads and the width of the MLP.
    ///
    /// # Errors
    /// [`Error::WorldSize`], which lists the numbers that fit.
    pub fn check_world_size(&self, world_size: usize) -> Result<()> {
        // the number of value heads is a multiple of that of key heads
        let delta_heads = self.delta_rule.map_or(0, |rule| rule.key_heads);
        let sizes = [
            ("heads", self.heads),
            ("kv_heads", self.kv_heads),
            ("intermediate", self.intermediate),
            ("linear_num_key_heads", delta_heads),
        ];
        let fits = |world: usize| sizes.iter().all(|(_, size)| size % world == 0);
        if world_size > 0 && fits(world_size) {
            return Ok(());
        }
        let (what, size) =
            sizes.into_iter().find(|(_, size)| world_size == 0 || size % world_size != 0).unwrap_or(sizes[0]);
        let fitting: Vec<_> = (1..=self.kv_heads).filter(|&world| fits(world)).map(|world| world.to_string()).collect();
        Err(Error::WorldSize { what, size, world_size, fitting: fitting.join(", ") })
    }

    fn check(&self, fields: &ConfigFields) -> Result<()> {
        let mut sizes = vec![
            ("hidden_size", self.hidden),
            ("intermediate_size", self.intermediate),
            ("num_attention_heads", self.heads),
            ("num_key_value_heads", self.kv_heads),
            ("head_dim", self.head_dim),
            ("vocab_size", self.vocab),
            ("max_position_embeddings", self.max_positions),
            ("num_hidden_layers", self.layers.len()),
        ];
        if let Some(DeltaRuleSizes { key_heads, value_heads, key_dim, value_dim, kernel }) = self.delta_rule {
            sizes.extend(DELTA_RULE_FIELDS.into_iter().zip([key_heads, value_heads, key_dim, value_dim, kernel]));
        }
        for (name, size) in sizes {
            if size == 0 || size > LARGEST_SIZE {
                return Err(fields.error(format!("{name} is {size}, expected 1 to {LARGEST_SIZE}")));
            }
        }
        if !self.heads.is_multiple_of(self.kv_heads) {
            let (heads, kv_heads) = (self.heads, self.kv_heads);
            return Err(fields
                .error(format!("num_attention_heads {heads} is not a multiple of num_key_value_heads {kv_heads}")));
        }
        self.delta_rule.iter().try_for_each(|rule| check_delta_rule(rule, fields))?;
        let is_odd = |rope: &&Rope| matches!(rope.width(self.head_dim), width if width == 0 || width % 2 == 1);
        if let Some(rope) = self.ropes.iter().find(is_odd) {
            let (head_dim, part) = (self.head_dim, rope.part);
            let problem =
                format!("head_dim {head_dim} x partial_rotary_factor {part} is odd or 0, but RoPE rotates pairs");
            return Err(fields.error(problem));
        }
        if self.heads * self.head_dim > LARGEST_SIZE {
            let (heads, head_dim) = (self.heads, self.head_dim);
            return Err(fields.error(format!(
                "num_attention_heads {heads} x head_dim {head_dim} is too wide, expected at most {LARGEST_SIZE}"
            )));
        }
        self.ropes.iter().try_for_each(|rope| rope::check(rope, fields))?;
        let positive = |value: f64| value.is_finite() && value > 0.0;
        if ![f64::from(self.norm_eps), self.attention_scale, self.soft_cap.unwrap_or(1.0)].into_iter().all(positive) {
            return Err(
                fields.error("rms_norm_eps, query_pre_attn_scalar and attn_logit_softcapping must be positive numbers")
            );
        }
        Ok(())
    }
}

/// Takes the sizes of the gated delta rule.
fn delta_rule_sizes(usual: DeltaRuleSizes, fields: &mut ConfigFields) -> Result<DeltaRuleSizes> {
    let [key_heads, value_heads, key_dim, value_dim, kernel] = DELTA_RULE_FIELDS;
    Ok(DeltaRuleSizes {
        key_heads: fields.or_usual(key_heads, usual.key_heads)?,
        value_heads: fields.or_usual(value_heads, usual.value_heads)?,
        key_dim: fields.or_usual(key_dim, usual.key_dim)?,
        value_dim: fields.or_usual(value_dim, usual.value_dim)?,
        kernel: fields.or_usual(kernel, usual.kernel)?,
    })
}

/// Checks that the sizes of the gated delta rule fit each other. Each of them has been checked alone.
fn check_delta_rule(rule: &DeltaRuleSizes, fields: &ConfigFields) -> Result<()> {
    let (keys, values) = (rule.key_heads, rule.value_heads);
    if !values.is_multiple_of(keys) {
        let problem = format!("linear_num_value_heads {values} is not a multiple of linear_num_key_heads {keys}");
        return Err(fields.error(problem));
    }
    if rule.key_width().max(rule.value_width()) > LARGEST_SIZE || rule.kernel > LONGEST_KERNEL {
        return Err(fields.error(format!(
            "the linear_... sizes are too large, expected heads with {LARGEST_SIZE} columns at most, and \
             linear_conv_kernel_dim up to {LONGEST_KERNEL}"
        )));
    }
    Ok(())
}

/// Returns the head that the field `reward_head` or the class names.
fn named_head(class: Option<&str>, fields: &mut ConfigFields) -> Result<Option<&'static Head>> {
    let mut clues = HeadClues::default();
    clues.config.insert("architectures".to_owned(), json!([class]));
    clues.config.insert("reward_head".to_owned(), json!(fields.optional::<String>("reward_head")?));
    let named = clues.named().map_err(|problem| fields.error(problem))?;
    Ok(named.map(|selected| selected.head))
}

/// Refuses quantized weights, with the name of the method.
fn check_not_quantized(fields: &mut ConfigFields) -> Result<()> {
    if !fields.has("quantization_config") {
        return Ok(());
    }
    let settings = fields.take("quantization_config").unwrap_or_default();
    let method = settings["quant_method"].as_str().map_or_else(|| settings.to_string(), str::to_owned);
    Err(fields.error(format!(
        "quantization_config is {method}, which is not implemented: use the unquantized model, whose scores differ \
         from those that were computed with this one in training"
    )))
}

#[cfg(test)]
mod tests;
