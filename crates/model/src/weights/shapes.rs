//! The names and shapes of a checkpoint's tensors, from the headers of its files or from its index.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::Weights;
use super::adapter::AdapterTensors;
use super::names::TensorNames;
use crate::error::Result;
use crate::weight_files::AdapterFiles;

/// The shapes of tensors, by their names in transformers without the prefix of the backbone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TensorShapes(pub BTreeMap<String, Vec<usize>>);

impl TensorShapes {
    /// Reads the tensors of a model.
    ///
    /// # Errors
    /// If a header cannot be read.
    pub fn from_model(files: &[PathBuf]) -> Result<Self> {
        let weights = Weights::open(files)?;
        let shape = |name: &String| (name.clone(), weights.shape(name).unwrap_or_default().to_vec());
        Ok(Self(weights.names.plain_names().map(shape).collect()))
    }

    /// Lists the tensors that an index names. Their shapes are empty.
    pub fn from_index(stored: &[String]) -> Self {
        Self(TensorNames::new(stored.iter()).plain_names().map(|name| (name.clone(), Vec::new())).collect())
    }

    /// Reads the whole tensors of an adapter, which replace those of its base.
    ///
    /// # Errors
    /// If a header cannot be read, or has a tensor of a kind that is not implemented.
    pub fn from_adapter(adapter: &AdapterFiles) -> Result<Self> {
        let replacements = AdapterTensors::open(adapter)?.replacements.into_iter();
        Ok(Self(replacements.map(|(name, tensor)| (name, tensor.stored.shape)).collect()))
    }

    /// Returns the number of rows of a tensor, which has its name in transformers.
    pub fn rows(&self, name: &str) -> Option<usize> {
        self.0.get(super::names::plain(name))?.first().copied()
    }
}
