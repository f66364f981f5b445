//! Writes safetensors files. A file is written beside the old one and then takes its place, so that there is a whole
//! one at any time.

use std::collections::HashMap;
use std::fs::{self, File};
use std::path::Path;

use checkpoint::RawTensor;
use safetensors::tensor::TensorView;
use safetensors::{SafeTensorError, View};

use super::error::{Cause, RunError};
use crate::parameters::NamedTensor;

/// Converts a tensor to the form in which it is stored.
pub(super) fn encode(tensor: &NamedTensor) -> Result<RawTensor, RunError> {
    let bytes = to_bytes(&tensor.values()?);
    Ok(RawTensor { name: tensor.name.clone(), dtype: "F32".into(), shape: tensor.shape().into(), bytes })
}

/// Returns stored tensors in the form in which they are written.
pub(super) fn views(tensors: &[RawTensor]) -> Result<Vec<(&str, TensorView<'_>)>, RunError> {
    let mut views = Vec::with_capacity(tensors.len());
    for RawTensor { name, dtype, shape, bytes } in tensors {
        let dtype = serde_json::from_value(dtype.as_str().into())?;
        views.push((name.as_str(), TensorView::new(dtype, shape.clone(), bytes)?));
    }
    Ok(views)
}

/// Replaces a file.
pub(super) fn write(
    path: &Path,
    tensors: Vec<(&str, impl View)>,
    metadata: HashMap<String, String>,
) -> Result<(), RunError> {
    let new_path = path.with_extension("new");
    let replaced = create(&new_path, tensors, metadata).and_then(|()| Ok(fs::rename(&new_path, path)?));

    replaced.map_err(|source| {
        // the first error is the one to report
        let _ = fs::remove_file(&new_path);
        RunError::Write { path: path.to_owned(), source }
    })
}

fn create(path: &Path, tensors: Vec<(&str, impl View)>, metadata: HashMap<String, String>) -> Result<(), Cause> {
    // safetensors creates files that others cannot read, so the default permissions are put back
    let permissions = File::create(path)?.metadata()?.permissions();

    match safetensors::serialize_to_file(tensors, Some(metadata), path) {
        Ok(()) => Ok(fs::set_permissions(path, permissions)?),
        // this error repeats the text of its cause
        Err(SafeTensorError::IoError(cause)) => Err(cause.into()),
        Err(error) => Err(error.into()),
    }
}

/// Converts numbers to little-endian bytes.
pub(super) fn to_bytes(values: &[f32]) -> Vec<u8> {
    values.iter().map(|value| value.to_le_bytes()).collect::<Vec<_>>().into_flattened()
}

/// Converts little-endian bytes to numbers.
pub(super) fn from_bytes(bytes: &[u8]) -> Vec<f32> {
    let (chunks, _remainder) = bytes.as_chunks();
    chunks.iter().map(|chunk| f32::from_le_bytes(*chunk)).collect()
}
