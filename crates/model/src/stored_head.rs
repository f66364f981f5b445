//! Describes the reward head of a checkpoint, without loading the model.

use std::path::PathBuf;

use architecture::{Config, ModelShard, heads};

use crate::error::Result;
use crate::layers::ScoreHead;
use crate::weight_files::AdapterFiles;
use crate::weights::Weights;

/// Returns the name of the reward head of a base with an adapter, followed by its tensors. Returns None if the output
/// is features.
///
/// # Errors
/// Those of loading the head: the files have none, or another one than expected. Those of applying the adapter.
pub fn describe_head(config: &Config, base: &[PathBuf], adapter: Option<&AdapterFiles>) -> Result<Option<String>> {
    let shard = ModelShard::new(config, 0, 1)?;
    let Some(slice) = shard.head() else { return Ok(None) };
    let weights = Weights::open_model(&shard, base, adapter)?;
    weights.check_head(&slice)?;

    let description = weights.describe_head(weights.head().unwrap_or(&heads::LINEAR))?;
    // heads of the same tensors may have other shapes
    ScoreHead::load(&shard, 0..config.hidden, &weights)?;
    Ok(Some(description))
}
