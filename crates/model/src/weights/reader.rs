//! Reads the numbers of one tensor from its file: in stored order, or transposed and packed for the matmul.

use std::ops::Range;

use architecture::MatrixSlice;
use collective::LINE_BYTES;
use ops::{Bf16Weights, MatrixSizes, Strip, StripWeights, Strips};
use rayon::prelude::*;
use safetensors::Dtype;

use super::checksums::ReadExtent;
use super::convert::{WeightNumber, all_finite, convert};
use super::file::{TensorHeader, WeightFile};
use super::low_rank::LowRank;
use crate::error::{Error, Result};

/// Size of a positioned read.
const READ_BYTES: usize = 1 << 20;
/// Number of bytes that are read from a file before they are converted. Large enough to keep a disk busy, small
/// compared to a model.
const PANEL_BYTES: usize = 8 << 20;
/// Number of stored rows that are transposed at a time. They become one cache line of f32.
const TILE_ROWS: usize = LINE_BYTES / size_of::<f32>();
/// Number of their columns that are transposed at a time, within the L1 cache.
const TILE_DEPTH: usize = 256;

/// A tensor in an open file.
#[derive(Clone, Copy)]
pub(super) struct TensorReader<'a> {
    pub(super) file: &'a WeightFile,
    /// The name of the tensor in errors.
    pub(super) name: &'a str,
    pub(super) stored: &'a TensorHeader,
}

/// Rows of a stored matrix, `[rows, depth]`, and the range of columns that they become in the transposed matrix.
struct Panel<'a> {
    bytes: &'a [u8],
    dtype: Dtype,
    depth: usize,
    columns: Range<usize>,
}

// === impl TensorReader ===

impl TensorReader<'_> {
    /// Returns the format of the stored numbers.
    pub(super) fn dtype(self) -> architecture::Dtype {
        match self.stored.dtype {
            Dtype::F16 => architecture::Dtype::F16,
            Dtype::BF16 => architecture::Dtype::Bf16,
            _ => architecture::Dtype::F32,
        }
    }

    /// Fills `values` with the tensor's elements from the index `first` on, in stored order.
    pub(super) fn read_into<T: WeightNumber>(self, first: usize, values: &mut [T]) -> Result<()> {
        let element_bytes = self.stored.element_bytes();
        let start = self.stored.start + (first * self.stored.dtype.bitsize() / 8) as u64;
        let extent = ReadExtent { start, bytes: values.len() * element_bytes, chunk_bytes: READ_BYTES };

        let chunks = values.par_chunks_mut(READ_BYTES / element_bytes).enumerate().map(|(chunk, values)| {
            let mut bytes = vec![0; values.len() * element_bytes];
            let checksum = self.file.read_chunk(self.name, chunk, start + (chunk * READ_BYTES) as u64, &mut bytes)?;

            let is_finite = T::read(self.stored.dtype, &bytes, values);
            if is_finite { Ok(checksum) } else { Err(self.not_finite()) }
        });
        self.file.read(extent, chunks)
    }

    /// Reads a range of the tensor's elements in f32.
    pub(super) fn read_range(self, range: Range<usize>) -> Result<Vec<f32>> {
        let mut values = vec![0.0; range.len()];
        self.read_into(range.start, &mut values)?;
        Ok(values)
    }

    /// Reads a slice in panels of whole rows, adds the update of an adapter if there is one, and writes the rows as
    /// columns of `packed`.
    pub(super) fn pack(self, slice: &MatrixSlice, update: Option<&LowRank>, packed: &mut StripWeights) -> Result<()> {
        let depth = slice.columns.len();
        // the numbers are checked below, while they are converted
        let accept_all = |_: &[u8]| true;
        self.for_each_panel(slice, accept_all, |rows, first_column, bytes| {
            let columns = first_column..first_column + rows.len();
            let merged = update.map(|update| self.merge(update, bytes, &rows, &slice.columns));
            let panel = match &merged {
                Some(merged) => Panel { bytes: merged, dtype: Dtype::F32, depth, columns },
                None => Panel { bytes, dtype: self.stored.dtype, depth, columns },
            };

            let is_finite = match packed.strips() {
                Strips::F32(strips) => panel.write_strips(strips),
                Strips::Half(strips) => panel.write_strips(strips),
            };
            if is_finite { Ok(()) } else { Err(self.not_finite()) }
        })
    }

    /// Reads a slice in panels of whole rows, and rounds each row to a column of weights in bf16.
    pub(super) fn pack_bf16(self, slice: &MatrixSlice, leaves: usize) -> Result<Bf16Weights> {
        let mut packed = Bf16Weights::zeros(slice.columns.len(), slice.rows.count(), leaves);
        let is_finite = |chunk: &[u8]| all_finite(self.stored.dtype, chunk);
        self.for_each_panel(slice, is_finite, |_, first_column, bytes| {
            packed.set_columns(first_column, self.dtype(), bytes);
            Ok(())
        })?;
        Ok(packed)
    }

    /// Reads a slice in panels of whole rows, and measures it for inputs of these sizes.
    pub(super) fn measure(self, slice: &MatrixSlice, input_sizes: &[f32]) -> Result<MatrixSizes> {
        let element_bytes = self.stored.element_bytes();
        let mut sizes = MatrixSizes::of(&mut [], input_sizes);
        let is_finite = |chunk: &[u8]| all_finite(self.stored.dtype, chunk);
        self.for_each_panel(slice, is_finite, |_, _, bytes| {
            // tiles of a fixed size, added in order, so that the number of threads changes no bit
            let tiles =
                bytes.par_chunks(TILE_ROWS * input_sizes.len() * element_bytes).map_init(Vec::new, |rows, bytes| {
                    rows.resize(bytes.len() / element_bytes, 0.0);
                    convert(self.stored.dtype, bytes, rows);
                    MatrixSizes::of(rows, input_sizes)
                });
            tiles.collect::<Vec<_>>().iter().for_each(|tile| sizes.append(tile));
            Ok(())
        })?;
        Ok(sizes)
    }

    /// Reads a slice in panels. `write` gets the stored rows of each, the place of its first row in the slice, and its
    /// bytes.
    fn for_each_panel(
        self,
        slice: &MatrixSlice,
        is_finite: impl Fn(&[u8]) -> bool + Sync,
        mut write: impl FnMut(Range<usize>, usize, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let row_bytes = slice.columns.len() * self.stored.element_bytes();
        let panel_rows = (PANEL_BYTES / row_bytes.max(1)).next_multiple_of(TILE_ROWS);

        let mut buffer = vec![0; panel_rows.min(slice.rows.count()) * row_bytes];
        for (rows, place) in slice.rows.pieces(panel_rows) {
            let bytes = &mut buffer[..rows.len() * row_bytes];
            self.read_panel(slice, rows.start, bytes, &is_finite)?;
            write(rows, place, bytes)?;
        }
        Ok(())
    }

    /// Fills `panel` with rows of a slice, from `first_row` on. Checks each chunk with `is_finite` directly after it is
    /// read, while it is in the cache.
    pub(super) fn read_panel(
        self,
        slice: &MatrixSlice,
        first_row: usize,
        panel: &mut [u8],
        is_finite: impl Fn(&[u8]) -> bool + Sync,
    ) -> Result<()> {
        let element_bytes = self.stored.element_bytes();
        let [_, stored_columns] = slice.shape;
        let position =
            |row: usize| self.stored.start + ((row * stored_columns + slice.columns.start) * element_bytes) as u64;

        // whole rows are contiguous in the file, so one read can take several
        let row_bytes = slice.columns.len() * element_bytes;
        let has_whole_rows = slice.columns.len() == stored_columns;
        let chunk_bytes = if has_whole_rows { READ_BYTES.next_multiple_of(row_bytes) } else { row_bytes };
        let chunk_rows = chunk_bytes / row_bytes;
        let extent = ReadExtent { start: position(first_row), bytes: panel.len(), chunk_bytes };

        let chunks = panel.par_chunks_mut(chunk_bytes).enumerate().map(|(chunk, bytes)| {
            let checksum = self.file.read_chunk(self.name, chunk, position(first_row + chunk * chunk_rows), bytes)?;
            if is_finite(bytes) { Ok(checksum) } else { Err(self.not_finite()) }
        });
        self.file.read(extent, chunks)
    }

    /// Adds an update to stored numbers, which are these rows and columns of the matrix. Returns the bytes of f32
    /// numbers.
    fn merge(self, update: &LowRank, bytes: &[u8], rows: &Range<usize>, columns: &Range<usize>) -> Vec<u8> {
        let mut values = vec![0.0; rows.len() * columns.len()];
        // numbers that are not finite stay so, and are found later
        convert(self.stored.dtype, bytes, &mut values);
        update.add_to(rows, columns, &mut values);
        values.into_iter().flat_map(f32::to_le_bytes).collect()
    }

    /// Returns the error for a number that is not finite.
    pub(super) fn not_finite(self) -> Error {
        self.file.tensor_error(self.name, "holds a number that is not finite (NaN or infinite)")
    }
}

