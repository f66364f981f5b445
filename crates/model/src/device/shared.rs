//! Matrices in the memory of a device that several models use, such as a base and the versions that have an adapter
//! beside it. A matrix is read once for each device and dtype, and is freed with the last model that uses it.
//!
//! Versions have their own queues, so a matrix is shared only when its copy to the device is complete.

use std::sync::{Arc, Mutex, PoisonError};

use architecture::{Dtype, ModelShard};

use super::source::WeightSource;
use super::{DeviceAddress, Memory};
use crate::compute::{Compute, Device};
use crate::error::Result;
use crate::footprint::matrix_bytes;
use crate::weights::DeviceMatrix;
use crate::weights::shared::{MatrixKey, SharedMatrices};

static MATRICES: SharedMatrices<DeviceMatrixKey, MatrixMemory> = SharedMatrices::new();

/// The memory of a matrix. The first model that needs its numbers fills it.
pub(super) struct MatrixMemory {
    memory: Memory,
    /// The lock is held while the matrix is read, so that others wait for it.
    is_filled: Mutex<bool>,
}

/// The identity of a matrix in the memory of a device.
#[derive(PartialEq, Eq, Hash)]
struct DeviceMatrixKey {
    device: Device,
    dtype: Dtype,
    slices: Vec<MatrixKey>,
    rows: usize,
}

impl MatrixMemory {
    /// Returns the memory of a matrix. Calls `allocate` only if no model on the device has it.
    pub(super) fn get_or_allocate(
        matrix: &DeviceMatrix,
        source: WeightSource<'_>,
        compute: &Compute,
        allocate: impl FnOnce() -> Result<Memory>,
    ) -> Result<Arc<Self>> {
        let create = || Ok(Self { memory: allocate()?, is_filled: Mutex::new(false) });
        match key(matrix, source, compute)? {
            Some(key) => MATRICES.get_or_read(key, create),
            None => create().map(Arc::new),
        }
    }

    /// Calls `fill` unless another model has, and returns a share in the memory. The matrix must be complete when `fill`
    /// returns, because other models read it from their own queues.
    pub(super) fn fill_once(self: &Arc<Self>, fill: impl FnOnce(DeviceAddress) -> Result<()>) -> Result<Memory> {
        let mut is_filled = self.is_filled.lock().unwrap_or_else(PoisonError::into_inner);
        if !*is_filled {
            fill(self.memory.address())?;
            *is_filled = true;
        }
        Ok(Memory::new(self.memory.address(), self.memory.bytes(), Box::new(Arc::clone(self))))
    }
}

/// Returns the size of those matrices of a shard that other models have on the device already.
pub(crate) fn loaded_bytes(shard: &ModelShard, source: WeightSource<'_>, compute: &Compute) -> Result<usize> {
    let mut bytes = 0;
    for matrix in DeviceMatrix::all(shard) {
        if key(&matrix, source, compute)?.is_some_and(|key| MATRICES.is_in_use(&key)) {
            bytes += matrix_bytes(&matrix, compute.dtype.size());
        }
    }
    Ok(bytes)
}

/// Returns the key of a matrix. None if it is random, and so belongs to one model only.
fn key(matrix: &DeviceMatrix, source: WeightSource<'_>, compute: &Compute) -> Result<Option<DeviceMatrixKey>> {
    match source {
        WeightSource::Files { weights, .. } => {
            let slices = matrix.slices.iter().map(|slice| weights.key(slice)).collect::<Result<_>>()?;
            Ok(Some(DeviceMatrixKey { device: compute.device, dtype: compute.dtype, slices, rows: matrix.rows }))
        }
        #[cfg(feature = "trial")]
        WeightSource::Random { .. } => Ok(None),
    }
}
