//! Reads slices of tensors in their stored layout, [out, in], and in the dtype of a device, as a GPU's matmul needs
//! them.

use architecture::{Dtype, MatrixSlice};
use rayon::prelude::*;
use safetensors::Dtype as FileDtype;

use super::convert::{all_finite, convert};
use super::names::plain;
use super::reader::READ_BYTES;
use super::{AdapterRanks, Weights};
use crate::error::Result;
use crate::numbers::to_bytes;

/// Number of bytes that are read for one copy to the device.
pub(crate) const PANEL_BYTES: usize = 16 * READ_BYTES;
/// Smallest number that rounds to infinity in f16.
const F16_OVERFLOW: f32 = 65520.0;

/// A function that fills a buffer.
pub(crate) type FillBuffer<'a> = &'a mut dyn FnMut(&mut [u8]) -> Result<()>;

/// A function that receives a range of a slice: its offset in bytes, its length, and a function that reads it.
pub(crate) type RangeSink<'a> = &'a mut dyn FnMut(usize, usize, FillBuffer<'_>) -> Result<()>;

/// An adapter's update of a slice of a matrix. The rank is padded with zeros.
pub(crate) struct StoredUpdate {
    /// A, [rank, in].
    pub(crate) a: Vec<f32>,
    /// B times the scale, [out, rank].
    pub(crate) b: Vec<f32>,
    pub(crate) rank: usize,
}

impl Weights {
    /// Returns the ranks of the adapter that is applied to these weights.
    pub(crate) fn adapter_ranks(&self) -> AdapterRanks {
        AdapterRanks::PerMatrix(self.updates.iter().map(|(name, update)| (name.clone(), update.rank)).collect())
    }

    /// Returns the adapter's update of a slice, if there is one. Its rank is a multiple of `rank_step`.
    pub(crate) fn stored_update(&self, slice: &MatrixSlice, rank_step: usize) -> Option<StoredUpdate> {
        let update = self.updates.get(plain(&slice.name))?;
        let rank = update.rank.next_multiple_of(rank_step);

        let rows = update.a.chunks_exact(update.a.len() / update.rank);
        let mut a: Vec<f32> = rows.flat_map(|row| &row[slice.columns.clone()]).copied().collect();
        a.resize(rank * slice.columns.len(), 0.0);

        let mut b = vec![0.0; slice.rows.count() * rank];
        let rows = slice.rows.pieces(usize::MAX).flat_map(|(rows, _)| rows);
        for (row, to) in rows.zip(b.chunks_exact_mut(rank)) {
            let row = &update.b[row * update.rank..][..update.rank];
            to.iter_mut().zip(row).for_each(|(to, &value)| *to = value as f32);
        }
        Some(StoredUpdate { a, b, rank })
    }

    /// Returns the adapter's updates of slices with the same columns as one update with `outputs` outputs: those of the
    /// slices side by side, then zeros. Its rank is the sum of theirs. None if the adapter changes none of them.
    pub(crate) fn joined_update(
        &self,
        slices: &[&MatrixSlice],
        rank_step: usize,
        outputs: usize,
    ) -> Option<StoredUpdate> {
        let updates: Vec<_> = slices.iter().map(|slice| self.stored_update(slice, rank_step)).collect();
        let rank: usize = updates.iter().flatten().map(|update| update.rank).sum();
        if rank == 0 {
            return None;
        }

        // the matrices A are stacked, and the matrices B are blocks on a diagonal
        let mut joined = StoredUpdate { a: Vec::new(), b: vec![0.0; outputs * rank], rank };
        let mut first_row = 0;
        let mut first_column = 0;
        for (slice, update) in slices.iter().zip(updates) {
            if let Some(update) = update {
                let rows = joined.b.chunks_exact_mut(rank).skip(first_row);
                for (to, from) in rows.zip(update.b.chunks_exact(update.rank)) {
                    to[first_column..][..update.rank].copy_from_slice(from);
                }
                joined.a.extend(update.a);
                first_column += update.rank;
            }
            first_row += slice.rows.count();
        }
        Some(joined)
    }

    /// Reads a slice in order and converts it to `dtype`. Passes each range to `sink`, which chooses the buffer to read
    /// into.
    ///
    /// # Errors
    /// If the tensor is missing or truncated, has the wrong shape, or holds a number that is not finite. Errors of
    /// `sink`.
    pub(crate) fn read_for_device(&self, slice: &MatrixSlice, dtype: Dtype, sink: RangeSink<'_>) -> Result<()> {
        let tensor = self.find(&slice.name, &slice.shape)?;
        let file_dtype = tensor.stored.dtype;
        let update = self.updates.get(plain(&slice.name));

        let file_row_bytes = slice.columns.len() * tensor.stored.element_bytes();
        let device_row_bytes = slice.columns.len() * dtype.size();
        let panel_rows = (PANEL_BYTES / file_row_bytes.max(1)).max(1);

        let mut panel = Vec::new();
        for (rows, rows_before) in slice.rows.pieces(panel_rows) {
            let mut is_read = false;
            let mut read = |to: &mut [u8]| {
                is_read = true;
                if update.is_none() && is_same_format(file_dtype, dtype) {
                    // only one thread reads, and limits the speed of a load, so all threads share the check
                    tensor.read_panel(slice, rows.start, to, |_| true)?;
                    let is_finite = to.par_chunks(READ_BYTES).all(|chunk| all_finite(file_dtype, chunk));
                    return if is_finite { Ok(()) } else { Err(tensor.not_finite()) };
                }

                panel.resize(rows.len() * file_row_bytes, 0);
                tensor.read_panel(slice, rows.start, &mut panel, |_| true)?;
                let is_finite = match update {
                    Some(update) => {
                        let merged = tensor.merge(update, &panel, &rows, &slice.columns);
                        convert_to(dtype, FileDtype::F32, &merged, to)
                    }
                    None => convert_to(dtype, file_dtype, &panel, to),
                };
                if is_finite { Ok(()) } else { Err(tensor.not_finite()) }
            };
            sink(rows_before * device_row_bytes, rows.len() * device_row_bytes, &mut read)?;

            // a copy from another GPU is progress too
            if !is_read {
                tensor.file.progress.count_read(rows.len() * file_row_bytes);
            }
        }
        Ok(())
    }
}

/// Converts stored numbers to `dtype`. Returns false if one of them is not finite, before or after the conversion.
fn convert_to(dtype: Dtype, file_dtype: FileDtype, from: &[u8], to: &mut [u8]) -> bool {
    let element_bytes = file_dtype.bitsize() / 8;
    let chunk_elements = READ_BYTES / 4;
    let chunks = from.par_chunks(chunk_elements * element_bytes).zip(to.par_chunks_mut(chunk_elements * dtype.size()));

    let results = chunks.map(|(from, to)| {
        let mut values = vec![0.0; from.len() / element_bytes];
        let is_finite = convert(file_dtype, from, &mut values);
        to.copy_from_slice(&to_bytes(dtype, values.iter().copied()));
        is_finite && (dtype != Dtype::F16 || values.iter().all(|x| x.abs() < F16_OVERFLOW))
    });
    results.reduce(|| true, |a, b| a && b)
}

fn is_same_format(file_dtype: FileDtype, dtype: Dtype) -> bool {
    matches!(
        (file_dtype, dtype),
        (FileDtype::F32, Dtype::F32) | (FileDtype::F16, Dtype::F16) | (FileDtype::BF16, Dtype::Bf16)
    )
}
