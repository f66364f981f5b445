//! The check at load: steps that show whether the GPUs of a replica compute what the CPU does.
//!
//! The ranks compute them as [`Pass::LoadCheck`], with the weights, buffers and communicator that they serve with.
//! - A few conversations with a shared prompt must be close to the CPU's results. The CPU computes in f32 or in int8,
//!   and rounds queries and keys as the GPUs do.
//! - So must the logits and the parts of the vocabulary that a language model's head computes from these layers.
//! - In a full step, they and the sequences around them must keep their bits. This covers large matmuls, long tiles and
//!   the overlap of communication and computation.
//! - A conversation must keep its bits after a cached prefix ([`CacheCheck`]).

mod cache;

use std::sync::Arc;

use architecture::{Config, Dtype, ModelShard, Output};
use batch::{ADAPTER_ID_BASE, PackedBatch, Packer};
use collective::{Activations, Solo};
use protocol::{MAX_LABELS, Outputs, Partials};

pub use self::cache::CacheCheck;
use crate::compute::Compute;
use crate::cpu::CpuModel;
use crate::error::Result;
use crate::layers::{Imitation, LanguageHead, Loader};
use crate::pass::{Pass, side_by_side};
use crate::pool_size::PoolSize;
use crate::weight_files::WeightFiles;
use crate::weights::Weights;

/// The steps of the check, and the CPU's results.
#[derive(Debug)]
pub struct LoadCheck {
    /// The conversations, then the sequences that fill the full step around them.
    parts: Vec<Arc<PackedBatch>>,
    full_step: Arc<PackedBatch>,
    /// The outputs of the conversations on the CPU.
    expected: Partials,
    /// Number of features, which are the first outputs.
    hidden: usize,
    /// The conversation that passes through the prefix cache.
    cached_conversation: Vec<u32>,
    has_delta_rules: bool,
}

type Sequences = Vec<Arc<[u32]>>;

/// Number of tokens that the conversations share: more than two blocks of keys.
const PROMPT_TOKENS: usize = 150;
/// Numbers of tokens after the prompt. They end before, at and after the edges of tiles.
const RESPONSE_TOKENS: [usize; 8] = [1, 2, 9, 17, 31, 40, 64, 70];
/// Number of tokens of the conversation with a named adapter.
const ADAPTER_TOKENS: usize = 24;

// === impl LoadCheck ===

impl LoadCheck {
    /// Creates the check for the steps of `compute`. Reads the first layers, and computes them with its arithmetic, on the
    /// threads of the calling rayon pool.
    ///
    /// # Errors
    /// If a tensor is missing or invalid.
    pub fn new(config: &Config, files: &WeightFiles, compute: &Compute) -> Result<Self> {
        let step_tokens = compute.step_tokens;
        let named_adapters = files.unmerged().count() - usize::from(files.has_default());
        let conversations = conversations(config, named_adapters, step_tokens);
        let batch = pack(config, &conversations);
        let expected = compute_on_cpu(config, files, compute, &batch)?;

        // a step is sorted by tokens, so these first tokens put the conversations in its middle
        let room = step_tokens - batch.tokens.len();
        let before = filling(config, 0, room / 2);
        let after = filling(config, config.vocab - 1, room - room / 2);

        let cached_length = cache::MAX_TOKENS.min(step_tokens).min(config.max_positions);
        let parts = [conversations, before, after];
        Ok(Self {
            full_step: Arc::new(pack(config, &parts.concat())),
            parts: parts.iter().filter(|part| !part.is_empty()).map(|part| Arc::new(pack(config, part))).collect(),
            expected,
            hidden: config.hidden,
            cached_conversation: tokens(config, config.vocab / 2, 0).take(cached_length).collect(),
            has_delta_rules: config.delta_rule.is_some(),
        })
    }

    /// Estimates the size of the weights that [`Self::new`] holds at a time, if they are stored in `dtype`.
    ///
    /// # Errors
    /// If the config is invalid.
    pub fn weight_bytes(model_config: &Config, dtype: Dtype) -> Result<usize> {
        let shard = ModelShard::new(&Pass::LoadCheck.config(model_config), 0, 1)?;
        let mut elements = shard.embedding().elements();
        for index in Pass::LoadCheck.layers(model_config) {
            for matrix in shard.layer(index).matrices() {
                elements += matrix.elements();
            }
        }
        Ok(elements * dtype.size())
    }

    /// Returns the steps whose sequences, one after another, are those of the full step. The CPU has computed the first.
    pub fn parts(&self) -> &[Arc<PackedBatch>] {
        &self.parts
    }

    /// Returns the step of the maximum size.
    pub fn full_step(&self) -> &Arc<PackedBatch> {
        &self.full_step
    }

    /// Returns the steps that check a pool. None if the pool or the steps are too small to cache a prefix.
    pub fn cache_check(&self, pool: PoolSize) -> Option<CacheCheck> {
        CacheCheck::new(&self.cached_conversation, pool, self.has_delta_rules)
    }

    /// Returns the root mean square of the distances between these outputs of the first part and the CPU's, each
    /// relative to the length of the CPU's. It is infinite if a number is not finite.
    ///
    /// A single conversation counts with half of its distance, if that is more. The whole would refuse sound GPUs: where
    /// two keys nearly tie in a sharp softmax, rounding alone moves a conversation six times as far as the others.
    pub fn error(&self, outputs: &[Outputs]) -> f64 {
        let pairs = outputs.iter().zip(self.expected.iter());
        let distances: Vec<f64> = pairs.map(|(found, expected)| self.distance(found, expected.values)).collect();
        let mean_square = distances.iter().map(|distance| distance.powi(2)).sum::<f64>() / outputs.len() as f64;
        distances.iter().map(|distance| distance / 2.0).fold(mean_square.sqrt(), f64::max)
    }

