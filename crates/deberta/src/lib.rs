//! Computes the classifier of DeBERTa-v2 and v3 on the CPU, with the layers of candle-transformers. In a dtype of 16
//! bits, the projections and norms of its layers are those of BERT.
//!
//! - [`load`] returns a [`Model`] that computes each sequence alone, without padding. Its bits do not depend on the
//!   batch.
//! - [`numerics()`] describes everything else that they depend on, which includes the processor.

mod attention;
mod classifier;
mod distances;
mod kernels;
mod layer;
mod numerics;
mod settings;
mod tensors;

use std::path::PathBuf;

use architecture::{Bidirectional, Config, Deberta};
use model::{Arithmetic, Compute, EncoderLayer, Model, Result};

use self::classifier::Classifier;
pub use self::numerics::{earlier_numerics, numerics};

/// Loads DeBERTa from its safetensors files. Also returns warnings: the names of tensors that were not used.
///
/// # Errors
/// If the device is not a CPU, or a tensor is missing or invalid.
pub fn load(
    config: &Config,
    settings: &Bidirectional,
    deberta: &Deberta,
    files: &[PathBuf],
    compute: &Compute,
) -> Result<(Model, Vec<String>)> {
    Model::load_encoder(config, files, compute, |files| {
        let mut rounded_layers = Vec::new();
        if compute.arithmetic != Arithmetic::Float {
            for index in 0..config.layers.len() {
                rounded_layers.push(EncoderLayer::load(files, config, settings, index)?);
            }
        }
        tensors::load_with(files, |tensors| Classifier::load(config, settings, deberta, &tensors, rounded_layers))
    })
}
