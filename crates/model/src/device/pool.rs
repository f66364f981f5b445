//! The pool of the prefix cache in a device's memory (kernels/cache.h).
//!
//! Each layer has its own part of the pool, with a slot for every page or for every state.
//!
//! Attention reads pages in place, and a kernel copies new ones to the pool after it. All of this runs on one stream,
//! so a step may read the pages of one that is still in flight.

use architecture::{LayerKind, ModelShard};
use protocol::PAGE_TOKENS;

use super::{Device, DeviceAddress, Memory};
use crate::error::Result;
use crate::pool_size::PoolSize;

/// The pages and states of a rank.
pub(super) struct DevicePool {
    pub(super) size: PoolSize,
    pub(super) layers: Vec<LayerPool>,
    /// None if the pool is empty.
    _memory: Option<Memory>,
}

/// A layer's part of the pool.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LayerPool {
    /// Rows of the layer's input projection:
    /// - attention: keys after the rotary embedding, and values, [pages, `PAGE_TOKENS`, 2 x key width]
    /// - gated delta rule: the last inputs of the convolution, [states, taps - 1, queries, keys and values]
    pub(crate) rows: DeviceAddress,
    /// States of a gated delta rule, [states, value width, key dim], f32.
    pub(crate) states: DeviceAddress,
}

/// The sizes of the two parts of a [`LayerPool`]. Both are multiples of the 16 bytes that kernels load at once.
struct LayerBytes {
    rows: usize,
    states: usize,
}

// === impl DevicePool ===

impl DevicePool {
    /// Creates a pool without pages and states.
    pub(super) fn empty(shard: &ModelShard) -> Self {
        Self { size: PoolSize::NONE, layers: vec![LayerPool::default(); shard.config.layers.len()], _memory: None }
    }

    pub(super) fn allocate(shard: &ModelShard, device: &dyn Device, size: PoolSize) -> Result<Self> {
        let sizes = layer_bytes(shard, device.dtype().size(), size);
        let total = sizes.iter().map(|layer| layer.rows + layer.states).sum();
        if total == 0 {
            return Ok(Self { size, ..Self::empty(shard) });
        }

        let memory = device.allocate(total)?;
        let mut start = memory.address();
        let mut layers = Vec::new();
        for LayerBytes { rows, states } in sizes {
            layers.push(LayerPool { rows: start, states: start + rows });
            start = start + rows + states;
        }
        Ok(Self { size, layers, _memory: Some(memory) })
    }
}

fn layer_bytes(shard: &ModelShard, element_bytes: usize, size: PoolSize) -> Vec<LayerBytes> {
    let of_kind = |kind: LayerKind| match (kind, shard.delta_rule) {
        (LayerKind::DeltaRule, Some(rule)) => LayerBytes {
            rows: size.states * (rule.kernel - 1) * (2 * rule.key_width() + rule.value_width()) * element_bytes,
            states: size.states * rule.value_width() * rule.key_dim * size_of::<f32>(),
        },
        _ => LayerBytes { rows: size.pages * PAGE_TOKENS * 2 * shard.key_width * element_bytes, states: 0 },
    };
    shard.config.layers.iter().map(|layer| of_kind(layer.kind)).collect()
}
