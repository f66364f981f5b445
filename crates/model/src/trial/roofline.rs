//! The minimum work of a step's operations. With the speed of a device, it gives the shortest possible time of each
//! operation (Williams, Waterman and Patterson 2009, "Roofline").

use architecture::{DeltaRuleSizes, Layer, LayerKind, ModelShard};
use batch::{PackedBatch, Segment};

use crate::device::{Launch, Matrix};

/// The work of some operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize)]
pub struct OperationCost {
    /// Floating-point operations on tensor cores: multiplications and additions.
    pub flops: f64,
    /// Minimum number of bytes that are read from or written to the device's memory, each once.
    pub bytes: f64,
}

/// Returns the work of a matmul with `rows` rows.
pub(super) fn matmul_cost(matrix: &Matrix, rows: usize, element_bytes: usize) -> OperationCost {
    let [rows, output, input, element_bytes] = [rows, matrix.output, matrix.input, element_bytes].map(|n| n as f64);
    OperationCost {
        flops: 2.0 * rows * output * input,
        bytes: element_bytes * (output * input + rows * (output + input)),
    }
}

/// Returns the work of a pointwise kernel or of logits, computed from the arguments (kernels/args.h). Zero for other
/// kernels.
pub(super) fn launch_cost(launch: &Launch<'_>, element_bytes: usize) -> OperationCost {
    let word = |index: usize| launch.arguments.get(index).map_or(0, |&word| word as usize);
    let is_set = |index: usize| usize::from(word(index) != 0);
    let name = launch.kernel.rsplit_once('_').map_or(launch.kernel, |(name, _)| name);

    if name == "label_logits" {
        let weights = word(4) * word(7) / word(5) * word(2);
        let elements = weights + word(1) * word(2);
        return OperationCost { flops: (2 * word(1) * weights) as f64, bytes: (elements * element_bytes) as f64 };
    }

    // the number of elements that are read and written per row; the indices are those of the fields in kernels/args.h
    let elements = match name {
        "embed" => 2 * word(3),
        "norm" => (word(1) + is_set(3) + is_set(4) + is_set(7)) * word(8),
        "rope" => 2 * word(3) * word(4),
        "gated" => 3 * word(2),
        "gate_heads" => 3 * word(5) * word(6),
        "delta_inputs" => 2 * (2 * word(11) * word(12) + word(13) * word(14)),
        "gather" => 2 * word(3),
        _ => 0,
    };
    OperationCost { flops: 0.0, bytes: (launch.grid[0] * elements * element_bytes) as f64 }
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

impl std::iter::Sum for OperationCost {
    fn sum<I: Iterator<Item = Self>>(costs: I) -> Self {
        costs.fold(Self::default(), |sum, cost| Self { flops: sum.flops + cost.flops, bytes: sum.bytes + cost.bytes })
    }
}
