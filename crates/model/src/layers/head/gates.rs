//! Heads that read the prompt. A step reads the prompt's row of each sequence like any other read position, so every
//! device supports them. The head computes the values of a response and those of a prompt for each row, and [`Gates`]
//! combines those of a sequence and its prompt.

use architecture::{Config, HeadFormula};
use batch::PackedBatch;
use protocol::checksum::fold;
use protocol::{Partial, Partials};

use super::{dot, preference};

/// The sequences of a step, each with the read position in its prompt.
pub(crate) struct Gates {
    /// Index of the prompt's row among all rows that are read. None: the sequence has no response.
    prompts: Vec<Option<usize>>,
    /// Number of outputs of a sequence.
    outputs: usize,
    /// True if the outputs are a vector and its weights, instead of a score and its objectives.
    is_preference: bool,
}

// === impl Gates ===

impl Gates {
    /// Adds the prompt's row of each sequence to the read positions of a batch.
    pub(crate) fn new(batch: &PackedBatch, config: &Config, response_start: &[u32]) -> (Self, PackedBatch) {
        let mut rows = Vec::new();
        let mut prompts = Vec::with_capacity(batch.ends.len());
        for start in batch.last_occurrences(response_start) {
            prompts.push(start.map(|_| batch.ends.len() + rows.len()));
            rows.extend(start);
        }

        let is_preference = config.head.is_some_and(|head| matches!(head.formula, HeadFormula::Preference { .. }));
        (Self { prompts, outputs: config.outputs(), is_preference }, batch.clone().with_read_rows(&rows))
    }

    /// Returns the outputs of each sequence, from the results of all rows that were read. A sequence without a response
    /// has no finite score.
    pub(crate) fn combine(&self, rows: &Partials) -> Partials {
        let mut combined = Partials::empty(self.outputs);
        for (response, prompt) in rows.iter().zip(&self.prompts) {
            let prompt = prompt.and_then(|prompt| rows.get(prompt));
            let values = match prompt {
                Some(prompt) if self.is_preference => preference::combine(response.values, prompt.values),
                Some(prompt) => weight_objectives(response.values, prompt.values),
                // the canary has no response, and its bits should still depend on the row
                None => [&[f32::NAN], &response.values[..self.outputs - 1]].concat(),
            };
            let checksum = prompt.map_or(response.checksum, |prompt| fold(response.checksum, prompt.checksum));
            combined.push(Partial { values: &values, checksum });
        }
        combined
    }
}

/// Returns the score and the objectives of a response. Each row has the objectives, and then their coefficients.
fn weight_objectives(response: &[f32], prompt: &[f32]) -> Vec<f32> {
    let count = response.len() / 2;
    let objectives = &response[..count];
    [&[dot(objectives, &prompt[count..]) as f32], objectives].concat()
}
