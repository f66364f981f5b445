//! DeBERTa's relative positions: the embeddings of distances, and the one that belongs to each query and key.

use std::ops::Range;

use architecture::{Config, Deberta};
use candle_core::{Device, Module as _, Result, Tensor};
use candle_nn::{VarBuilder, layer_norm};

/// The distances between the tokens of a sequence.
pub(crate) struct Distances {
    /// The rows of the embeddings that occur. A short sequence needs few.
    pub(crate) rows: Range<usize>,
    /// The index among these rows for each query and key, `(tokens, tokens)`.
    pub(crate) indices: Tensor,
}

impl Distances {
    /// Computes the distances in a sequence, which must not be empty.
    pub(crate) fn new(deberta: &Deberta, tokens: usize) -> Result<Self> {
        let longest = tokens.cast_signed() - 1;
        let row_of: Vec<_> = (-longest..=longest).map(|distance| embedding_row(deberta, distance)).collect();
        let rows = row_of[0]..row_of[row_of.len() - 1] + 1;

        let mut indices = Vec::with_capacity(tokens * tokens);
        // each later key is one less behind the query
        for of_query in row_of.windows(tokens) {
            indices.extend(of_query.iter().rev().map(|row| (row - rows.start) as u32));
        }
        Ok(Self { rows, indices: Tensor::from_vec(indices, (tokens, tokens), &Device::Cpu)? })
    }
}

/// Reads the embeddings of all distances, `(distances, hidden)`, if the model has them.
pub(crate) fn load_embeddings(encoder: &VarBuilder<'_>, config: &Config, deberta: &Deberta) -> Result<Option<Tensor>> {
    if !deberta.has_relative_attention {
        return Ok(None);
    }

    let mut embeddings = encoder.get((2 * deberta.span(), config.hidden), "rel_embeddings.weight")?;
    if deberta.normalizes_distances {
        let norm = layer_norm(config.hidden, f64::from(config.norm_eps), encoder.pp("LayerNorm"))?;
        embeddings = norm.forward(&embeddings)?;
    }
    Ok(Some(embeddings))
}

/// Returns the row of the embeddings for the position of a query minus that of a key.
fn embedding_row(deberta: &Deberta, distance: isize) -> usize {
    let mut bucket = distance;
    if let Some(buckets) = deberta.buckets
        && distance.unsigned_abs() > buckets / 2
    {
        // Half of the buckets grow logarithmically. The borders are computed in f32, as in transformers.
        let half = (buckets / 2) as f32;
        let fraction = (distance.abs() as f32 / half).ln() / ((deberta.max_distance - 1) as f32 / half).ln();
        bucket = distance.signum() * ((fraction * (half - 1.0)).ceil() + half) as isize;
    }
    deberta.span().saturating_add_signed(bucket).min(2 * deberta.span() - 1)
}
