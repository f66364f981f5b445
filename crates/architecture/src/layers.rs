//! Reads the settings that differ between layers: their kind, the sliding window and the rotary embedding.

use crate::blueprint::{Blueprint, DeltaRule, Ropes, Windows};
use crate::error::Result;
use crate::fields::{ConfigFields, MAX_SIZE};

/// The settings of a layer that differ between layers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layer {
    /// Operation that combines the tokens of a conversation.
    pub kind: LayerKind,
    /// Sliding window: the number of keys that a query attends to, itself included. None: all keys.
    pub window: Option<usize>,
    /// Index of the layer's rotary embedding in [`Config::ropes`](crate::Config::ropes).
    pub rope: usize,
}

/// The operation with which a layer combines the tokens of a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayerKind {
    /// Attention.
    Attention,
    /// A gated delta rule. It has neither a window nor a rotary embedding.
    DeltaRule,
}

/// A selection of layers by their number.
enum LayerPattern {
    From(usize),
    EveryOther,
    AllButEvery(usize),
}

/// Returns the settings of each layer.
pub(super) fn read_layers(blueprint: &Blueprint, fields: &mut ConfigFields, layer_count: usize) -> Result<Vec<Layer>> {
    if let Some(rule) = &blueprint.delta_rule {
        let kinds = read_kinds(rule, fields, layer_count)?;
        return Ok(kinds.into_iter().map(|kind| Layer { kind, window: None, rope: 0 }).collect());
    }

    let attention_layer = |window: Option<usize>| {
        let rope = match blueprint.ropes {
            Ropes::One => 0,
            Ropes::ByWindow { .. } => usize::from(window.is_some()),
        };
        Layer { kind: LayerKind::Attention, window, rope }
    };
    let windows = read_windows(blueprint.windows, fields, layer_count)?;
    Ok(windows.into_iter().map(attention_layer).collect())
}

/// Returns the kind of each layer of an architecture with a gated delta rule.
fn read_kinds(rule: &DeltaRule, fields: &mut ConfigFields, layer_count: usize) -> Result<Vec<LayerKind>> {
    let period = read_period(fields, "full_attention_interval", rule.default_period)?;
    let pattern = LayerPattern::AllButEvery(period);
    let default_kind = |layer| if pattern.contains(layer) { LayerKind::DeltaRule } else { LayerKind::Attention };

    read_layer_types(fields, layer_count, default_kind, |_, layer_type| match layer_type {
        "full_attention" => Some(LayerKind::Attention),
        "linear_attention" => Some(LayerKind::DeltaRule),
        _ => None,
    })
}

/// Returns the sliding window of each layer.
fn read_windows(rule: Windows, fields: &mut ConfigFields, layer_count: usize) -> Result<Vec<Option<usize>>> {
    let (window, pattern) = read_window_pattern(rule, fields)?;
    let default_window = |layer: usize| window.filter(|_| pattern.contains(layer));
    let types_may_differ = match rule {
        Windows::Never | Windows::Always { .. } => false,
        Windows::Alternating { .. } | Windows::AllButEvery { .. } | Windows::IfEnabled { .. } => true,
    };

    read_layer_types(fields, layer_count, default_window, |layer, layer_type| {
        let layer_window = match layer_type {
            // "attention" is the older name.
            "full_attention" | "attention" => None,
            "sliding_attention" => Some(window?),
            _ => return None,
        };
        (types_may_differ || layer_window == default_window(layer)).then_some(layer_window)
    })
}

/// Returns the model's sliding window, and the layers that have it unless `layer_types` names others.
fn read_window_pattern(rule: Windows, fields: &mut ConfigFields) -> Result<(Option<usize>, LayerPattern)> {
    Ok(match rule {
        Windows::Never => (None, LayerPattern::From(0)),
        Windows::Always { default } => (read_window(fields, default)?, LayerPattern::From(0)),
        Windows::Alternating { default } => (Some(read_required_window(fields, default)?), LayerPattern::EveryOther),
        Windows::AllButEvery { default, default_period } => {
            let period = read_period(fields, "sliding_window_pattern", default_period)?;
            (Some(read_required_window(fields, default)?), LayerPattern::AllButEvery(period))
        }
        Windows::IfEnabled { default, default_first } => {
            let is_used = fields.optional("use_sliding_window")?.unwrap_or(false);
            let first_layer: Option<usize> = fields.nullable_or("max_window_layers", Some(default_first))?;
            let window = read_window(fields, default)?.filter(|_| is_used);
            if window.is_some() && first_layer.is_none() {
                return Err(fields.null_error("max_window_layers"));
            }
            (window, LayerPattern::From(first_layer.unwrap_or(default_first)))
        }
    })
}

/// Takes `layer_types`, and returns a setting for each layer. `parse_type` returns None for a type that is not
/// implemented. If the field is absent, `default` decides.
fn read_layer_types<T>(
    fields: &mut ConfigFields,
    layer_count: usize,
    default: impl Fn(usize) -> T,
    parse_type: impl Fn(usize, &str) -> Option<T>,
) -> Result<Vec<T>> {
    let Some(types) = fields.optional::<Vec<String>>("layer_types")? else {
        return Ok((0..layer_count).map(default).collect());
    };
    if types.len() != layer_count {
        let problem = format!("layer_types lists {} layers, but num_hidden_layers is {layer_count}", types.len());
        return Err(fields.error(problem));
    }

    let mut settings = Vec::with_capacity(layer_count);
    for (layer, name) in types.iter().enumerate() {
        let Some(setting) = parse_type(layer, name) else {
            let problem =
                format!("layer_types holds {name:?} for layer {layer}, which is not implemented for this model");
            return Err(fields.error(problem));
        };
        settings.push(setting);
    }
    Ok(settings)
}

/// Takes a field that selects every n-th layer.
fn read_period(fields: &mut ConfigFields, name: &str, default: usize) -> Result<usize> {
    match fields.non_null_or(name, default)? {
        0 => Err(fields.error(format!("{name} is 0, expected a positive number"))),
        period => Ok(period),
    }
}

/// Takes `sliding_window`. null is an error.
fn read_required_window(fields: &mut ConfigFields, default: usize) -> Result<usize> {
    read_window(fields, default)?.ok_or_else(|| fields.null_error("sliding_window"))
}

/// Takes `sliding_window`. null means no window.
fn read_window(fields: &mut ConfigFields, default: usize) -> Result<Option<usize>> {
    match fields.nullable_or("sliding_window", Some(default))? {
        Some(window) if window == 0 || window > MAX_SIZE => {
            Err(fields.error(format!("sliding_window is {window}, expected 1 to {MAX_SIZE}")))
        }
        window => Ok(window),
    }
}

// === impl LayerPattern ===

impl LayerPattern {
    fn contains(&self, layer: usize) -> bool {
        match self {
            Self::From(first) => layer >= *first,
            Self::EveryOther => layer.is_multiple_of(2),
            Self::AllButEvery(period) => !(layer + 1).is_multiple_of(*period),
        }
    }
}
