//! Gated delta rules, which some layers have in place of attention (kernels/delta.h).

use architecture::DeltaRuleSizes;

use super::DeviceModel;
use crate::device::kernels::{CacheRows, DeltaInputs, DeltaWalk, GateHeads};
use crate::device::layers::{DeltaRuleParameters, DeviceLayer};
use crate::device::plan::DeviceStep;
use crate::error::Result;
use crate::footprint::state_slots;

impl DeviceModel {
    /// Computes the gated delta rule of a layer for all rows, up to the input of the output projection. Unlike
    /// attention, it cannot begin with one part of a step before the others are projected: a walk passes through all of
    /// them.
    pub(super) fn delta_rule(
        &self,
        layer: &DeviceLayer,
        rule: &DeltaRuleParameters,
        step: &DeviceStep<'_>,
    ) -> Result<()> {
        let Some(sizes) = self.shard.delta_rule else { return Ok(()) };
        let DeltaRuleSizes { key_heads, value_heads, key_dim, value_dim, kernel: taps } = sizes;
        let buffers = &self.buffers;
        let pool = step.pool[layer.index];
        let projected = self.view(buffers.projected, layer.queries_keys_values.output);

        for (index, part) in step.plan.parts.iter().enumerate() {
            self.device.wait_for_collective(index)?;
            self.project_input(layer, sizes.key_width(), &step.part_rows(part))?;
            let inputs = DeltaInputs {
                x: projected.address,
                stride: projected.stride,
                previous: step.lists.previous,
                history: pool.rows,
                filters: rule.filters,
                taps,
                decay_bias: rule.decay_bias,
                decay_rate: rule.decay_rate,
                out: buffers.delta_inputs,
                rates: buffers.delta_rates,
                first: part.rows.start,
                key_heads,
                key_dim,
                value_heads,
                value_dim,
            };
            self.kernels().delta_inputs(&inputs, part.rows.len())?;
        }
        self.write_histories(layer, sizes, step)?;

        let walk = DeltaWalk {
            inputs: buffers.delta_inputs,
            rates: buffers.delta_rates,
            out: buffers.context,
            visits: step.lists.visits,
            walks: step.lists.walks,
            states: buffers.delta_states,
            slots: state_slots(self.compute.step_rows()),
            cached_states: pool.states,
            key_heads,
            key_dim,
            value_heads,
            value_dim,
        };
        self.kernels().delta_rule(&walk, step.plan.walks)?;

        // the gates are the columns after the queries, keys and values
        let gates = projected.skip_columns(2 * sizes.key_width() + sizes.value_width());
        let gate = GateHeads {
            x: buffers.context,
            stride: sizes.value_width(),
            gate: gates.address,
            gate_stride: gates.stride,
            weight: rule.norm,
            heads: value_heads,
            head_dim: value_dim,
            eps: self.norm_eps(),
            silu: true,
        };
        self.kernels().gate_heads(&gate, step.plan.rows)
    }

    /// Copies the last inputs of the convolution before each state that the step writes to the pool.
    fn write_histories(&self, layer: &DeviceLayer, sizes: DeltaRuleSizes, step: &DeviceStep<'_>) -> Result<()> {
        let arguments = CacheRows {
            x: self.buffers.projected,
            stride: layer.queries_keys_values.output,
            out: step.pool[layer.index].rows,
            rows: sizes.kernel - 1,
            width: 2 * sizes.key_width() + sizes.value_width(),
            writes: step.lists.state_writes,
            segments: step.lists.segments,
        };
        self.kernels().cache_rows(&arguments, step.plan.batch.cache.state_writes.len())
    }

    /// Computes the gated delta rule of the last layer, and keeps the pooled rows.
    pub(super) fn delta_rule_pooled(
        &self,
        layer: &DeviceLayer,
        rule: &DeltaRuleParameters,
        step: &DeviceStep<'_>,
    ) -> Result<()> {
        self.delta_rule(layer, rule, step)?;

        // the inputs of the rule are not needed any more
        let width = layer.output.input;
        let context = self.view(self.buffers.context, width);
        let pooled = self.view(self.buffers.delta_inputs, width);
        self.gather_pooled(context, pooled, step)?;
        self.device.copy(pooled.address, context.address, step.plan.pooled_rows * width * self.device.dtype().size())
    }
}
