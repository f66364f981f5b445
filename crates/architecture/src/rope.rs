//! Reads the parameters of the rotary embedding: `rope_parameters` (transformers 5), or `rope_theta` and `rope_scaling`
//! (transformers 4).

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::blueprint::{Blueprint, Ropes};
use crate::error::Result;
use crate::fields::{ConfigFields, MAX_SIZE};

/// The parameters of the rotary embedding.
#[derive(Debug, Clone, PartialEq)]
pub struct Rope {
    /// Base of the frequencies.
    pub theta: f64,
    /// Scaling for long contexts.
    pub scaling: RopeScaling,
    /// Part of each head that is rotated, from its start. 1: whole heads.
    pub rotary_fraction: f64,
}

/// Scaling of a rotary embedding for long contexts.
#[derive(Debug, Clone, PartialEq)]
pub enum RopeScaling {
    /// No scaling.
    None,
    /// Divides all frequencies by this factor.
    Linear(f64),
    /// Llama-3.1's scaling.
    Llama3(Llama3Scaling),
    /// YaRN.
    Yarn(YarnScaling),
}

// === impl Rope ===

impl Rope {
    /// Returns the number of elements that are rotated in a head of this width.
    pub fn width(&self, head_dim: usize) -> usize {
        (head_dim as f64 * self.rotary_fraction) as usize
    }

    /// Returns the factor of the cosines and sines. It scales the rotated elements of queries and keys.
    pub fn attention_factor(&self) -> f64 {
        match &self.scaling {
            RopeScaling::Yarn(yarn) => yarn.attention_factor,
            RopeScaling::None | RopeScaling::Linear(_) | RopeScaling::Llama3(_) => 1.0,
        }
    }
}

// === impl RopeScaling ===

impl RopeScaling {
    /// Returns the name of the scaling in config.json.
    pub fn name(&self) -> Option<&'static str> {
        match self {
            Self::None => None,
            Self::Linear(_) => Some("linear"),
            Self::Llama3(_) => Some("llama3"),
            Self::Yarn(_) => Some("yarn"),
        }
    }
}

/// The parameters of Llama-3.1's RoPE scaling (transformers, modeling_rope_utils.py, `_compute_llama3_parameters`).
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Llama3Scaling {
    /// Divisor of low frequencies.
    pub factor: f64,
    /// Wavelengths above `original_max_position_embeddings / low_freq_factor` are scaled.
    pub low_freq_factor: f64,
    /// Wavelengths below `original_max_position_embeddings / high_freq_factor` are not scaled.
    pub high_freq_factor: f64,
    /// Context length before the extension.
    pub original_max_position_embeddings: f64,
}

/// The parameters of YaRN (Peng et al. 2023; transformers, modeling_rope_utils.py, `_compute_yarn_parameters`).
#[derive(Debug, Clone, PartialEq)]
pub struct YarnScaling {
    /// Divisor of low frequencies, and factor of the context length.
    pub factor: f64,
    /// Context length before the extension.
    pub original_max_position_embeddings: f64,
    /// Pairs that turn more often than this in the original context are not scaled.
    pub beta_fast: f64,
    /// Pairs that turn less often than this in the original context are scaled fully.
    pub beta_slow: f64,
    /// True if the range between these two is widened to whole pairs.
    pub truncate: bool,
    /// Factor of the cosines and sines.
    pub attention_factor: f64,
}

const DEFAULT_BETA_FAST: f64 = 32.0;
const DEFAULT_BETA_SLOW: f64 = 1.0;
const DEFAULT_THETA: f64 = 1e4;

/// Fraction of each head that is rotated.
const PARTIAL_FACTOR: &str = "partial_rotary_factor";
/// Context length before the extension. It may be a RoPE parameter or a field of config.json. The field takes
/// precedence; the default is the current context length.
const ORIGINAL_LENGTH: &str = "original_max_position_embeddings";

