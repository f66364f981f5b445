//! Writes safetensors files. A file is written beside the old one and then takes its place, so that there is a whole
//! one at any time.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fs::{self, File};
use std::path::Path;

use safetensors::SafeTensorError;
use safetensors::tensor::{Dtype, View};

use super::error::{Cause, RunError};
use crate::parameters::NamedTensor;

/// A tensor in the form that the safetensors crate writes.
struct F32Tensor<'a> {
    shape: &'a [usize],
    values: Vec<f32>,
}

/// Replaces a file. `name_prefix` is added to the names of the tensors.
pub(super) fn write(
    path: &Path,
    name_prefix: &str,
    tensors: &[NamedTensor],
    metadata: HashMap<String, String>,
) -> Result<(), RunError> {
    let new_path = path.with_extension("new");
    let replaced = create(&new_path, name_prefix, tensors, metadata).and_then(|()| Ok(fs::rename(&new_path, path)?));

    replaced.map_err(|source| {
        // the first error is the one to report
        let _ = fs::remove_file(&new_path);
        RunError::Write { path: path.to_owned(), source }
    })
}

fn create(
    path: &Path,
    name_prefix: &str,
    tensors: &[NamedTensor],
    metadata: HashMap<String, String>,
) -> Result<(), Cause> {
    // safetensors creates files that others cannot read, so the default permissions are put back
    let permissions = File::create(path)?.metadata()?.permissions();

    let mut views = Vec::with_capacity(tensors.len());
    for tensor in tensors {
        let view = F32Tensor { shape: tensor.shape(), values: tensor.values()? };
        views.push((format!("{name_prefix}{}", tensor.name), view));
    }

    match safetensors::serialize_to_file(views, Some(metadata), path) {
        Ok(()) => Ok(fs::set_permissions(path, permissions)?),
        // this error repeats the text of its cause
        Err(SafeTensorError::IoError(cause)) => Err(cause.into()),
        Err(error) => Err(error.into()),
    }
}

/// Converts numbers to little-endian bytes.
pub(super) fn to_bytes(values: &[f32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_le_bytes()).collect()
}

/// Converts little-endian bytes to numbers.
pub(super) fn from_bytes(bytes: &[u8]) -> Vec<f32> {
    let (chunks, _remainder) = bytes.as_chunks();
    chunks.iter().map(|chunk| f32::from_le_bytes(*chunk)).collect()
}

// === impl F32Tensor ===

impl View for F32Tensor<'_> {
    fn dtype(&self) -> Dtype {
        Dtype::F32
    }

    fn shape(&self) -> &[usize] {
        self.shape
    }

    fn data(&self) -> Cow<'_, [u8]> {
        to_bytes(&self.values).into()
    }

    fn data_len(&self) -> usize {
        size_of_val(self.values.as_slice())
    }
}
