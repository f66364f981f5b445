//! DeBERTa's disentangled attention (He et al. 2021) for one sequence.
//!
//! That of candle-transformers projects the embeddings of all distances again for each sequence, and applies a mask
//! for padding. This one projects them at load, and needs no mask.

use architecture::{Config, Deberta};
use candle_core::{IndexOp as _, Module as _, Result, Tensor};
use candle_nn::ops::softmax_last_dim;
use candle_nn::{Linear, VarBuilder, linear};

use crate::distances::Distances;

/// The weights of attention, without the output projection.
pub(crate) struct DisentangledAttention {
    queries: Linear,
    keys: Linear,
    values: Linear,
    /// The key of each distance, `(heads, distances, head_dim)`, for the term from content to position.
    distance_keys: Option<Tensor>,
    /// The query of each distance, for the term from position to content.
    distance_queries: Option<Tensor>,
    heads: usize,
    scale: f64,
}

impl DisentangledAttention {
    /// Reads the weights. `embeddings` are those of the distances.
    pub(crate) fn load(
        tensors: &VarBuilder<'_>,
        config: &Config,
        deberta: &Deberta,
        embeddings: Option<&Tensor>,
    ) -> Result<Self> {
        let Config { hidden, heads, .. } = *config;
        let project_distances = |term: &str, of_content: &Linear, module: &str| match embeddings {
            Some(embeddings) if deberta.has_term(term) => {
                let projection =
                    if deberta.shares_projections { of_content } else { &linear(hidden, hidden, tensors.pp(module))? };
                project(projection, embeddings, heads).map(Some)
            }
            _ => Ok(None),
        };

        let queries = linear(hidden, hidden, tensors.pp("query_proj"))?;
        let keys = linear(hidden, hidden, tensors.pp("key_proj"))?;
        Ok(Self {
            distance_keys: project_distances("c2p", &keys, "pos_key_proj")?,
            distance_queries: project_distances("p2c", &queries, "pos_query_proj")?,
            queries,
            keys,
            values: linear(hidden, hidden, tensors.pp("value_proj"))?,
            heads,
            scale: config.attention_scale,
        })
    }

    /// Returns the output for the first `rows` tokens of `hidden`: `(rows, hidden)`.
    pub(crate) fn forward(&self, hidden: &Tensor, rows: usize, distances: &Distances) -> Result<Tensor> {
        let queries = project(&self.queries, &hidden.i(..rows)?, self.heads)?;
        let keys = project(&self.keys, hidden, self.heads)?;
        let values = project(&self.values, hidden, self.heads)?;
        let indices = distances.indices.i(..rows)?; // (rows, tokens)

        // one head at a time, so that its scores stay in the cache
        let mut outputs = Vec::with_capacity(self.heads);
        for head in 0..self.heads {
            let queries = queries.i(head)?; // (rows, head_dim)
            let keys = keys.i(head)?.t()?; // (head_dim, tokens)
            let mut scores = queries.matmul(&keys)?; // (rows, tokens)

            if let Some(distance_keys) = &self.distance_keys {
                let products = queries.matmul(&distance_keys.i((head, distances.rows.clone()))?.t()?)?;
                scores = (scores + products.gather(&indices, 1)?)?;
            }
            if let Some(distance_queries) = &self.distance_queries {
                let products = distance_queries.i((head, distances.rows.clone()))?.matmul(&keys)?;
                scores = (scores + products.gather(&indices, 0)?)?;
            }
            outputs.push(softmax_last_dim(&(scores * self.scale)?)?.matmul(&values.i(head)?)?);
        }
        Tensor::cat(&outputs, 1)
    }
}

/// Projects rows, and splits them into heads: `(heads, rows, head_dim)`.
fn project(projection: &Linear, rows: &Tensor, heads: usize) -> Result<Tensor> {
    projection.forward(rows)?.reshape((rows.dim(0)?, heads, ()))?.transpose(0, 1)?.contiguous()
}
