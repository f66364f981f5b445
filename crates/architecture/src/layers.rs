//! Reads the settings that differ between layers: their kind, the sliding window and the rotary embedding.

use crate::blueprint::{Blueprint, DeltaRule, Ropes, Windows};
use crate::error::Result;
use crate::fields::{ConfigFields, LARGEST_SIZE};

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

/// Layers that have the window.
enum Pattern {
    From(usize),
    EveryOther,
    AllButEvery(usize),
}

/// Returns the settings of each of `count` layers.
pub(super) fn layers(blueprint: &Blueprint, fields: &mut ConfigFields, count: usize) -> Result<Vec<Layer>> {
    if let Some(rule) = &blueprint.delta_rule {
        let kinds = read_kinds(rule, fields, count)?;
        return Ok(kinds.into_iter().map(|kind| Layer { kind, window: None, rope: 0 }).collect());
    }
    let rope = |window: Option<usize>| match blueprint.ropes {
        Ropes::One => 0,
        Ropes::ByWindow { .. } => usize::from(window.is_some()),
    };
    let windows = read_windows(blueprint.windows, fields, count)?;
    let layer = |window| Layer { kind: LayerKind::Attention, window, rope: rope(window) };
    Ok(windows.into_iter().map(layer).collect())
}

fn read_kinds(rule: &DeltaRule, fields: &mut ConfigFields, layers: usize) -> Result<Vec<LayerKind>> {
    let period = period(fields, "full_attention_interval", rule.usual_period)?;
    let usual = |layer: usize| match Pattern::AllButEvery(period).contains(layer) {
        true => LayerKind::DeltaRule,
        false => LayerKind::Attention,
    };
    by_type(fields, layers, usual, |_, name| match name {
        "full_attention" => Some(LayerKind::Attention),
        "linear_attention" => Some(LayerKind::DeltaRule),
        _ => None,
    })
}

fn read_windows(rule: Windows, fields: &mut ConfigFields, layers: usize) -> Result<Vec<Option<usize>>> {
    // the window, the layers that have it, and true if layer_types may differ
    let (window, pattern, free) = match rule {
        Windows::Never => (None, Pattern::From(0), false),
        Windows::Always { usual } => (window(fields, usual)?, Pattern::From(0), false),
        Windows::Alternating { usual } => (Some(required_window(fields, usual)?), Pattern::EveryOther, true),
        Windows::AllButEvery { usual, usual_period } => {
            let period = period(fields, "sliding_window_pattern", usual_period)?;
            (Some(required_window(fields, usual)?), Pattern::AllButEvery(period), true)
        }
        Windows::WhereUsed { usual, usual_first } => {
            let used = fields.optional("use_sliding_window")?.unwrap_or(false);
            let first: Option<usize> = fields.or_default("max_window_layers", Some(usual_first))?;
            let window = window(fields, usual)?.filter(|_| used);
            if window.is_some() && first.is_none() {
                return Err(fields.null("max_window_layers"));
            }
            (window, Pattern::From(first.unwrap_or(usual_first)), true)
        }
    };
    let usual = |layer: usize| window.filter(|_| pattern.contains(layer));
    by_type(fields, layers, usual, |layer, name| {
        let named = match name {
            // "attention" is the older name
            "full_attention" | "attention" => Some(None),
            "sliding_attention" => window.map(Some),
            _ => None,
        };
        named.filter(|named| free || *named == usual(layer))
    })
}

/// Takes `layer_types` and returns what `named` makes of each layer's type, or `usual` for each layer if the field is
/// absent. None is a type that is not implemented.
fn by_type<T>(
    fields: &mut ConfigFields,
    layers: usize,
    usual: impl Fn(usize) -> T,
    named: impl Fn(usize, &str) -> Option<T>,
) -> Result<Vec<T>> {
    let Some(types): Option<Vec<String>> = fields.optional("layer_types")? else {
        return Ok((0..layers).map(usual).collect());
    };
    if types.len() != layers {
        return Err(
            fields.error(format!("layer_types lists {} layers, but num_hidden_layers is {layers}", types.len()))
        );
    }
    let of_layer = |(layer, name): (usize, &String)| {
        named(layer, name).ok_or_else(|| {
            fields
                .error(format!("layer_types holds {name:?} for layer {layer}, which is not implemented for this model"))
        })
    };
    types.iter().enumerate().map(of_layer).collect()
}

/// Takes a field that selects every n-th layer.
fn period(fields: &mut ConfigFields, name: &str, usual: usize) -> Result<usize> {
    match fields.or_usual(name, usual)? {
        0 => Err(fields.error(format!("{name} is 0, expected a positive number"))),
        period => Ok(period),
    }
}

/// Takes `sliding_window`. null is an error.
fn required_window(fields: &mut ConfigFields, usual: usize) -> Result<usize> {
    window(fields, usual)?.ok_or_else(|| fields.null("sliding_window"))
}

/// Takes `sliding_window`. null means no window.
fn window(fields: &mut ConfigFields, usual: usize) -> Result<Option<usize>> {
    match fields.or_default("sliding_window", Some(usual))? {
        Some(window) if window == 0 || window > LARGEST_SIZE => {
            Err(fields.error(format!("sliding_window is {window}, expected 1 to {LARGEST_SIZE}")))
        }
        window => Ok(window),
    }
}

// === impl Pattern ===

impl Pattern {
    fn contains(&self, layer: usize) -> bool {
        match self {
            Self::From(first) => layer >= *first,
            Self::EveryOther => layer.is_multiple_of(2),
            Self::AllButEvery(period) => !(layer + 1).is_multiple_of(*period),
        }
    }
}
