//! Finds the head of a language model, and divides it into the blocks that a CPU multiplies at a time.

use std::ops::Range;

use architecture::{LANGUAGE_HEAD, MatrixSlice, ModelShard, NO_JUDGE_ADVICE, heads};
use protocol::vocab_part;

use super::Weights;
use crate::error::Result;

/// Consecutive rows of a language head, within one part of the vocabulary.
pub(crate) struct VocabBlock {
    /// Number of the part.
    pub(crate) part: usize,
    /// The token ids of the rows.
    pub(crate) tokens: Range<usize>,
    pub(crate) slice: MatrixSlice,
}

/// Maximum number of tokens of a block. A change of it changes the bits of labels, so `KERNEL_VERSION` must grow too.
const BLOCK_TOKENS: usize = 1024;

/// Returns a rank's blocks in order; none unless the output is labels. They begin anew with each part, so they are the
/// same for any number of ranks.
pub(crate) fn vocab_blocks(shard: &ModelShard) -> Vec<VocabBlock> {
    let Some(head) = shard.language_head() else { return Vec::new() };

    let mut blocks = Vec::new();
    for part in shard.vocab_parts() {
        let part_tokens = vocab_part(shard.config.vocab, part);
        for start in part_tokens.clone().step_by(BLOCK_TOKENS) {
            let tokens = start..part_tokens.end.min(start + BLOCK_TOKENS);
            let slice = MatrixSlice { rows: tokens.clone().into(), ..head.clone() };
            blocks.push(VocabBlock { part, tokens, slice });
        }
    }
    blocks
}

// === impl Weights ===

impl Weights {
    /// Lets the embedding of a tied model stand for its head. A stored head takes precedence, as in transformers.
    pub(super) fn tie_language_head(&mut self, shard: &ModelShard) {
        if let Some(head) = shard.language_head()
            && self.names.stored(&head.name).is_empty()
            && let Some(embedding) = self.names.stored(&shard.embedding().name).first().cloned()
        {
            self.names.replace(&head.name, &embedding);
        }
    }

    /// Refuses a checkpoint that has a reward head, or no language head of the shape of `slice`.
    pub(super) fn check_language_head(&self, slice: &MatrixSlice) -> Result<()> {
        let reward_tensors = heads::ALL.iter().map(|head| head.first_tensor()).filter(|name| name != LANGUAGE_HEAD);
        let mut stored_names = reward_tensors.flat_map(|name| self.names.stored(&name));
        if let Some((name, entry)) = stored_names.find_map(|name| self.tensors.get_key_value(name)) {
            return Err(self.tensor_error(entry.file, name, format!("is a reward head{NO_JUDGE_ADVICE}")));
        }
        self.find(&slice.name, &slice.shape).map(drop)
    }
}
