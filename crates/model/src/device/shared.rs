//! Matrices in the memory of a device that several models use, such as a base and the versions that have an adapter
//! beside it. A matrix is held once for each device and format, and is freed with the last model that uses it.
//!
//! Versions have their own queues, so a matrix is shared only when its copy to the device is complete.

use std::sync::{Arc, OnceLock};

use architecture::ModelShard;
use parking_lot::Mutex;

use super::original::{Original, PanelSource};
use super::source::WeightSource;
use super::{Device, DeviceAddress, Memory};
use crate::compute::{Compute, Device as DeviceKind};
use crate::error::Result;
use crate::footprint::matrix_bytes;
use crate::weights::shared::{MatrixKey, SharedMatrices};
use crate::weights::{DeviceMatrix, MatrixFormat};

static MATRICES: SharedMatrices<(DeviceKind, ContentKey), MatrixMemory> = SharedMatrices::new();
static ORIGINALS: SharedMatrices<ContentKey, Original> = SharedMatrices::new();

/// The memory of a matrix. The first model that needs its numbers fills it.
pub(super) struct MatrixMemory {
    memory: Arc<Memory>,
    key: Option<ContentKey>,
    /// The lock is held while the matrix is read, so that others wait for it.
    is_filled: Mutex<bool>,
    /// Set if other devices copy the matrix from here.
    original: OnceLock<Arc<Original>>,
}

/// The identity of the bytes of a matrix, on any device.
#[derive(Clone, PartialEq, Eq, Hash)]
struct ContentKey {
    format: MatrixFormat,
    slices: Vec<MatrixKey>,
    rows: usize,
}

/// A function that writes a matrix to an address. The matrix must be complete when it returns, because other models read
/// it from their own queues.
type Upload<'a> = &'a dyn Fn(DeviceAddress, PanelSource<'_>) -> Result<()>;

impl MatrixMemory {
    /// Returns the memory of a matrix. Calls `allocate` only if no model on the device has it.
    pub(super) fn get_or_allocate(
        matrix: &DeviceMatrix,
        source: WeightSource<'_>,
        compute: &Compute,
        allocate: impl FnOnce() -> Result<Memory>,
    ) -> Result<Arc<Self>> {
        let key = key(matrix, source, compute)?;
        let create = || {
            let memory = Arc::new(allocate()?);
            Ok(Self { memory, key: key.clone(), is_filled: Mutex::new(false), original: OnceLock::new() })
        };
        match &key {
            Some(key) => MATRICES.get_or_read((compute.device, key.clone()), create),
            None => create().map(Arc::new),
        }
    }

    /// Calls `upload` unless another model has, and returns a share in the memory.
    pub(super) fn fill_once(self: &Arc<Self>, device: &dyn Device, upload: Upload<'_>) -> Result<Memory> {
        let mut is_filled = self.is_filled.lock();
        if !*is_filled {
            self.fill(device, upload)?;
            *is_filled = true;
        }
        Ok(Memory::new(self.memory.address(), self.memory.bytes(), Box::new(Arc::clone(self))))
    }

    /// Copies the matrix from another device, or reads it and becomes the original.
    fn fill(&self, device: &dyn Device, upload: Upload<'_>) -> Result<()> {
        let to = self.memory.address();
        let Some((key, reader)) = self.key.clone().zip(device.memory_reader()) else {
            return upload(to, PanelSource::File);
        };

        let original = ORIGINALS.get_or_read(key, || {
            let mut original = Original::new(reader, Arc::clone(&self.memory));
            upload(to, PanelSource::FileFor(&mut original))?;
            Ok(original)
        })?;
        if !original.is_in(&self.memory) {
            return upload(to, PanelSource::CopyOf(&original));
        }
        self.original.get_or_init(|| original);
        Ok(())
    }
}

/// Returns the size of those matrices of a shard that other models have on the device already.
pub(crate) fn loaded_bytes(shard: &ModelShard, source: WeightSource<'_>, compute: &Compute) -> Result<usize> {
    let mut bytes = 0;
    for matrix in DeviceMatrix::all(shard) {
        if key(&matrix, source, compute)?.is_some_and(|key| MATRICES.is_in_use(&(compute.device, key))) {
            bytes += matrix_bytes(&matrix, compute);
        }
    }
    Ok(bytes)
}

/// Returns the key of a matrix. None if it is random, and so belongs to one model only.
fn key(matrix: &DeviceMatrix, source: WeightSource<'_>, compute: &Compute) -> Result<Option<ContentKey>> {
    match source {
        WeightSource::Files { weights, .. } => {
            let slices = matrix.slices.iter().map(|slice| weights.key(slice)).collect::<Result<_>>()?;
            Ok(Some(ContentKey { format: matrix.format(compute), slices, rows: matrix.rows }))
        }
        #[cfg(feature = "trial")]
        WeightSource::Random { .. } => Ok(None),
    }
}