    /// Returns the largest such distance between two results of the GPUs.
    pub fn difference(&self, outputs: &[Outputs], expected: &[Outputs]) -> f64 {
        let pairs = outputs.iter().zip(expected);
        pairs.map(|(found, expected)| self.distance(found, &Vec::from_iter(expected.iter()))).fold(0.0, f64::max)
    }

    fn distance(&self, found: &Outputs, expected: &[f32]) -> f64 {
        // features, logits and parts are compared separately, so that the large numbers of one hide no error in another
        let first_part = self.hidden + MAX_LABELS;
        let groups = [0..self.hidden, self.hidden..first_part, first_part..self.expected.outputs()];

        let mut error: f64 = 0.0;
        for group in groups {
            let Some(expected) = expected.get(group.clone()) else { continue };
            error = error.max(relative_distance(found.iter().skip(group.start), expected));
        }
        error
    }
}

fn relative_distance(found: impl Iterator<Item = f32>, expected: &[f32]) -> f64 {
    let square = |value: f32| f64::from(value).powi(2);
    let distance: f64 = found.zip(expected).map(|(found, expected)| square(found - expected)).sum();
    let length: f64 = expected.iter().copied().map(square).sum();

    let relative = if distance == 0.0 { 0.0 } else { (distance / length).sqrt() };
    // `f64::max` would ignore NaN
    if relative.is_nan() { f64::INFINITY } else { relative }
}

fn compute_on_cpu(
    model_config: &Config,
    files: &WeightFiles,
    compute: &Compute,
    batch: &PackedBatch,
) -> Result<Partials> {
    let config = Pass::LoadCheck.config(model_config);
    let shard = ModelShard::new(&config, 0, 1)?;
    let language_shard =
        if model_config.output == Output::Labels { Some(ModelShard::new(model_config, 0, 1)?) } else { None };
    let (weights, adapted) = Weights::open_variants(language_shard.as_ref().unwrap_or(&shard), files)?;
    let weights = weights.with_arithmetic(&shard, compute.arithmetic);

    let loader = Loader { shard, weights: &weights, adapted: &adapted, collective: Arc::new(Solo) };
    let model = CpuModel::load(&loader, &Pass::LoadCheck.layers(&config))?;
    let model = model.imitating(Imitation { pass: Pass::LoadCheck, dtype: compute.dtype });
    let features =
        if files.has_default() { model.forward(&batch.with_default_adapter()) } else { model.forward(batch) }?;
    drop(model);

    let Some(language_shard) = language_shard else { return Ok(features) };
    let rows = Activations::new(features.clone().into_parts().0, config.hidden);
    let row_of: Vec<usize> = (0..features.len()).collect();
    let labels = LanguageHead::load(&language_shard, &weights)?.forward(&[rows], &row_of, &batch.labels)?;
    Ok(side_by_side(&features, &labels))
}

/// Returns the conversations that the CPU computes too: as many as fit into a step.
fn conversations(config: &Config, named_adapters: usize, step_tokens: usize) -> Sequences {
    let max_length = step_tokens.min(config.max_positions);
    let middle = config.vocab / 2;
    let prompt: Vec<_> = tokens(config, middle, 0).take(PROMPT_TOKENS.min(max_length * 2 / 3)).collect();

    let mut candidates = Vec::new();
    for (seed, length) in (1..).zip(RESPONSE_TOKENS) {
        let response = tokens(config, (middle + seed) % config.vocab, seed).take(length);
        candidates.push(prompt.iter().copied().chain(response).collect());
    }
    if named_adapters > 0 {
        let adapter_id = ADAPTER_ID_BASE + named_adapters as u32;
        let ids = std::iter::once(adapter_id).chain(tokens(config, middle, 0).take(ADAPTER_TOKENS));
        candidates.insert(1, ids.collect::<Arc<[u32]>>());
    }

    let mut packer = Packer::default();
    candidates.retain(|ids| {
        let fits = ids.len() <= max_length && packer.fits(ids, step_tokens);
        if fits {
            packer.push(Arc::clone(ids));
        }
        fits
    });
    candidates
}

/// Returns sequences of `count` tokens in all that begin with the token `first`.
fn filling(config: &Config, first: usize, count: usize) -> Sequences {
    let starts = (0..count).step_by(config.max_positions);
    let length = |start: usize| config.max_positions.min(count - start);
    starts.enumerate().map(|(seed, start)| tokens(config, first, seed).take(length(start)).collect()).collect()
}

/// Returns the token `first`, and then tokens from all over the vocabulary. Each seed gives others.
fn tokens(config: &Config, first: usize, seed: usize) -> impl Iterator<Item = u32> {
    // Knuth's multiplicative hash, with the golden ratio
    let hash = move |position: u64| (position + ((seed as u64) << 20)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    let vocab = config.vocab as u64;
    std::iter::once(first as u32).chain((1..).map(move |position| (hash(position) % vocab) as u32))
}

/// Packs a step. For a language model, each sequence has labels from all over the vocabulary that depend on its length.
fn pack(config: &Config, sequences: &[Arc<[u32]>]) -> PackedBatch {
    let mut packer = Packer::default();
    for sequence in sequences {
        packer.push(Arc::clone(sequence));
    }

    let mut batch = packer.pack();
    if config.output == Output::Labels {
        let labels = |ids: &Arc<[u32]>| tokens(config, config.vocab - 1, ids.len()).take(MAX_LABELS).collect();
        batch.labels = sequences.iter().map(labels).collect();
    }
    batch
}

#[cfg(test)]
mod tests;
