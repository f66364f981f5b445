//! The embedding: maps token ids to the residual stream.

use std::sync::Arc;

use collective::Activations;

use crate::ops::WeightValues;

/// The embedding matrix. Every rank needs all of it.
pub(crate) struct Embedding {
    /// `[vocab, hidden]`.
    weight: Arc<WeightValues>,
    hidden: usize,
    scale: f32,
}

// === impl Embedding ===

impl Embedding {
    /// Creates an embedding from `weight` [vocab, hidden] and the factor `scale`.
    pub(crate) fn new(weight: Arc<WeightValues>, hidden: usize, scale: f32) -> Self {
        Self { weight, hidden, scale }
    }

    /// Looks up the embeddings of `tokens`: `[tokens, hidden]`. All ids must be in the vocabulary.
    pub(crate) fn forward(&self, tokens: &[u32]) -> Activations {
        let Self { weight, hidden, scale } = self;

        let mut rows = Vec::with_capacity(tokens.len() * hidden);
        let mut row_buffer = vec![0.0; *hidden];
        // adding 0.0 turns -0.0 into 0.0, which checksums distinguish
        let scaled = |value: &f32| if *scale == 1.0 { *value } else { value * scale + 0.0 };

        for &token in tokens {
            let row = token as usize * hidden..(token as usize + 1) * hidden;
            rows.extend(weight.widened(row, &mut row_buffer).iter().map(scaled));
        }
        Activations::new(rows, *hidden)
    }
}
