//! DeBERTa's disentangled attention (He et al. 2021) for one sequence.
//!
//! That of candle-transformers projects the embeddings of all distances again for each sequence, and applies a mask
//! for padding. This one projects them at load, and needs no mask.

use architecture::{Config, Deberta};
use candle_core::{Device, IndexOp as _, Module as _, Result, Tensor};
use candle_nn::{VarBuilder, linear};

use crate::distances::Distances;
use crate::kernels::Kernels;

/// The weights of attention, without the projections of the tokens.
pub(crate) struct DisentangledAttention {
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
        let project_distances = |term: &str, of_content: &str, of_distances: &str| match embeddings {
            Some(embeddings) if deberta.has_term(term) => {
                let module = if deberta.shares_projections { of_content } else { of_distances };
                split_heads(&linear(hidden, hidden, tensors.pp(module))?.forward(embeddings)?, heads).map(Some)
            }
            _ => Ok(None),
        };

        Ok(Self {
            distance_keys: project_distances("c2p", "key_proj", "pos_key_proj")?,
            distance_queries: project_distances("p2c", "query_proj", "pos_query_proj")?,
            heads,
            scale: config.attention_scale,
        })
    }

    /// Returns the output `(rows, hidden)` for the queries of the first rows, and the keys and values of all tokens.
    pub(crate) fn forward(&self, projected: [Tensor; 3], distances: &Distances, kernels: Kernels) -> Result<Tensor> {
        let [queries, keys, values] = projected.map(|rows| split_heads(&rows, self.heads));
        let [queries, keys, values] = [queries?, keys?, values?];

        // one head at a time, so that its scores stay in the cache
        let mut outputs = Vec::with_capacity(self.heads);
        for head in 0..self.heads {
            let queries = queries.i(head)?;
            let scores = self.scores(head, [&queries, &keys.i(head)?.t()?], distances, kernels)?;
            let weights = kernels.softmax(scores, keys.dim(1)?, self.scale as f32)?;
            let output = kernels.product(&weights, &values.i(head)?)?;
            outputs.push(Tensor::from_vec(output, queries.shape(), &Device::Cpu)?);
        }
        Tensor::cat(&outputs, 1)
    }

    /// Returns the scores `(rows, tokens)` of a head's queries `(rows, head_dim)` and keys `(head_dim, tokens)`.
    fn scores(
        &self,
        head: usize,
        [queries, keys]: [&Tensor; 2],
        distances: &Distances,
        kernels: Kernels,
    ) -> Result<Vec<f32>> {
        let tokens = keys.dim(1)?;
        let mut scores = kernels.product(queries, keys)?;

        if let Some(distance_keys) = &self.distance_keys {
            let products = kernels.product(queries, &distance_keys.i((head, distances.rows.clone()))?.t()?)?;
            let rows = scores.chunks_exact_mut(tokens).zip(products.chunks_exact(distances.rows.len()));
            for (query, (scores, products)) in rows.enumerate() {
                for (score, &distance) in scores.iter_mut().zip(distances.of_query(query)) {
                    *score += products[distance];
                }
            }
        }
        if let Some(distance_queries) = &self.distance_queries {
            let products = kernels.product(&distance_queries.i((head, distances.rows.clone()))?, keys)?;
            for (query, scores) in scores.chunks_exact_mut(tokens).enumerate() {
                for (key, (score, distance)) in scores.iter_mut().zip(distances.of_query(query)).enumerate() {
                    *score += products[distance * tokens + key];
                }
            }
        }
        Ok(scores)
    }
}

/// Splits rows into heads: `(heads, rows, head_dim)`.
fn split_heads(rows: &Tensor, heads: usize) -> Result<Tensor> {
    rows.reshape((rows.dim(0)?, heads, ()))?.transpose(0, 1)?.contiguous()
}
