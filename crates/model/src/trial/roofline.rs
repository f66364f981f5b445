//! The minimum work of a step's operations. With the speed of a device, it gives the shortest possible time of each
//! operation (Williams, Waterman and Patterson 2009, "Roofline").

use architecture::{DeltaRuleSizes, Layer, LayerKind, ModelShard};
use batch::{PackedBatch, Segment};

use crate::device::Matrix;
use crate::device::cost::OperationCost;

/// Returns the work of a matmul with `rows` rows.
pub(super) fn matmul_cost(matrix: &Matrix, rows: usize) -> OperationCost {
    let Matrix { output, input, format, .. } = *matrix;
    let bytes = (output + rows) * input * format.operand_bytes() + rows * output * format.product_bytes();
    OperationCost { flops: (2 * rows * output * input) as f64, bytes: bytes as f64 }
}

/// Returns the work of attention or of the gated delta rule in each layer. The last layer's attention computes only the
/// pooled rows.
pub(super) fn attention_costs(shard: &ModelShard, batch: &PackedBatch, element_bytes: usize) -> Vec<OperationCost> {
    let layers = &shard.config.layers;
    let positions = |segment: &Segment| segment.position..segment.position + segment.rows.len();
    let pooled_positions: Vec<usize> =
        batch.pooled_segments().iter().map(|&end| positions(&batch.segments[end]).end - 1).collect();
    let all_positions: Vec<usize> = batch.segments.iter().flat_map(positions).collect();

    let delta_rule_cost = |sizes: DeltaRuleSizes| {
        // the decay of the state, two products with it, and its update
        let flops = all_positions.len() * 7 * sizes.value_width() * sizes.key_dim;
        let bytes = all_positions.len() * 2 * (sizes.key_width() + sizes.value_width()) * element_bytes;
        OperationCost { flops: flops as f64, bytes: bytes as f64 }
    };

    let layer_cost = |(layer, Layer { kind, window, .. }): (usize, &Layer)| {
        if *kind == LayerKind::DeltaRule
            && let Some(sizes) = shard.delta_rule
        {
            return delta_rule_cost(sizes);
        }

        let positions = if layer + 1 == layers.len() { &pooled_positions } else { &all_positions };
        let visible_keys: usize =
            positions.iter().map(|&position| (position + 1).min(window.unwrap_or(usize::MAX))).sum();
        let elements = 2 * (positions.len() * shard.query_width + all_positions.len() * shard.key_width);
        OperationCost { flops: (4 * visible_keys * shard.query_width) as f64, bytes: (elements * element_bytes) as f64 }
    };
    layers.iter().enumerate().map(layer_cost).collect()
}
