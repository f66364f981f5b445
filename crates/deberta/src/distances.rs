//! DeBERTa's relative positions: the embeddings of distances, and the one that belongs to each query and key.

use std::ops::Range;

use architecture::{Config, Deberta};
use candle_core::{Module as _, Result, Tensor};
use candle_nn::{VarBuilder, layer_norm};

/// The distances between the tokens of a sequence.
pub(crate) struct Distances {
    /// The rows of the embeddings that occur. A short sequence needs few.
    pub(crate) rows: Range<usize>,
    /// The index among these rows for each distance, from the longest positive one down.
    indices: Vec<usize>,
}

impl Distances {
    /// Computes the distances in a sequence, which must not be empty.
    pub(crate) fn new(deberta: &Deberta, tokens: usize) -> Self {
        let longest = tokens.cast_signed() - 1;
        let rows = embedding_row(deberta, -longest)..embedding_row(deberta, longest) + 1;
        let indices =
            (-longest..=longest).rev().map(|distance| embedding_row(deberta, distance) - rows.start).collect();
        Self { rows, indices }
    }

    /// Returns the index among the rows for a query and each key.
    pub(crate) fn of_query(&self, query: usize) -> &[usize] {
        let tokens = self.indices.len().div_ceil(2);
        &self.indices[tokens - 1 - query..][..tokens]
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