/// Parameters of every RoPE type. The last two matter for images only, because all positions of a text token are equal.
const COMMON_PARAMETERS: [&str; 6] =
    ["rope_type", "type", "rope_theta", PARTIAL_FACTOR, "mrope_section", "mrope_interleaved"];
/// Parameters of the types "linear" and "dynamic".
const LINEAR_PARAMETERS: [&str; 1] = ["factor"];
const LLAMA3_PARAMETERS: [&str; 4] = ["factor", "low_freq_factor", "high_freq_factor", ORIGINAL_LENGTH];
const YARN_PARAMETERS: [&str; 8] =
    ["factor", "attention_factor", "mscale", "mscale_all_dim", "beta_fast", "beta_slow", "truncate", ORIGINAL_LENGTH];

/// The fields of config.json that apply to all rotary embeddings of a model.
struct SharedRopeFields {
    /// Context length.
    positions: usize,
    /// `partial_rotary_factor`.
    part: f64,
    /// True if the architecture rotates whole heads only.
    rotates_whole_heads: bool,
    /// True if each type of layer has its own parameters.
    differs_by_layer: bool,
    /// `original_max_position_embeddings`.
    original_length: Option<Value>,
}

/// Takes all fields of the rotary embeddings. `positions` is the context length. Returns one embedding, or one for
/// layers without a window and one for layers with a window.
pub(super) fn read_ropes(blueprint: &Blueprint, fields: &mut ConfigFields, positions: usize) -> Result<Vec<Rope>> {
    let default_theta = match blueprint.ropes {
        Ropes::One => DEFAULT_THETA,
        Ropes::ByWindow { default, .. } => default,
    };
    let theta: Option<f64> = fields.nullable_or("rope_theta", Some(default_theta))?;
    let shared = SharedRopeFields {
        positions,
        part: fields.optional(PARTIAL_FACTOR)?.unwrap_or(blueprint.default_rotary_fraction),
        rotates_whole_heads: blueprint.default_rotary_fraction == 1.0,
        differs_by_layer: matches!(blueprint.ropes, Ropes::ByWindow { .. }),
        original_length: fields.take(ORIGINAL_LENGTH),
    };

    let scaling: Option<Map<String, Value>> = fields.optional("rope_scaling")?;
    let parameters: Option<Map<String, Value>> = fields.optional("rope_parameters")?;
    // rope_scaling takes precedence unless it is empty, as in transformers 5.
    let scaling = scaling.filter(|scaling| !scaling.is_empty());
    let Ropes::ByWindow { sliding_field, default_sliding, .. } = blueprint.ropes else {
        return Ok(vec![parse_rope(fields, scaling.or(parameters).unwrap_or_default(), theta, &shared)?]);
    };

    // Transformers 5 writes the parameters by type of layer.
    let mut by_layer_type = parameters.unwrap_or_default();
    let mut take_parameters = |layer_type: &str| match by_layer_type.remove(layer_type) {
        Some(Value::Object(parameters)) => parameters,
        _ => Map::new(),
    };
    let mut full = take_parameters("full_attention");
    let sliding = take_parameters("sliding_attention");
    let sliding_theta: Option<f64> = fields.nullable_or(sliding_field, Some(default_sliding))?;
    if let Some((name, _)) = by_layer_type.iter().find(|(_, value)| !value.is_null()) {
        return Err(fields.error(format!("rope_parameters has {name}, expected full_attention and sliding_attention")));
    }

    full.extend(scaling.unwrap_or_default());
    Ok(vec![parse_rope(fields, full, theta, &shared)?, parse_rope(fields, sliding, sliding_theta, &shared)?])
}

/// Returns the maximum number of tokens of a conversation. YaRN extends `max_position_embeddings`, which Qwen's
/// instructions for long texts leave unchanged.
pub(super) fn context_length(ropes: &[Rope], max_position_embeddings: usize) -> usize {
    let extended_length = |rope: &Rope| match &rope.scaling {
        RopeScaling::Yarn(yarn) => (yarn.factor * yarn.original_max_position_embeddings) as usize,
        RopeScaling::None | RopeScaling::Linear(_) | RopeScaling::Llama3(_) => 0,
    };
    let shortest = ropes.iter().map(extended_length).min().unwrap_or(0);
    max_position_embeddings.max(shortest.min(MAX_SIZE))
}

