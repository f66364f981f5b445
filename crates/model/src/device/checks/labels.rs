//! Compares the kernels of a language model's head with float64, for one rank's parts of the vocabulary.

use std::ops::Range;

use architecture::Dtype;
use protocol::{LABEL_OUTPUTS, MAX_LABELS, parts_of_rank, vocab_part};

use super::{KernelComparison, Sample, TestDevice};
use crate::device::DeviceAddress;
use crate::device::labels::{LabelBuffers, LabelHead, RowLabels};
use crate::error::Result;
use crate::footprint::{MAX_LOGIT_ROWS, section_sums_bytes};

/// The sizes of a check.
#[derive(Clone, Copy)]
pub(super) struct LabelCase {
    name: &'static str,
    rows: usize,
    hidden: usize,
    vocab: usize,
    rank: usize,
    world_size: usize,
    /// The standard deviation of the logits before the cap.
    deviation: f64,
    soft_cap: Option<f64>,
}

const SMALL: LabelCase =
    LabelCase { name: "", rows: 3, hidden: 8, vocab: 21, rank: 0, world_size: 1, deviation: 3.0, soft_cap: None };

pub(super) const LABEL_CASES: [LabelCase; 5] = [
    LabelCase { name: "of two tiles", rows: 83, hidden: 72, vocab: 2085, rank: 3, world_size: 8, ..SMALL },
    LabelCase { name: "of full sections", hidden: 1032, vocab: 2048, rank: 15, world_size: 16, ..SMALL },
    LabelCase { name: "with a cap of 2", rows: 17, vocab: 777, world_size: 4, soft_cap: Some(2.0), ..SMALL },
    LabelCase { name: "of two launches", rows: MAX_LOGIT_ROWS + 2, rank: 2, world_size: 8, ..SMALL },
    // more sections in a part than a warp has lanes, and logits whose exponential overflows
    LabelCase { name: "of many sections", vocab: 70_001, rank: 7, world_size: 16, deviation: 40.0, ..SMALL },
];

type Outputs = [f32; LABEL_OUTPUTS];

impl TestDevice<'_> {
    pub(super) fn check_labels(&self, case: LabelCase) -> Result<Vec<KernelComparison>> {
        let LabelCase { name, rows, hidden, vocab, soft_cap, .. } = case;
        let x = self.random(70, rows * hidden, 12f64.sqrt())?;
        let weight = self.random(71, case.tokens().len() * hidden, case.deviation * (12.0 / hidden as f64).sqrt())?;
        let head = LabelHead { weight: weight.address(), hidden, vocab, parts: case.parts(), soft_cap };
        let labels: Vec<_> = (0..rows).map(|row| case.labels(row)).collect();

        let outputs = self.compute_labels(&head, x.address(), &labels)?;
        let computed = outputs.as_flattened().iter().copied().map(f64::from).collect();
        let reference =
            x.values.chunks_exact(hidden).zip(&labels).flat_map(|(x, labels)| case.reference(x, &weight, labels));

        let last_row = x.address() + (rows - 1) * hidden * self.device.dtype().size();
        let alone = self.compute_labels(&head, last_row, &labels[rows - 1..])?;
        Ok(vec![
            KernelComparison::new(name, computed, reference.collect()),
            KernelComparison::condition(&format!("{name}, a row alone"), alone == outputs[rows - 1..]),
        ])
    }

    /// Returns the outputs of a row for each list of labels.
    fn compute_labels(&self, head: &LabelHead, x: DeviceAddress, labels: &[Vec<u32>]) -> Result<Vec<Outputs>> {
        let rows: Vec<usize> = (0..labels.len()).collect();
        let lists = RowLabels::new(rows.len(), &rows, labels);
        let starts = self.upload_words(&lists.starts)?;
        let tokens = self.upload_words(&lists.tokens)?;
        let section_sums = self.device.allocate(section_sums_bytes(head.vocab, head.parts.len()))?;
        let results = self.device.allocate(head.result_bytes(&lists))?;

        let buffers = LabelBuffers {
            rows: x,
            starts: starts.address(),
            tokens: tokens.address(),
            section_sums: section_sums.address(),
            results: results.address(),
        };
        head.enqueue(self.kernels(), &buffers, rows.len())?;

        let results = self.download_as(Dtype::F32, buffers.results, head.result_bytes(&lists) / size_of::<f32>())?;
        let results: Vec<f32> = results.into_iter().map(|value| value as f32).collect();
        Ok(labels.iter().zip(rows).map(|(labels, row)| head.outputs(&results, &lists, row, labels)).collect())
    }
}

impl LabelCase {
    fn parts(&self) -> Range<usize> {
        parts_of_rank(self.rank, self.world_size)
    }

    /// Returns the token ids of the rank.
    fn tokens(&self) -> Range<usize> {
        let parts = self.parts();
        vocab_part(self.vocab, parts.start).start..vocab_part(self.vocab, parts.end).start
    }

    /// Returns the labels of a row: the tokens on both sides of the rank's ends, then others of the rank. The second
    /// row has none, and the last row has as many as a sequence can have.
    fn labels(&self, row: usize) -> Vec<u32> {
        let tokens = self.tokens();
        let ends = [tokens.end - 1, tokens.start, tokens.end % self.vocab, tokens.start.saturating_sub(1)];
        let others = (row..).map(|number| tokens.start + number * 37 % tokens.len());

        let count = match row {
            1 => 0,
            _ if row + 1 == self.rows => MAX_LABELS,
            _ => 5 + row % 3,
        };
        ends.into_iter().chain(others).take(count).map(|token| token as u32).collect()
    }

    /// Returns the outputs of a row in float64.
    fn reference(&self, x: &[f64], weight: &Sample, labels: &[u32]) -> [f64; LABEL_OUTPUTS] {
        let tokens = self.tokens();
        let logit = |token: usize| {
            let weights = &weight.values[(token - tokens.start) * self.hidden..];
            let product: f64 = x.iter().zip(weights).map(|(x, w)| x * w).sum();
            self.soft_cap.map_or(product, |cap| cap * (product / cap).tanh())
        };

        let mut outputs = [0.0; LABEL_OUTPUTS];
        for (output, label) in outputs.iter_mut().zip(labels.iter().map(|label| *label as usize)) {
            *output = if tokens.contains(&label) { logit(label) } else { 0.0 };
        }
        for part in self.parts() {
            outputs[MAX_LABELS + part] = vocab_part(self.vocab, part).map(|token| logit(token).exp()).sum::<f64>().ln();
        }
        outputs
    }
}
