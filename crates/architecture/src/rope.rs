//! Reads the parameters of the rotary embedding: `rope_parameters` (transformers 5), or `rope_theta` and `rope_scaling`
//! (transformers 4).

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::blueprint::{Blueprint, Ropes};
use crate::error::Result;
use crate::fields::ConfigFields;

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
}

// === impl Rope ===

impl Rope {
    /// Returns the number of elements that are rotated in a head of this width.
    pub fn width(&self, head_dim: usize) -> usize {
        (head_dim as f64 * self.part) as usize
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

/// The fields of config.json that apply to all rotary embeddings of a model.
struct Common {
    /// Context length.
    positions: usize,
    /// `partial_rotary_factor`.
    part: f64,
    /// True if the architecture rotates whole heads only.
    is_whole: bool,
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
        other => {
            return Err(fields.error(format!(
                "rope_type is {other:?} in rope_scaling or rope_parameters; implemented: default, linear, dynamic, llama3"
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
        // "dynamic" changes the base beyond the context length only, and longer conversations are refused
        _ => RopeScaling::None,
    };
    Ok(Rope { theta, scaling, part })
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
