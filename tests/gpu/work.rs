//! Creates conversations with pseudo-random token ids that depend only on their seeds.

use std::sync::Arc;

use model::{PackedBatch, Packer};

/// A run of tokens: its seed and its length. Conversations that begin with the same run share a prefix.
pub(crate) type TokenRun = (u64, usize);

/// The first id to use. Lower ones are special in some tokenizers; 0 is padding.
const FIRST_TOKEN: u64 = 3;

/// Generates the tokens of consecutive runs.
pub(crate) fn sequence(runs: &[TokenRun], vocab: usize) -> Arc<[u32]> {
    let id_count = vocab as u64 - FIRST_TOKEN;
    let token = |seed, i| (FIRST_TOKEN + model::trial::random_bits(seed, i) % id_count) as u32;
    runs.iter().flat_map(|&(seed, len)| (0..len as u64).map(move |i| token(seed, i))).collect()
}

/// Packs sequences into steps of at most `budget` tokens, in order.
pub(crate) fn steps(sequences: &[Arc<[u32]>], budget: usize) -> Vec<PackedBatch> {
    let mut steps = Vec::new();
    let mut packer = Packer::default();
    for sequence in sequences {
        if !packer.fits(sequence, budget) {
            steps.push(std::mem::take(&mut packer).pack());
        }
        packer.push(Arc::clone(sequence));
    }
    if !packer.is_empty() {
        steps.push(packer.pack());
    }
    steps
}
