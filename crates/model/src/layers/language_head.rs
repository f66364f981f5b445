//! The head of a language model on the CPU. It returns the logits of each sequence's labels, and the log-sum-exp of
//! each of the rank's parts of the vocabulary, in the layout of [`protocol::LabelLogits`].
//!
//! The logits of a block of tokens are reduced as soon as they are computed, so no row of logits is stored whole. The
//! logit of a label is taken from its block, so it is the very value that enters the sum.

use std::ops::Range;
use std::sync::Arc;

use architecture::ModelShard;
use collective::Activations;
use ops::{ExpSum, PackedRows, PackedWeights, cap_and_sum};
use protocol::{LABEL_OUTPUTS, MAX_LABELS, Partial, Partials, VOCAB_PARTS};
use rayon::prelude::*;

use super::head::checksum;
use crate::error::Result;
use crate::progress::StepProgress;
use crate::weights::{VocabBlock, Weights, vocab_blocks};

/// One rank's parts of the head.
pub(crate) struct LanguageHead {
    blocks: Vec<VocabBlock>,
    weights: HeadWeights,
    parts: Range<usize>,
    cap: Option<f32>,
}

/// The place of the head's weights.
enum HeadWeights {
    /// The matrix `[hidden, tokens]` of each block.
    Memory(Vec<Arc<PackedWeights>>),
    Disk(Arc<Weights>, Arc<StepProgress>),
}

/// A logit that a sequence asks for.
struct LabelRead {
    token: usize,
    /// The sequence's row among those that are multiplied together.
    row: usize,
    sequence: usize,
    /// Index among the labels of the sequence.
    index: usize,
}

/// All that is kept of the logits of a block.
struct BlockResult<'a> {
    /// The sum of each row.
    sums: Vec<ExpSum>,
    logits: Vec<(&'a LabelRead, f32)>,
}

// === impl LanguageHead ===

impl LanguageHead {
    /// Loads the parts of a rank.
    pub(crate) fn load(shard: &ModelShard, weights: &Weights) -> Result<Self> {
        let blocks = vocab_blocks(shard).into_iter().map(|block| weights.shared_packed(&block.slice, 1));
        Ok(Self::new(shard, HeadWeights::Memory(blocks.collect::<Result<_>>()?)))
    }

    /// Creates a head that reads one block at a time from its file.
    pub(crate) fn on_disk(shard: &ModelShard, weights: Arc<Weights>, progress: Arc<StepProgress>) -> Self {
        Self::new(shard, HeadWeights::Disk(weights, progress))
    }

    fn new(shard: &ModelShard, weights: HeadWeights) -> Self {
        let cap = shard.config.logit_cap.map(|cap| cap as f32);
        Self { blocks: vocab_blocks(shard), weights, parts: shard.vocab_parts(), cap }
    }

    /// Computes this rank's result for each sequence. `pooled` are blocks of rows after the final norm. Each sequence
    /// has the index of its row, counted over all of them, and its labels.
    pub(crate) fn forward(
        &self,
        pooled: &[Activations],
        pooled_index: &[usize],
        labels: &[Arc<[u32]>],
    ) -> Result<Partials> {
        let mut values = vec![[0.0; LABEL_OUTPUTS]; pooled_index.len()];
        let mut part_sums = Vec::new();
        let mut packed = PackedRows::default();

        for rows in pooled {
            let first_row = part_sums.len();
            part_sums.resize(first_row + rows.rows(), [ExpSum::EMPTY; VOCAB_PARTS]);
            let reads = label_reads(&(first_row..part_sums.len()), pooled_index, labels);

            let results = self.compute_blocks(packed.pack(rows), &reads)?;
            for (block, BlockResult { sums, logits }) in self.blocks.iter().zip(results) {
                for (of_row, sum) in part_sums[first_row..].iter_mut().zip(sums) {
                    of_row[block.part] = of_row[block.part].merge(sum);
                }
                for (read, logit) in logits {
                    values[read.sequence][read.index] = logit;
                }
            }
        }

        let rows = pooled.iter().flat_map(|rows| rows.values().chunks_exact(rows.columns()));
        let checksums: Vec<u64> = rows.map(checksum).collect();
        let mut partials = Partials::empty(LABEL_OUTPUTS);
        for (values, &row) in values.iter_mut().zip(pooled_index) {
            for part in self.parts.clone() {
                values[MAX_LABELS + part] = part_sums[row][part].ln();
            }
            partials.push(Partial { values, checksum: checksums[row] });
        }
        Ok(partials)
    }

    fn compute_blocks<'a>(&self, rows: &PackedRows, reads: &'a [LabelRead]) -> Result<Vec<BlockResult<'a>>> {
        match &self.weights {
            HeadWeights::Memory(matrices) => {
                let blocks = self.blocks.par_iter().zip(matrices);
                Ok(blocks
                    .map(|(block, weight)| BlockResult::compute(&block.tokens, weight, rows, reads, self.cap))
                    .collect())
            }
            HeadWeights::Disk(weights, progress) => weights.read_unchanged(|| {
                let mut results = Vec::new();
                for block in &self.blocks {
                    progress.tick()?;
                    let weight = weights.packed(&block.slice)?;
                    results.push(BlockResult::compute(&block.tokens, &weight, rows, reads, self.cap));
                }
                Ok(results)
            }),
        }
    }
}

/// Lists the labels of the sequences that end in a range of pooled rows, ordered by token.
fn label_reads(rows: &Range<usize>, pooled_index: &[usize], labels: &[Arc<[u32]>]) -> Vec<LabelRead> {
    let mut reads = Vec::new();
    for (sequence, (row, labels)) in pooled_index.iter().zip(labels).enumerate() {
        if rows.contains(row) {
            let row = row - rows.start;
            let tokens = labels.iter().map(|&token| token as usize);
            reads.extend(tokens.enumerate().map(|(index, token)| LabelRead { token, row, sequence, index }));
        }
    }
    reads.sort_unstable_by_key(|read| read.token);
    reads
}

// === impl BlockResult ===

impl<'a> BlockResult<'a> {
    /// Computes the logits of a block's tokens, and reduces them. `reads` are ordered by token.
    fn compute(
        tokens: &Range<usize>,
        weight: &PackedWeights,
        rows: &PackedRows,
        reads: &'a [LabelRead],
        cap: Option<f32>,
    ) -> Self {
        let width = tokens.len();
        let mut logits = Activations::default(); // (rows, width)
        weight.multiply(rows, &mut logits);
        let sums = logits.values_mut().chunks_exact_mut(width).map(|row| cap_and_sum(row, cap)).collect();

        let first_read_from = |token| reads.partition_point(|read| read.token < token);
        let reads = &reads[first_read_from(tokens.start)..first_read_from(tokens.end)];
        let logit_of = |read: &LabelRead| logits.values()[read.row * width + read.token - tokens.start];
        Self { sums, logits: reads.iter().map(|read| (read, logit_of(read))).collect() }
    }
}