// === impl Panel ===

impl Panel<'_> {
    /// Writes the panel to the strips that it overlaps. Returns false if a number is not finite.
    fn write_strips<'a, T: WeightNumber + 'a>(&self, strips: impl ParallelIterator<Item = Strip<'a, T>>) -> bool {
        strips.map(|strip| self.write_strip(strip.columns, strip.values)).reduce(|| true, |a, b| a && b)
    }

    /// Writes the overlap of the panel and a strip `[depth, columns]` to the strip. Returns false if a number is not
    /// finite.
    fn write_strip<T: WeightNumber>(&self, columns: Range<usize>, strip: &mut [T]) -> bool {
        let element_bytes = self.dtype.bitsize() / 8;
        let row_bytes = self.depth * element_bytes;
        let width = strip.len() / self.depth;
        let overlap = columns.start.max(self.columns.start)..columns.end.min(self.columns.end);
        if overlap.is_empty() {
            return true;
        }

        let mut tile = [[T::default(); TILE_DEPTH]; TILE_ROWS];
        let mut is_finite = true;
        for start in overlap.clone().step_by(TILE_ROWS) {
            let count = TILE_ROWS.min(overlap.end - start);
            let rows = &self.bytes[(start - self.columns.start) * row_bytes..][..count * row_bytes];

            for (part, strip) in strip.chunks_mut(width * TILE_DEPTH).enumerate() {
                let height = strip.len() / width;
                for (values, row) in tile.iter_mut().zip(rows.chunks_exact(row_bytes)) {
                    let bytes = &row[part * TILE_DEPTH * element_bytes..][..height * element_bytes];
                    is_finite &= T::read(self.dtype, bytes, &mut values[..height]);
                }

                // column k of the tile becomes row k of the strip
                for k in 0..height {
                    let to = &mut strip[k * width + start - columns.start..][..count];
                    for (row, to) in to.iter_mut().enumerate() {
                        *to = tile[row][k];
                    }
                }
            }
        }
        is_finite
    }
}
