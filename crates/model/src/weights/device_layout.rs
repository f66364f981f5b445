//! Reads slices of tensors in their stored layout, [out, in], and in the dtype of a device, as a GPU's matmul needs
//! them.

use std::ops::Range;

use architecture::{Dtype, MatrixSlice};
use rayon::prelude::*;

use super::convert::{all_finite, convert};
use super::low_rank::LowRank;
use super::names::plain;
use super::reader::TensorReader;
use super::{AdapterRanks, Weights};
use crate::error::Result;
use crate::numbers::to_bytes;

/// Maximum size of one copy to the device.
pub(crate) const PANEL_BYTES: usize = 32 << 20;
/// Number of bytes that a thread reads, converts and checks at a time, while they are in its core's cache.
const CHUNK_BYTES: usize = 256 << 10;
/// Smallest number that rounds to infinity in f16.
const F16_OVERFLOW: f32 = 65520.0;

/// A function that fills a buffer.
pub(crate) type FillBuffer<'a> = &'a mut dyn FnMut(&mut [u8]) -> Result<()>;

/// A function that reads a panel into a buffer.
pub(crate) type ReadPanel<'a> = &'a mut dyn FnMut(&mut [u8]) -> Result<PanelChecksum>;

/// A function that receives a panel of a slice: its offset in bytes, its length, and a function that reads it.
pub(crate) type PanelSink<'a> = &'a mut dyn FnMut(usize, usize, ReadPanel<'_>) -> Result<()>;

/// The checksum of a panel's bytes on the device: the CRC-32 of each chunk.
pub(crate) struct PanelChecksum {
    chunk_bytes: usize,
    chunks: Vec<u32>,
}

/// Reads the rows of a slice in the dtype of a device.
struct PanelReader<'a> {
    tensor: TensorReader<'a>,
    slice: &'a MatrixSlice,
    update: Option<&'a LowRank>,
    dtype: Dtype,
    file_row_bytes: usize,
    device_row_bytes: usize,
    /// The stored bytes of a panel that is converted.
    stored: Vec<u8>,
}

/// An adapter's update of a slice of a matrix. The rank is padded with zeros.
pub(crate) struct StoredUpdate {
    /// A, [rank, in].
    pub(crate) a: Vec<f32>,
    /// B times the scale, [out, rank].
    pub(crate) b: Vec<f32>,
    pub(crate) rank: usize,
}

// === impl Weights ===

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

    /// Reads a slice panel by panel, and converts it to `dtype`. `sink` chooses the buffer for each panel.
    ///
    /// # Errors
    /// If the tensor is missing or truncated, has the wrong shape, or holds a number that is not finite. Errors of
    /// `sink`.
    pub(crate) fn read_for_device(&self, slice: &MatrixSlice, dtype: Dtype, sink: PanelSink<'_>) -> Result<()> {
        let tensor = self.find(&slice.name, &slice.shape)?;
        let file_row_bytes = slice.columns.len() * tensor.stored.element_bytes();
        let device_row_bytes = slice.columns.len() * dtype.size();
        let update = self.updates.get(plain(&slice.name));
        let mut reader =
            PanelReader { tensor, slice, update, dtype, file_row_bytes, device_row_bytes, stored: Vec::new() };

        for (rows, rows_before) in slice.rows.pieces(reader.rows_in(PANEL_BYTES)) {
            let mut is_read = false;
            let mut read = |panel: &mut [u8]| {
                is_read = true;
                reader.read(&rows, panel)
            };
            sink(rows_before * device_row_bytes, rows.len() * device_row_bytes, &mut read)?;

            if !is_read {
                tensor.file.count_copied(rows.len() * file_row_bytes)?;
            }
        }
        Ok(())
    }
}

// === impl PanelReader ===