/// Reads the parameters of one rotary embedding. `theta` is the base if they do not name one.
fn parse_rope(
    fields: &ConfigFields,
    parameters: Map<String, Value>,
    theta: Option<f64>,
    shared: &SharedRopeFields,
) -> Result<Rope> {
    let part = parameter(fields, &parameters, PARTIAL_FACTOR)?.unwrap_or(shared.part);
    if shared.rotates_whole_heads && part != 1.0 {
        return Err(fields.error(format!("{PARTIAL_FACTOR} is {part}; implemented: 1.0, which rotates whole heads")));
    }

    let stated_theta: Option<f64> = parameter(fields, &parameters, "rope_theta")?;
    let theta = stated_theta.or(theta).ok_or_else(|| fields.null_error("rope_theta"))?;
    let kind: Option<String> = parameter(fields, &parameters, "rope_type")?.or(parameter(fields, &parameters, "type")?);
    let kind = kind.as_deref().unwrap_or("default");

    let type_parameters: &[&str] = match kind {
        "default" => &[],
        "linear" | "dynamic" => &LINEAR_PARAMETERS,
        "llama3" => &LLAMA3_PARAMETERS,
        "yarn" => &YARN_PARAMETERS,
        other => {
            return Err(fields.error(format!(
                "rope_type is {other:?} in rope_scaling or rope_parameters; implemented: default, linear, dynamic, llama3, yarn"
            )));
        }
    };

    let is_known = |name: &str| COMMON_PARAMETERS.contains(&name) || type_parameters.contains(&name);
    if let Some((name, _)) = parameters.iter().find(|(name, value)| !value.is_null() && !is_known(name)) {
        return Err(fields.error(format!("RoPE parameter {name} is not implemented for rope_type {kind:?}")));
    }

    let scaling = match kind {
        "linear" => {
            let factor: Option<f64> = parameter(fields, &parameters, "factor")?;
            RopeScaling::Linear(factor.ok_or_else(|| fields.error("the linear RoPE parameters have no factor"))?)
        }
        "llama3" => RopeScaling::Llama3(parse_llama3(fields, parameters, shared)?),
        "yarn" => RopeScaling::Yarn(parse_yarn(fields, &parameters, shared)?),
        // "dynamic" changes the base beyond the context length only, and longer conversations are refused.
        _ => RopeScaling::None,
    };
    Ok(Rope { theta, scaling, rotary_fraction: part })
}

/// Reads the parameters of Llama-3.1's scaling.
fn parse_llama3(
    fields: &ConfigFields,
    mut parameters: Map<String, Value>,
    shared: &SharedRopeFields,
) -> Result<Llama3Scaling> {
    if let Some(original_length) = &shared.original_length {
        parameters.insert(ORIGINAL_LENGTH.to_owned(), original_length.clone());
    }
    parameters.entry(ORIGINAL_LENGTH).or_insert(json!(shared.positions));

    serde_json::from_value(Value::Object(parameters))
        .map_err(|error| fields.error(format!("invalid llama3 RoPE parameters: {error}")))
}

