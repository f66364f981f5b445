//! Matrices in the memory of this process that several models use. Replicas, ranks and versions that need the same part
//! of the same file read it once. It is freed with the last of them.
//!
//! A file counts as the same if its inode, length and time of change are. A matrix that an adapter was merged into
//! belongs to one model only.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError, Weak};

use architecture::{MatrixSlice, Rows};

use super::Weights;
use super::file::FileStamp;
use super::names::plain;
use crate::error::Result;
use crate::ops::{PackedWeights, WeightValues};

/// Matrices for the matmul.
static PACKED: SharedMatrices<PackedWeights> = LazyLock::new(Mutex::default);
/// Matrices in stored order.
static STORED: SharedMatrices<WeightValues> = LazyLock::new(Mutex::default);

/// Matrices by their keys. The inner lock is held while a matrix is read, so that others wait for it.
type SharedMatrices<T> = LazyLock<Mutex<HashMap<MatrixKey, Arc<Mutex<Weak<T>>>>>>;

/// The identity of a slice of a stored matrix.
#[derive(PartialEq, Eq, Hash)]
struct MatrixKey {
    file: FileStamp,
    /// Position of the matrix in the file.
    start: u64,
    rows: Rows,
    columns: Range<usize>,
}

impl Weights {
    /// Returns a slice as [`packed`](Self::packed) does, with this number of leaves. A slice always has the same
    /// number. Reads it only if no model in this process has it.
    pub(crate) fn shared_packed(&self, slice: &MatrixSlice, leaves: usize) -> Result<Arc<PackedWeights>> {
        let read = || self.packed(slice).map(|weights| weights.with_leaves(leaves));
        match self.key(slice)? {
            Some(key) => get_or_read(&PACKED, key, read),
            None => read().map(Arc::new),
        }
    }

    /// Returns a whole matrix as [`matrix_as_stored`](Self::matrix_as_stored) does. Reads it only if no model in this
    /// process has it.
    pub(crate) fn shared_as_stored(&self, slice: &MatrixSlice) -> Result<Arc<WeightValues>> {
        let read = || self.matrix_as_stored(&slice.name, slice.shape);
        match self.key(slice)? {
            Some(key) => get_or_read(&STORED, key, read),
            None => read().map(Arc::new),
        }
    }

    /// Returns true if a model in this process has this slice.
    pub(super) fn is_loaded(&self, slice: &MatrixSlice) -> Result<bool> {
        let Some(key) = self.key(slice)? else { return Ok(false) };
        Ok(is_in_use(&PACKED, &key) || is_in_use(&STORED, &key))
    }

    /// Returns the key of a slice; None if an adapter is merged into the matrix.
    fn key(&self, slice: &MatrixSlice) -> Result<Option<MatrixKey>> {
        let tensor = self.find(&slice.name, &slice.shape)?;
        if self.updates.contains_key(plain(&slice.name)) {
            return Ok(None);
        }

        let file = tensor.file.stamp();
        Ok(Some(MatrixKey {
            file,
            start: tensor.stored.start,
            rows: slice.rows.clone(),
            columns: slice.columns.clone(),
        }))
    }
}

/// Returns the matrix with this key, and reads it if no model has it.
fn get_or_read<T>(matrices: &SharedMatrices<T>, key: MatrixKey, read: impl FnOnce() -> Result<T>) -> Result<Arc<T>> {
    let entry = {
        let mut matrices = lock(matrices);
        // forget matrices that are neither in use nor being read
        matrices.retain(|_, entry| Arc::strong_count(entry) > 1 || lock(entry).strong_count() > 0);
        Arc::clone(matrices.entry(key).or_default())
    };

    let mut entry = lock(&entry);
    if let Some(loaded) = entry.upgrade() {
        return Ok(loaded);
    }

    let loaded = Arc::new(read()?);
    *entry = Arc::downgrade(&loaded);
    Ok(loaded)
}

fn is_in_use<T>(matrices: &SharedMatrices<T>, key: &MatrixKey) -> bool {
    let entry = lock(matrices).get(key).cloned();
    entry.is_some_and(|entry| lock(&entry).strong_count() > 0)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
