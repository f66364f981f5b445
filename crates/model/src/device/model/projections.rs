//! The projections of a layer, with the updates by adapters, and the MLP.

use super::DeviceModel;
use crate::device::adapters::Updates;
use crate::device::kernels::int8::{Int8Buffers, Int8Kernels, Int8Operand, Terms};
use crate::device::kernels::{Gated, has_gelu};
use crate::device::layers::DeviceLayer;
use crate::device::plan::ProjectedRows;
use crate::device::{DeviceAddress, Matrix, MatrixView};
use crate::error::Result;
use crate::weights::MatrixFormat;

/// A matrix, and the updates of its product by adapters.
pub(super) struct Projection<'a> {
    pub(super) matrix: Matrix,
    pub(super) updates: &'a [Updates],
}

impl DeviceModel {
    /// Multiplies rows of `input` with a matrix, and adds the updates of their adapters. Both buffers begin at the
    /// step's first row. Returns `out` as a matrix.
    pub(super) fn project(
        &self,
        projection: &Projection<'_>,
        rows: &ProjectedRows,
        input: DeviceAddress,
        out: DeviceAddress,
    ) -> Result<MatrixView> {
        let matrix = &projection.matrix;
        let projected = self.view(out, matrix.output);
        let first_input = self.view(input, matrix.input).row(rows.range.start);
        let first_output = projected.row(rows.range.start);
        if matrix.format == MatrixFormat::Int8 {
            let kernels = self.int8_kernels(rows);
            kernels.convert(Int8Operand::bf16(first_input, matrix.input), self.int8_buffers().input_of(matrix))?;
            let sums = kernels.multiply(matrix, self.int8_buffers())?;
            kernels.convert(sums, Int8Operand::bf16(first_output, matrix.output))?;
        } else {
            self.device.matmul(matrix, first_input, rows.range.len(), first_output)?;
        }

        for updates in projection.updates {
            updates.apply(self.kernels(), rows.adapter_tiles, input, projected)?;
        }
        Ok(projected)
    }

    /// Computes the input projection of attention or of a gated delta rule. Returns the whole projection, whose first
    /// `query_width` columns are the queries.
    pub(super) fn project_input(
        &self,
        layer: &DeviceLayer,
        query_width: usize,
        rows: &ProjectedRows,
    ) -> Result<MatrixView> {
        let updates =
            [layer.updates.queries, layer.updates.keys_values.after_columns(query_width), layer.updates.rates];
        let projection = Projection { matrix: layer.queries_keys_values, updates: &updates };
        self.project(&projection, rows, self.buffers.normed, self.buffers.projected)
    }

    /// Computes this rank's partial result of the output projection.
    pub(super) fn project_output(&self, layer: &DeviceLayer, rows: &ProjectedRows) -> Result<()> {
        let output = Projection { matrix: layer.output, updates: &[layer.updates.output] };
        self.project(&output, rows, self.buffers.context, self.buffers.partial).map(drop)
    }

    /// Computes the MLP for rows of `input`, up to this rank's partial result of the down projection.
    pub(super) fn feed_forward(&self, layer: &DeviceLayer, rows: &ProjectedRows, input: DeviceAddress) -> Result<()> {
        let buffers = &self.buffers;
        let gate_up = Projection { matrix: layer.gate_up, updates: &[layer.updates.gate_up] };
        let gate_up = self.project(&gate_up, rows, input, buffers.gate_up)?;

        let width = self.shard.intermediate;
        let first = rows.range.start;
        let out = self.view(buffers.activated, width).row(first);
        let gate_up = gate_up.row(first);
        if layer.gate_up.format == MatrixFormat::Int8 {
            // this kernel has the bits of the fused route
            let kernels = self.int8_kernels(rows);
            kernels.gated(
                Int8Operand::bf16(gate_up, 2 * width),
                Int8Operand::bf16(out, width),
                has_gelu(&self.shard),
            )?;
        } else {
            self.kernels().gated(&Gated { gate_up, out, width, gelu: has_gelu(&self.shard) }, rows.range.len())?;
        }

        let down = Projection { matrix: layer.down, updates: &[layer.updates.down] };
        self.project(&down, rows, buffers.activated, buffers.partial).map(drop)
    }

    pub(super) fn int8_kernels(&self, rows: &ProjectedRows) -> Int8Kernels<'_> {
        let terms = Terms { one_term_rows: rows.range.len() - rows.second_rows, two_term_rows: rows.second_rows };
        Int8Kernels { kernels: self.kernels(), terms }
    }

    pub(super) fn int8_buffers(&self) -> Int8Buffers {
        Int8Buffers { rounded: self.buffers.rounded, row_scales: self.buffers.row_scales, sums: self.buffers.sums }
    }
}