impl PanelReader<'_> {
    /// Returns the number of rows that fit a size, both as stored and on the device. It is at least one.
    fn rows_in(&self, bytes: usize) -> usize {
        (bytes / self.file_row_bytes.max(self.device_row_bytes).max(1)).max(1)
    }

    fn chunk_rows(&self) -> usize {
        self.rows_in(CHUNK_BYTES)
    }

    fn chunk_bytes(&self) -> usize {
        self.chunk_rows() * self.device_row_bytes
    }

    /// Fills a panel with these rows.
    fn read(&mut self, rows: &Range<usize>, panel: &mut [u8]) -> Result<PanelChecksum> {
        let is_converted = self.update.is_some() || self.tensor.dtype() != self.dtype;
        let chunks = if is_converted { self.read_converted(rows, panel) } else { self.read_stored(rows.start, panel) }?;
        Ok(PanelChecksum { chunk_bytes: self.chunk_bytes(), chunks })
    }

    /// Fills a panel with the stored bytes. Returns the checksums of its chunks.
    fn read_stored(&self, first_row: usize, panel: &mut [u8]) -> Result<Vec<u32>> {
        let Self { tensor, slice, .. } = *self;
        let check = |chunk: &[u8]| {
            if all_finite(tensor.stored.dtype, chunk) { Ok(crc32fast::hash(chunk)) } else { Err(tensor.not_finite()) }
        };

        let in_parallel = panel.par_chunks_mut(self.chunk_bytes()).enumerate().map(|(index, chunk)| {
            if !tensor.file.allows_parallel_reads() {
                return Ok(None);
            }
            tensor.read_panel(slice, first_row + index * self.chunk_rows(), chunk, |_| true)?;
            check(chunk).map(Some)
        });
        if let Some(checksums) = in_parallel.collect::<Result<_>>()? {
            return Ok(checksums);
        }

        // the page cache lacks a part of the panel
        tensor.read_panel(slice, first_row, panel, |_| true)?;
        panel.par_chunks(self.chunk_bytes()).map(check).collect()
    }

    /// Fills a panel with converted numbers, and adds the adapter's update. Returns the checksums of its chunks.
    fn read_converted(&mut self, rows: &Range<usize>, panel: &mut [u8]) -> Result<Vec<u32>> {
        self.stored.resize(rows.len() * self.file_row_bytes, 0);
        self.tensor.read_panel(self.slice, rows.start, &mut self.stored, |_| true)?;

        let limit = if self.dtype == Dtype::F16 { F16_OVERFLOW } else { f32::INFINITY };
        let stored = self.stored.par_chunks(self.chunk_rows() * self.file_row_bytes);
        let chunks =
            panel.par_chunks_mut(self.chunk_bytes()).zip(stored).enumerate().map(|(index, (chunk, stored))| {
                let mut values = vec![0.0; chunk.len() / self.dtype.size()];
                // numbers that are not finite stay so, and are found below
                convert(self.tensor.stored.dtype, stored, &mut values);
                if let Some(update) = self.update {
                    let first_row = rows.start + index * self.chunk_rows();
                    let rows = first_row..first_row + chunk.len() / self.device_row_bytes;
                    update.add_to(&rows, &self.slice.columns, &mut values);
                }

                if !values.iter().all(|value| value.abs() < limit) {
                    return Err(self.tensor.not_finite());
                }
                chunk.copy_from_slice(&to_bytes(self.dtype, values));
                Ok(crc32fast::hash(chunk))
            });
        chunks.collect()
    }
}

// === impl PanelChecksum ===

impl PanelChecksum {
    pub(super) fn of(panel: &[u8]) -> Self {
        Self { chunk_bytes: CHUNK_BYTES, chunks: panel.par_chunks(CHUNK_BYTES).map(crc32fast::hash).collect() }
    }

    /// Returns true if a copy of the panel is intact.
    pub(crate) fn matches(&self, panel: &[u8]) -> bool {
        panel.par_chunks(self.chunk_bytes).map(crc32fast::hash).collect::<Vec<_>>() == self.chunks
    }
}
