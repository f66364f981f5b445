//! Computes encoder models on the CPU, with the layers of candle-transformers: the classifiers of BERT, RoBERTa,
//! XLM-RoBERTa and DeBERTa-v2/v3. Their attention is bidirectional, so conversations share no prefix.
//!
//! - [`load`] returns a [`Model`] that computes each sequence alone, without padding. Its bits do not depend on the
//!   batch.
//! - [`numerics()`] describes everything else that they depend on, which includes the processor.

mod classifier;
mod numerics;
mod settings;
mod tensors;

use std::path::PathBuf;

use architecture::{Bidirectional, Config};
use model::{Compute, Model, Result, TensorFiles};

use self::classifier::Classifier;
pub use self::numerics::numerics;

/// Ends of the names of tensors that older versions of transformers have saved, and that no classifier reads.
const IGNORED_TENSORS: [&str; 4] = [
    "embeddings.position_ids",
    "embeddings.token_type_ids",
    "roberta.pooler.dense.weight",
    "roberta.pooler.dense.bias",
];

/// Loads an encoder model from its safetensors files. Also returns warnings: the names of tensors that were not used.
///
/// # Errors
/// If a tensor is missing or invalid.
pub fn load(
    config: &Config,
    settings: &Bidirectional,
    files: &[PathBuf],
    compute: &Compute,
) -> Result<(Model, Vec<String>)> {
    let files = TensorFiles::open(files)?;
    let classifier = tensors::load_with(&files, |tensors| Classifier::load(config, settings, &tensors))?;

    let mut unused = files.unused();
    unused.retain(|name| !IGNORED_TENSORS.iter().any(|ignored| name.ends_with(ignored)));
    let warnings = unused.iter().map(|name| format!("tensor {name} is not used by this model")).collect();
    Ok((Model::from_sequence_model(Box::new(classifier), config, compute), warnings))
}
