//! Reads the matrices of a layer as a GPU multiplies them in int8. The CPU rounds them, as it does for itself.

use std::ops::Range;

use architecture::{Dtype, MatrixSlice};
use ops::Int8Matrix;
use pulp::bytemuck::cast_slice;
use rayon::prelude::*;

use super::convert::convert;
use super::device_layout::{PANEL_BYTES, PanelChecksum, PanelSink};
use super::{DeviceMatrix, Weights};
use crate::error::Result;
use crate::numbers::to_bytes;

impl Weights {
    /// Passes all parts of a matrix to `sink`, with their offsets in its memory. Only those that it reads are computed,
    /// so a GPU that copies them from another one rounds nothing.
    ///
    /// # Errors
    /// Those of [`Self::read_for_device`].
    pub(crate) fn read_int8_for_device(&self, matrix: &DeviceMatrix, sink: PanelSink<'_>) -> Result<()> {
        let mut first_row = 0;
        for slice in &matrix.slices {
            self.read_int8_slice(matrix, slice, first_row, sink)?;
            first_row += slice.rows.count();
        }

        // all slices read one input, and so have one balance
        let Some(slice) = matrix.slices.first() else { return Ok(()) };
        sink(matrix.input_factors_offset(), matrix.columns() * size_of::<f32>(), &mut |panel| {
            panel.copy_from_slice(&to_bytes(Dtype::F32, ops::input_factors(&self.balance(slice)?)));
            Ok(PanelChecksum::of(panel))
        })
    }

    /// Passes the integers and the scales of a slice that begins at `first_row` of the matrix.
    fn read_int8_slice(
        &self,
        matrix: &DeviceMatrix,
        slice: &MatrixSlice,
        first_row: usize,
        sink: PanelSink<'_>,
    ) -> Result<()> {
        let tensor = self.find(&slice.name, &slice.shape)?;
        let depth = slice.columns.len();
        let file_row_bytes = depth * tensor.stored.element_bytes();

        for (rows, rows_before) in slice.rows.pieces(PANEL_BYTES / file_row_bytes) {
            let mut strips = Vec::new();
            let mut read = |panel: &mut [u8], bytes_of: fn(&Int8Matrix) -> &[u8]| {
                if strips.is_empty() {
                    strips = self.round_rows(slice, &rows)?;
                }
                let pieces = panel.par_chunks_mut(bytes_of(&strips[0]).len()).zip(&strips);
                pieces.for_each(|(piece, strip)| piece.copy_from_slice(bytes_of(strip)));
                Ok(PanelChecksum::of(panel))
            };

            let row = first_row + rows_before;
            sink(row * depth, rows.len() * depth, &mut |panel| read(panel, |strip| cast_slice(&strip.integers)))?;
            let scales = matrix.scales_offset() + row * size_of::<f32>();
            sink(scales, rows.len() * size_of::<f32>(), &mut |panel| read(panel, |strip| cast_slice(&strip.scales)))?;

            if strips.is_empty() {
                tensor.file.count_copied(rows.len() * file_row_bytes)?;
            }
        }
        Ok(())
    }

    /// Reads rows of a slice, and rounds them strip by strip.
    fn round_rows(&self, slice: &MatrixSlice, rows: &Range<usize>) -> Result<Vec<Int8Matrix>> {
        let tensor = self.find(&slice.name, &slice.shape)?;
        let factors = ops::weight_factors(&self.balance(slice)?);
        let element_bytes = tensor.stored.element_bytes();
        let row_bytes = slice.columns.len() * element_bytes;

        let mut stored = vec![0; rows.len() * row_bytes];
        // the numbers are checked below, while they are converted
        tensor.read_panel(slice, rows.start, &mut stored, |_| true)?;
        let strips = stored.par_chunks(Int8Matrix::STRIP_ROWS * row_bytes).map_init(Vec::new, |values, stored| {
            values.resize(stored.len() / element_bytes, 0.0);
            let is_finite = convert(tensor.stored.dtype, stored, values);
            if is_finite { Ok(Int8Matrix::round(values, &factors, 0)) } else { Err(tensor.not_finite()) }
        });
        strips.collect()
    }
}