/// Reads the parameters of YaRN. Those that transformers would ignore are refused.
fn parse_yarn(
    fields: &ConfigFields,
    parameters: &Map<String, Value>,
    shared: &SharedRopeFields,
) -> Result<YarnScaling> {
    let number = |name: &str| parameter::<f64>(fields, parameters, name);

    // Transformers reads null as false, and an absent parameter as true.
    let truncate = parameter(fields, parameters, "truncate")?.unwrap_or(!parameters.contains_key("truncate"));
    if shared.differs_by_layer && (!truncate || shared.original_length.is_some()) {
        return Err(fields.error(format!(
            "transformers ignores truncate, and {ORIGINAL_LENGTH} outside the RoPE parameters, for yarn in this architecture: \
             remove them"
        )));
    }

    let original_length = match &shared.original_length {
        Some(value) => {
            value.as_f64().ok_or_else(|| fields.error(format!("{ORIGINAL_LENGTH} is {value}, expected a number")))?
        }
        None => number(ORIGINAL_LENGTH)?.unwrap_or(shared.positions as f64),
    };

    let factor = match number("factor")? {
        Some(factor) => factor,
        None if parameters.contains_key("factor") => shared.positions as f64 / original_length,
        None => return Err(fields.error("the yarn RoPE parameters have no factor")),
    };

    // 0 stands for the default.
    let nonzero = |name: &str| number(name).map(|value| value.filter(|value| *value != 0.0));
    let magnitude = |mscale: f64| 0.1 * mscale * factor.ln() + 1.0;
    let attention_factor = match (number("attention_factor")?, nonzero("mscale")?, nonzero("mscale_all_dim")?) {
        (Some(attention_factor), None, None) => attention_factor,
        (None, Some(mscale), Some(all_dim)) => magnitude(mscale) / magnitude(all_dim),
        (None, None, None) => magnitude(1.0),
        _ => return Err(fields.error("yarn takes either attention_factor, or both mscale and mscale_all_dim")),
    };

    Ok(YarnScaling {
        factor,
        original_max_position_embeddings: original_length,
        beta_fast: nonzero("beta_fast")?.unwrap_or(DEFAULT_BETA_FAST),
        beta_slow: nonzero("beta_slow")?.unwrap_or(DEFAULT_BETA_SLOW),
        truncate,
        attention_factor,
    })
}

/// Checks the ranges of a rotary embedding's parameters.
pub(super) fn check(rope: &Rope, fields: &ConfigFields) -> Result<()> {
    let are_positive = |values: &[f64]| values.iter().all(|value| value.is_finite() && *value > 0.0);
    if !are_positive(&[rope.theta]) {
        return Err(fields.error("rope_theta must be a positive number"));
    }

    let (is_valid, requirement) = match &rope.scaling {
        RopeScaling::None => return Ok(()),
        RopeScaling::Linear(factor) => (are_positive(&[*factor]), "factor must be a positive number"),
        RopeScaling::Llama3(llama3) => (
            are_positive(&[
                llama3.factor,
                llama3.low_freq_factor,
                llama3.high_freq_factor,
                llama3.original_max_position_embeddings,
            ]) && llama3.high_freq_factor > llama3.low_freq_factor,
            "factor, low_freq_factor, high_freq_factor and original_max_position_embeddings must be positive numbers, \
             low_freq_factor below high_freq_factor",
        ),
        RopeScaling::Yarn(yarn) => (
            are_positive(&[
                yarn.factor,
                yarn.attention_factor,
                yarn.beta_fast,
                yarn.beta_slow,
                yarn.original_max_position_embeddings,
            ]) && yarn.beta_fast >= yarn.beta_slow
                && yarn.factor >= 1.0
                && rope.theta > 1.0,
            "attention_factor, beta_fast, beta_slow and original_max_position_embeddings must be positive numbers, \
             beta_fast at least beta_slow, factor at least 1, and rope_theta above 1",
        ),
    };
    if is_valid { Ok(()) } else { Err(fields.error(format!("invalid RoPE parameters: {requirement}"))) }
}

/// Returns a RoPE parameter. Absent and null are the same.
fn parameter<T: DeserializeOwned>(
    fields: &ConfigFields,
    parameters: &Map<String, Value>,
    name: &str,
) -> Result<Option<T>> {
    let value = parameters.get(name).cloned().unwrap_or_default();
    serde_json::from_value(value).map_err(|error| fields.error(format!("{name}: {error}")))
}

#[cfg(test)]
mod tests;
