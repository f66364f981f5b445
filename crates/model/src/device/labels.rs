//! The head of a language model on a device (kernels/labels.h). It computes the logits of this rank's parts of the
//! vocabulary for the pooled rows. Only these results reach the host, in f32:
//!
//! ```text
//! | log-sum-exp of each part: [pooled rows, the rank's parts] | logit of each label of each row |
//! ```
//!
//! With cuBLASLt, the logits of a full step of one-token conversations would take 8 GB for a vocabulary of 256,000.
//! These kernels need 2 MB of scratch memory for any step. For 80 rows, 128,000 tokens and a width of 4,096, their
//! roofline is that of reading the weights: 0.3 ms on an H100.
//!
//! The plan of the memory counts a tied head as a matrix of its own. A single rank shares it with the embedding, and
//! several ranks copy their rows.

use std::ops::Range;

use protocol::{LABEL_OUTPUTS, MAX_LABELS, VOCAB_PARTS, vocab_part};

use super::DeviceAddress;
use super::kernels::{Kernels, LabelLogits, LabelParts};
use crate::error::Result;
use crate::footprint::{MAX_LOGIT_ROWS, sections_per_part};

/// The labels of the pooled rows of a step. Sequences that end in the same row may have different labels.
#[derive(Debug, Default)]
pub(crate) struct RowLabels {
    /// Index of each row's first label, and the end of the last row's.
    pub(crate) starts: Vec<u32>,
    /// The token ids, sorted and without duplicates within a row.
    pub(crate) tokens: Vec<u32>,
}

/// One rank's parts of the head.
#[derive(Debug, Clone)]
pub(crate) struct LabelHead {
    /// `[tokens of the parts, hidden]`.
    pub(crate) weight: DeviceAddress,
    pub(crate) hidden: usize,
    pub(crate) vocab: usize,
    pub(crate) parts: Range<usize>,
    pub(crate) soft_cap: Option<f64>,
}

/// The buffers of the head in a step.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LabelBuffers {
    /// The pooled rows after the final norm.
    pub(crate) rows: DeviceAddress,
    /// The lists of [`RowLabels`].
    pub(crate) starts: DeviceAddress,
    pub(crate) tokens: DeviceAddress,
    /// Scratch memory for [`MAX_LOGIT_ROWS`] rows.
    pub(crate) section_sums: DeviceAddress,
    pub(crate) results: DeviceAddress,
}

// === impl RowLabels ===

impl RowLabels {
    /// Collects the labels of `rows` rows. `row_of` is the row of each sequence, and `labels` has its labels.
    pub(crate) fn new(rows: usize, row_of: &[usize], labels: &[impl AsRef<[u32]>]) -> Self {
        let mut by_row = vec![Vec::new(); rows];
        for (&row, labels) in row_of.iter().zip(labels) {
            by_row[row].extend_from_slice(labels.as_ref());
        }

        let mut lists = Self { starts: vec![0], tokens: Vec::new() };
        for mut tokens in by_row {
            tokens.sort_unstable();
            tokens.dedup();
            lists.tokens.extend(tokens);
            lists.starts.push(lists.tokens.len() as u32);
        }
        lists
    }

    fn rows(&self) -> usize {
        self.starts.len().saturating_sub(1)
    }

    /// Returns the index of a label that the row has.
    fn index(&self, row: usize, token: u32) -> usize {
        let start = self.starts[row] as usize;
        start + self.tokens[start..self.starts[row + 1] as usize].partition_point(|other| *other < token)
    }
}

// === impl LabelHead ===

impl LabelHead {
    /// Returns the size of the results for rows with these labels.
    pub(crate) fn result_bytes(&self, labels: &RowLabels) -> usize {
        (labels.rows() * self.parts.len() + labels.tokens.len()) * size_of::<f32>()
    }

    /// Enqueues the kernels for `rows` rows, as many at a time as the scratch memory holds.
    pub(crate) fn enqueue(&self, kernels: Kernels<'_>, buffers: &LabelBuffers, rows: usize) -> Result<()> {
        let sections = sections_per_part(self.vocab);
        let part_sums = |row: usize| buffers.results + row * self.parts.len() * size_of::<f32>();

        for first in (0..rows).step_by(MAX_LOGIT_ROWS) {
            let count = MAX_LOGIT_ROWS.min(rows - first);
            kernels.label_logits(&LabelLogits {
                x: buffers.rows + first * self.hidden * kernels.device.dtype().size(),
                rows: count,
                hidden: self.hidden,
                weight: self.weight,
                vocab: self.vocab,
                all_sections: VOCAB_PARTS * sections,
                first_section: self.parts.start * sections,
                sections: self.parts.len() * sections,
                soft_cap: self.soft_cap.unwrap_or(0.0),
                label_starts: buffers.starts + first * size_of::<u32>(),
                labels: buffers.tokens,
                // the logits follow the parts of all rows
                out: part_sums(rows),
                section_sums: buffers.section_sums,
            })?;

            let parts = LabelParts { section_sums: buffers.section_sums, sections, out: part_sums(first) };
            kernels.label_parts(&parts, count * self.parts.len())?;
        }
        Ok(())
    }

    /// Returns this rank's outputs for a sequence that ends in `row` and has the labels `tokens`.
    pub(crate) fn outputs(
        &self,
        results: &[f32],
        labels: &RowLabels,
        row: usize,
        tokens: &[u32],
    ) -> [f32; LABEL_OUTPUTS] {
        let (part_sums, logits) = results.split_at(labels.rows() * self.parts.len());
        let own_tokens = vocab_part(self.vocab, self.parts.start).start..vocab_part(self.vocab, self.parts.end).start;

        let mut outputs = [0.0; LABEL_OUTPUTS];
        for (output, &token) in outputs[..MAX_LABELS].iter_mut().zip(tokens) {
            if own_tokens.contains(&(token as usize)) {
                *output = logits[labels.index(row, token)];
            }
        }
        let row_sums = &part_sums[row * self.parts.len()..][..self.parts.len()];
        outputs[MAX_LABELS..][self.parts.clone()].copy_from_slice(row_sums);
        outputs
    }
}
