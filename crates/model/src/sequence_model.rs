//! The forward pass of models whose layers are not in this crate, and that compute each sequence alone.
//!
//! A [`SequenceModel`] knows nothing of steps. This file takes the sequences out of a batch, and spreads them over the
//! threads of the calling rayon pool.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use architecture::Config;
use protocol::checksum::fold;
use protocol::{Partial, Partials};
use rayon::iter::{ParallelBridge as _, ParallelIterator as _};

use crate::Model;
use crate::batch::{ADAPTER_ID_BASE, PackedBatch};
use crate::cache::PoolContents;
use crate::compute::Compute;
use crate::error::Result;
use crate::forward::{Forward, Pending};
use crate::pool_size::PoolSize;
use crate::weights::Weights;

/// A model on the CPU that computes one sequence at a time.
pub trait SequenceModel: Send + Sync {
    /// Returns the logit of each label, in the order of the head's rows.
    ///
    /// # Errors
    /// If the model does not accept the sequence.
    fn logits(&self, ids: &[u32]) -> Result<Vec<f32>>;
}

/// The tensors of a checkpoint, for a [`SequenceModel`] to load.
pub struct TensorFiles(Weights);

/// Computes steps with a [`SequenceModel`].
struct EachAlone {
    model: Box<dyn SequenceModel>,
    outputs: usize,
    /// Index of the score among the logits.
    score_index: usize,
}

/// Returns a sequence that shares its prefix only with its duplicates, so that steps, credits and charges count all of
/// its tokens. It starts with an id of the kind that keeps adapters apart, which is not a token.
pub fn isolate(ids: &[u32]) -> Arc<[u32]> {
    let number = ((hash(ids) >> 33) as u32).max(1);
    [&[ADAPTER_ID_BASE + number], ids].concat().into()
}

fn hash(ids: &[u32]) -> u64 {
    ids.iter().fold(ids.len() as u64, |hash, id| fold(hash, u64::from(*id)))
}

// === impl Model ===

impl Model {
    /// Wraps a model of one rank whose weights are loaded, in f32.
    pub fn from_sequence_model(model: Box<dyn SequenceModel>, config: &Config, compute: &Compute) -> Self {
        Self {
            config: config.clone(),
            step_tokens: compute.step_tokens,
            // the numbers are those of `isolate`, and select nothing
            adapters: usize::MAX,
            has_default_adapter: false,
            weight_bytes: config.parameters() * size_of::<f32>(),
            contents: Mutex::new(PoolContents::new(PoolSize::NONE, false)),
            forward: Box::new(EachAlone { model, outputs: config.outputs(), score_index: config.score_index }),
        }
    }
}

// === impl EachAlone ===

impl EachAlone {
    /// Computes the sequence that ends with a segment. Returns its outputs, the score first, and its checksum.
    fn compute(&self, batch: &PackedBatch, end: usize) -> Result<Partials> {
        let path: Vec<_> = std::iter::successors(Some(end), |&segment| batch.segments[segment].parent).collect();
        let tokens_of = |&segment: &usize| &batch.tokens[batch.segments[segment].rows.clone()];
        let ids: Vec<u32> = path.iter().rev().flat_map(tokens_of).copied().collect();

        let mut logits = self.model.logits(&ids)?;
        if let Some(up_to_score) = logits.get_mut(..=self.score_index) {
            up_to_score.rotate_right(1);
        }

        let mut partials = Partials::empty(self.outputs);
        partials.push(Partial { values: &logits, checksum: hash(&ids) });
        Ok(partials)
    }
}

impl Forward for EachAlone {
    fn submit(&self, batch: &PackedBatch) -> Result<Pending> {
        // With a bridge, a thread that waits inside a matmul starts no second sequence. That bounds the memory.
        let ends = batch.pooled_segments().into_iter().par_bridge();
        let computed = ends.map(|end| Ok((end, self.compute(batch, end)?)));
        let by_end: BTreeMap<_, _> = computed.collect::<Result<_>>()?;

        let mut partials = Partials::empty(self.outputs);
        batch.ends.iter().flat_map(|end| by_end[end].iter()).for_each(|partial| partials.push(partial));
        Ok(Pending::ready(partials))
    }
}

// === impl TensorFiles ===

impl TensorFiles {
    /// Opens safetensors files and reads their headers.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn open(files: &[PathBuf]) -> Result<Self> {
        Weights::open(files).map(Self)
    }

    /// Returns the shape of a tensor, if there is one of this name.
    pub fn shape(&self, name: &str) -> Option<&[usize]> {
        self.0.shape(name)
    }

    /// Reads a tensor as f32.
    ///
    /// # Errors
    /// If the tensor is missing, has another shape, or holds numbers that are not finite.
    pub fn read(&self, name: &str, shape: &[usize]) -> Result<Vec<f32>> {
        self.0.tensor(name, shape)
    }

    /// Returns the names of the tensors that have not been read.
    pub fn unused(&self) -> Vec<String> {
        self.0.unused()
    }
}
