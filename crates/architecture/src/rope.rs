//! Reads the parameters of the rotary embedding: `rope_parameters` (transformers 5), or `rope_theta` and `rope_scaling`
//! (transformers 4).

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::blueprint::{Blueprint, Ropes};
use crate::error::Result;
use crate::fields::{ConfigFields, LARGEST_SIZE};

/// The parameters of the rotary embedding.
#[derive(Debug, Clone, PartialEq)]
pub struct Rope {
    /// Base of the frequencies.
    pub theta: f64,
    /// Scaling for long contexts.
    pub scaling: RopeScaling,
    /// Part of each head that is rotated, from its start. 1: whole heads.
    pub part: f64,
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
        (head_dim as f64 * self.part) as usize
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
const ORIGINAL: &str = "original_max_position_embeddings";
/// Parameters of every RoPE type. The last two matter for images only, because all positions of a text token are equal.
const COMMON: [&str; 6] = ["rope_type", "type", "rope_theta", PARTIAL_FACTOR, "mrope_section", "mrope_interleaved"];
/// Parameters of the types "linear" and "dynamic".
const FACTOR: [&str; 1] = ["factor"];
const LLAMA3_PARAMETERS: [&str; 4] = ["factor", "low_freq_factor", "high_freq_factor", ORIGINAL];
const YARN_PARAMETERS: [&str; 8] =
    ["factor", "attention_factor", "mscale", "mscale_all_dim", "beta_fast", "beta_slow", "truncate", ORIGINAL];

/// The fields of config.json that apply to all rotary embeddings of a model.
struct Common {
    /// Context length.
    positions: usize,
    /// `partial_rotary_factor`.
    part: f64,
    /// True if the architecture rotates whole heads only.
    is_whole: bool,
    /// True if each type of layer has its own parameters.
    is_by_layer: bool,
    /// `original_max_position_embeddings`.
    original: Option<Value>,
}

/// Takes all fields of the rotary embeddings. `positions` is the context length. Returns one embedding, or one for
/// layers without a window and one for layers with a window.
pub(super) fn ropes(blueprint: &Blueprint, fields: &mut ConfigFields, positions: usize) -> Result<Vec<Rope>> {
    let (rule, usual_part) = (blueprint.ropes, blueprint.usual_rope_part);
    let usual = match rule {
        Ropes::One => DEFAULT_THETA,
        Ropes::ByWindow { usual, .. } => usual,
    };
    let theta: Option<f64> = fields.or_default("rope_theta", Some(usual))?;
    let common = Common {
        positions,
        part: fields.optional(PARTIAL_FACTOR)?.unwrap_or(usual_part),
        is_whole: usual_part == 1.0,
        is_by_layer: matches!(rule, Ropes::ByWindow { .. }),
        original: fields.take(ORIGINAL),
    };
    let scaling: Option<Map<String, Value>> = fields.optional("rope_scaling")?;
    let parameters: Option<Map<String, Value>> = fields.optional("rope_parameters")?;
    // rope_scaling takes precedence unless it is empty, as in transformers 5
    let scaling = scaling.filter(|scaling| !scaling.is_empty());
    let Ropes::ByWindow { sliding_field, usual_sliding, .. } = rule else {
        return Ok(vec![rope(fields, scaling.or(parameters).unwrap_or_default(), theta, &common)?]);
    };
    let sliding_theta: Option<f64> = fields.or_default(sliding_field, Some(usual_sliding))?;
    // transformers 5 writes the parameters by type of layer
    let mut parameters = parameters.unwrap_or_default();
    let mut of_type = |name: &str| match parameters.remove(name) {
        Some(Value::Object(parameters)) => parameters,
        _ => Map::new(),
    };
    let (mut full, sliding) = (of_type("full_attention"), of_type("sliding_attention"));
    if let Some((name, _)) = parameters.iter().find(|(_, value)| !value.is_null()) {
        return Err(fields.error(format!("rope_parameters has {name}, expected full_attention and sliding_attention")));
    }
    full.extend(scaling.unwrap_or_default());
    Ok(vec![rope(fields, full, theta, &common)?, rope(fields, sliding, sliding_theta, &common)?])
}

/// Returns the maximum number of tokens of a conversation. YaRN extends `max_position_embeddings`, which Qwen's
/// instructions for long texts leave unchanged.
pub(super) fn context_length(ropes: &[Rope], max_position_embeddings: usize) -> usize {
    let extended = |rope: &Rope| match &rope.scaling {
        RopeScaling::Yarn(yarn) => (yarn.factor * yarn.original_max_position_embeddings) as usize,
        RopeScaling::None | RopeScaling::Linear(_) | RopeScaling::Llama3(_) => 0,
    };
    let shortest = ropes.iter().map(extended).min().unwrap_or(0);
    max_position_embeddings.max(shortest.min(LARGEST_SIZE))
}

/// Reads the parameters of one rotary embedding. `theta` is the base if they do not name one.
fn rope(
    fields: &ConfigFields,
    mut parameters: Map<String, Value>,
    theta: Option<f64>,
    common: &Common,
) -> Result<Rope> {
    let part = member(fields, &parameters, PARTIAL_FACTOR)?.unwrap_or(common.part);
    if common.is_whole && part != 1.0 {
        return Err(fields.error(format!("{PARTIAL_FACTOR} is {part}; implemented: 1.0, which rotates whole heads")));
    }
    let own_theta: Option<f64> = member(fields, &parameters, "rope_theta")?;
    let theta = own_theta.or(theta).ok_or_else(|| fields.null("rope_theta"))?;
    let kind: Option<String> = member(fields, &parameters, "rope_type")?.or(member(fields, &parameters, "type")?);
    let kind = kind.as_deref().unwrap_or("default");
    let own: &[&str] = match kind {
        "default" => &[],
        "linear" | "dynamic" => &FACTOR,
        "llama3" => &LLAMA3_PARAMETERS,
        "yarn" => &YARN_PARAMETERS,
        other => {
            return Err(fields.error(format!(
                "rope_type is {other:?} in rope_scaling or rope_parameters; implemented: default, linear, dynamic, llama3, yarn"
            )));
        }
    };
    let is_known = |name: &str| COMMON.contains(&name) || own.contains(&name);
    if let Some((name, _)) = parameters.iter().find(|(name, value)| !value.is_null() && !is_known(name)) {
        return Err(fields.error(format!("RoPE parameter {name} is not implemented for rope_type {kind:?}")));
    }
    let scaling = match kind {
        "linear" => {
            let factor: Option<f64> = member(fields, &parameters, "factor")?;
            RopeScaling::Linear(factor.ok_or_else(|| fields.error("the linear RoPE parameters have no factor"))?)
        }
        "llama3" => {
            match &common.original {
                Some(original) => drop(parameters.insert(ORIGINAL.to_owned(), original.clone())),
                None => drop(parameters.entry(ORIGINAL).or_insert(json!(common.positions))),
            }
            let llama3 = serde_json::from_value(Value::Object(parameters));
            RopeScaling::Llama3(
                llama3.map_err(|error| fields.error(format!("invalid llama3 RoPE parameters: {error}")))?,
            )
        }
        "yarn" => RopeScaling::Yarn(yarn(fields, &parameters, common)?),
        // "dynamic" changes the base beyond the context length only, and longer conversations are refused
        _ => RopeScaling::None,
    };
    Ok(Rope { theta, scaling, part })
}

/// Reads the parameters of YaRN. Those that transformers would ignore are refused.
fn yarn(fields: &ConfigFields, parameters: &Map<String, Value>, common: &Common) -> Result<YarnScaling> {
    let number = |name: &str| member::<f64>(fields, parameters, name);

    // null is false for transformers
    let truncate = member(fields, parameters, "truncate")?.unwrap_or(!parameters.contains_key("truncate"));
    if common.is_by_layer && (!truncate || common.original.is_some()) {
        return Err(fields.error(format!(
            "transformers ignores truncate, and {ORIGINAL} outside the RoPE parameters, for yarn in this architecture: \
             remove them"
        )));
    }

    let original = match &common.original {
        Some(value) => {
            value.as_f64().ok_or_else(|| fields.error(format!("{ORIGINAL} is {value}, expected a number")))?
        }
        None => number(ORIGINAL)?.unwrap_or(common.positions as f64),
    };
    let factor = match number("factor")? {
        Some(factor) => factor,
        None if parameters.contains_key("factor") => common.positions as f64 / original,
        None => return Err(fields.error("the yarn RoPE parameters have no factor")),
    };

    // 0 stands for the default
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
        original_max_position_embeddings: original,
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

    let (is_sound, rule) = match &rope.scaling {
        RopeScaling::None => return Ok(()),
        RopeScaling::Linear(factor) => (are_positive(&[*factor]), "factor must be a positive number"),
        RopeScaling::Llama3(s) => (
            are_positive(&[s.factor, s.low_freq_factor, s.high_freq_factor, s.original_max_position_embeddings])
                && s.high_freq_factor > s.low_freq_factor,
            "factor, low_freq_factor, high_freq_factor and original_max_position_embeddings must be positive numbers, \
             low_freq_factor below high_freq_factor",
        ),
        RopeScaling::Yarn(s) => (
            are_positive(&[s.factor, s.attention_factor, s.beta_fast, s.beta_slow, s.original_max_position_embeddings])
                && s.beta_fast >= s.beta_slow
                && s.factor >= 1.0
                && rope.theta > 1.0,
            "attention_factor, beta_fast, beta_slow and original_max_position_embeddings must be positive numbers, \
             beta_fast at least beta_slow, factor at least 1, and rope_theta above 1",
        ),
    };
    if is_sound { Ok(()) } else { Err(fields.error(format!("invalid RoPE parameters: {rule}"))) }
}

/// Returns a RoPE parameter. Absent and null are the same.
fn member<T: DeserializeOwned>(
    fields: &ConfigFields,
    parameters: &Map<String, Value>,
    name: &str,
) -> Result<Option<T>> {
    let value = parameters.get(name).cloned().unwrap_or_default();
    serde_json::from_value(value).map_err(|error| fields.error(format!("{name}: {error}")))
}

#[cfg(test)]
mod tests;
