//! The inner layers in int8, for a single rank without adapters and gated delta rules. Nothing else then reads the rows
//! between two matmuls, so one kernel takes the sums of the first and rounds the input of the second.
//!
//! It gives the bits of the separate kernels, and moves about half as many bytes.

use super::DeviceModel;
use crate::device::kernels::has_gelu;
use crate::device::kernels::int8::Int8Operand;
use crate::device::layers::DeviceLayer;
use crate::device::plan::DeviceStep;
use crate::error::Result;

impl DeviceModel {
    /// Does the work of [`Self::inner_layer`] for all layers but the last.
    pub(super) fn fused_layers(&self, layers: &[&DeviceLayer], step: &DeviceStep<'_>) -> Result<()> {
        let [first, _, ..] = layers else { return Ok(()) };
        let buffers = self.int8_buffers();
        let normed = Int8Operand::bf16(self.buffers.normed, self.shard.config.hidden);
        self.int8_kernels(&step.all_rows()).convert(normed, buffers.input_of(&first.queries_keys_values))?;

        for (index, (layer, next_layer)) in layers.iter().zip(&layers[1..]).enumerate() {
            // the last layer gathers the pooled rows before it rounds them
            let is_before_last = index + 2 == layers.len();
            let out = if is_before_last { normed } else { buffers.input_of(&next_layer.queries_keys_values) };
            self.fused_layer(layer, next_layer, out, step)?;
        }
        Ok(())
    }

    /// Computes a layer whose input is rounded already. `out` receives the input of the next layer.
    fn fused_layer(
        &self,
        layer: &DeviceLayer,
        next_layer: &DeviceLayer,
        out: Int8Operand,
        step: &DeviceStep<'_>,
    ) -> Result<()> {
        let rows = step.all_rows();
        let kernels = self.int8_kernels(&rows);
        let buffers = self.int8_buffers();
        let stream = self.inner_stream();

        let projected = self.view(self.buffers.projected, layer.queries_keys_values.output);
        let sums = kernels.multiply(&layer.queries_keys_values, buffers)?;
        kernels.convert(sums, Int8Operand::bf16(projected.address, projected.stride))?;
        step.plan.parts.iter().try_for_each(|part| self.attend(layer, projected, part, step))?;

        let context = Int8Operand::bf16(self.buffers.context, layer.output.input);
        kernels.convert(context, buffers.input_of(&layer.output))?;
        let sums = kernels.multiply(&layer.output, buffers)?;
        let norm = self.reducer().local_norm(&self.reduction_after_attention(layer, &rows.range, stream));
        kernels.norm(&norm, sums, buffers.input_of(&layer.gate_up))?;

        let sums = kernels.multiply(&layer.gate_up, buffers)?;
        kernels.gated(sums, buffers.input_of(&layer.down), has_gelu(&self.shard))?;

        let sums = kernels.multiply(&layer.down, buffers)?;
        let reduction = self.reduction_after_mlp(layer, &rows.range, stream, next_layer.norms.before_attention);
        kernels.norm(&self.reducer().local_norm(&reduction), sums, out)
    }
}
