//! The last layer on a device. A score is read only at the pooled rows, so most of the layer is computed only for them.

use super::{DeviceModel, ResidualStream};
use crate::device::kernels::{Gather, Norm};
use crate::device::layers::{DeviceLayer, DeviceMixer};
use crate::device::plan::DeviceStep;
use crate::device::reduce::Reduction;
use crate::device::{DeviceAddress, MatrixView};
use crate::error::Result;

/// The pooled rows are not split into parts. They use the events of the first part.
const POOLED_PART: usize = 0;

impl DeviceModel {
    /// Computes the last layer and the final norm. The normed pooled rows are the first results of the step.
    /// The head is computed from them.
    pub(super) fn last_layer(&self, layer: &DeviceLayer, step: &DeviceStep<'_>) -> Result<()> {
        match &layer.mixer {
            DeviceMixer::Attention(attention) => self.attend_pooled(layer, attention, step)?,
            DeviceMixer::DeltaRule(rule) => self.delta_rule_pooled(layer, rule, step)?,
        }

        // the normed rows are not needed any more, so the two buffers swap their roles
        let stream = ResidualStream {
            residual: self.buffers.normed,
            residual_dtype: self.device.dtype(),
            normed: self.buffers.residual,
        };
        self.pool_residual(step, stream.residual)?;

        let rows = 0..step.plan.pooled_rows;
        self.project_output(layer, &step.pooled_rows())?;
        self.reduce_pooled(&self.reduction_after_attention(layer, &rows, stream))?;

        self.feed_forward(layer, &step.pooled_rows(), stream.normed)?;
        let reduction = self.reduction_after_mlp(layer, &rows, stream, self.weights.final_norm);
        // a placeholder, because the closure cannot return a value
        let mut final_norm = Norm::new(stream.normed, self.shard.config.hidden, 0.0);
        self.device.enqueue_collective(POOLED_PART, &mut || {
            final_norm = self.reducer().reduce_for_final_norm(&reduction, stream.normed)?;
            Ok(())
        })?;
        self.device.wait_for_collective(POOLED_PART)?;

        self.kernels().norm(&Norm { residual_out: DeviceAddress::NONE, out: step.results, ..final_norm }, rows.len())
    }

    /// Copies the pooled rows of `from` to the first rows of `to`. Copies as many columns as `to` has.
    pub(super) fn gather_pooled(&self, from: MatrixView, to: MatrixView, step: &DeviceStep<'_>) -> Result<()> {
        let gather = Gather {
            x: from.address,
            rows: step.lists.pooled_rows,
            out: to.address,
            width: to.stride,
            stride: from.stride,
            first: 0,
            end: step.plan.rows,
            leave: false,
        };
        self.kernels().gather(&gather, step.plan.pooled_rows)
    }

    /// Gathers the pooled rows of the residual stream in `to`, in the device's dtype. If its rows are split over the
    /// ranks, each rank contributes its own rows and zeros for the others, so the sum is exact.
    fn pool_residual(&self, step: &DeviceStep<'_>, to: DeviceAddress) -> Result<()> {
        let reducer = self.reducer();
        let hidden = self.shard.config.hidden;
        let gathered = if reducer.splits_rows() { self.buffers.partial } else { to };

        for (index, part) in step.plan.parts.iter().enumerate() {
            let local_rows = reducer.local_rows(&part.rows);
            let gather = Gather {
                x: self.buffers.residual,
                rows: step.lists.pooled_rows,
                out: gathered,
                width: hidden,
                stride: hidden,
                first: local_rows.start,
                end: local_rows.end,
                // the first part writes the zeros, and later parts keep the rows of earlier ones
                leave: index > 0,
            };
            if self.compute.has_int8_on_device() {
                self.kernels().gather_from_f32(&gather, step.plan.pooled_rows)?;
            } else {
                self.kernels().gather(&gather, step.plan.pooled_rows)?;
            }
        }
        if !reducer.splits_rows() {
            return Ok(());
        }

        self.reduce_pooled(&Reduction {
            rows: 0..step.plan.pooled_rows,
            partial: gathered,
            residual: DeviceAddress::NONE,
            residual_out: to,
            residual_dtype: self.device.dtype(),
            branch_weight: DeviceAddress::NONE,
            weight: DeviceAddress::NONE,
            out: DeviceAddress::NONE,
        })
    }

    /// Enqueues the sum over the ranks and makes the next operations wait for it.
    fn reduce_pooled(&self, reduction: &Reduction) -> Result<()> {
        self.reduce(POOLED_PART, reduction)?;
        self.device.wait_for_collective(POOLED_PART)
    }
}
