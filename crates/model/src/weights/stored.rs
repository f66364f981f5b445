//! Reads slices of tensors in their stored layout, [out, in], and in the dtype of a device, as a GPU's matmul needs
//! them.

use architecture::Dtype;
use architecture::MatrixSlice;
use rayon::prelude::*;
use safetensors::Dtype as Stored;

use super::convert::{all_finite, convert};
use super::names::plain;
use super::{AdapterRanks, READ_BYTES, Weights, merge, not_finite, read_panel};
use crate::error::Result;
use crate::numbers::to_bytes;

/// Number of bytes that are read at a time. Larger than for a CPU, to give fast disks enough parallel reads.
pub(crate) const PANEL_BYTES: usize = 16 * READ_BYTES;

/// A function that fills a buffer.
pub(crate) type Read<'a> = &'a mut dyn FnMut(&mut [u8]) -> Result<()>;

/// A function that receives a range of a slice: its offset in bytes, its length, and a function that reads it.
pub(crate) type Put<'a> = &'a mut dyn FnMut(usize, usize, Read<'_>) -> Result<()>;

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
        AdapterRanks::Each(self.updates.iter().map(|(name, update)| (name.clone(), update.rank)).collect())
    }

    /// Returns the adapter's update of a slice, if there is one. Its rank is a multiple of `step`.
    pub(crate) fn stored_update(&self, slice: &MatrixSlice, step: usize) -> Option<StoredUpdate> {
        let update = self.updates.get(plain(&slice.name))?;
        let rank = update.rank.next_multiple_of(step);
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

    /// Reads a slice in order and converts it to `dtype`. Passes each range to `put`, which chooses the buffer to read
    /// into.
    ///
    /// # Errors
    /// If the tensor is missing or truncated, has the wrong shape, or holds a number that is not finite. Errors of
    /// `put`.
    pub(crate) fn stored(&self, slice: &MatrixSlice, dtype: Dtype, put: Put<'_>) -> Result<()> {
        let (file, stored) = self.find(&slice.name, &slice.shape)?;
        let size = stored.dtype.bitsize() / 8;
        let depth = slice.columns.len();
        let panel_rows = (PANEL_BYTES / (depth * size).max(1)).max(1);
        let (mut panel, update) = (Vec::new(), self.updates.get(plain(&slice.name)));
        for (piece, before) in slice.rows.pieces(panel_rows) {
            let (rows, offset) = (piece.len(), before * depth * dtype.size());
            let mut read = |to: &mut [u8]| {
                if update.is_none() && is_stored_as(stored.dtype, dtype) {
                    return read_panel(file, stored, (slice, piece.start), to, |bytes| all_finite(stored.dtype, bytes));
                }
                panel.resize(rows * depth * size, 0);
                read_panel(file, stored, (slice, piece.start), &mut panel, |_| true)?;
                let converted = match update {
                    Some(update) => {
                        let merged = merge(update, (stored.dtype, &panel), &piece, &slice.columns);
                        convert_to(dtype, Stored::F32, &merged, to)
                    }
                    None => convert_to(dtype, stored.dtype, &panel, to),
                };
                converted.then_some(()).ok_or_else(|| not_finite(file, &slice.name))
            };
            put(offset, rows * depth * dtype.size(), &mut read)?;
        }
        Ok(())
    }
}

/// Converts stored numbers to `dtype`. Returns false if one of them is not finite, before or after the conversion.
fn convert_to(dtype: Dtype, stored: Stored, from: &[u8], to: &mut [u8]) -> bool {
    let (size, numbers) = (stored.bitsize() / 8, READ_BYTES / 4);
    let parts = from.par_chunks(numbers * size).zip(to.par_chunks_mut(numbers * dtype.size()));
    let finite = parts.map(|(from, to)| {
        let mut values = vec![0.0; from.len() / size];
        let finite = convert(stored, from, &mut values);
        to.copy_from_slice(&to_bytes(dtype, values.iter().copied()));
        finite && (dtype != Dtype::F16 || values.iter().all(|x| x.abs() < F16_END))
    });
    finite.reduce(|| true, |a, b| a && b)
}

/// Smallest number that rounds to infinity in f16.
const F16_END: f32 = 65520.0;

fn is_stored_as(stored: Stored, dtype: Dtype) -> bool {
    matches!((stored, dtype), (Stored::F32, Dtype::F32) | (Stored::F16, Dtype::F16) | (Stored::BF16, Dtype::Bf16))
}
