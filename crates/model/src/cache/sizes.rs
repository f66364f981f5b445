//! The memory of pages and states, and the cost of attention. No device is needed to compute them.

use architecture::{Config, Dtype, LayerKind, ModelShard};
use protocol::{CostModel, PAGE_TOKENS};

use crate::ops::stored_state_len;
use crate::pool_size::PoolSize;

/// The memory of one slot on one rank, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageBytes {
    /// A page.
    pub page: usize,
    /// A state; 0 for a model without gated delta rules.
    pub state: usize,
}

/// Attention takes about this many times as long as a matmul with as many multiplications.
const ATTENTION_SLOWDOWN: usize = 2;

// === impl PageBytes ===

impl PageBytes {
    /// Computes the sizes for each of `world_size` ranks that compute in `dtype`. States are f32 on every device.
    pub fn new(config: &Config, world_size: usize, dtype: Dtype) -> Self {
        // an encoder model keeps nothing
        let Ok(shard) = ModelShard::new(config, 0, world_size) else { return Self { page: 0, state: 0 } };
        let layers = |kind| config.layers.iter().filter(|layer| layer.kind == kind).count();
        let state_len = shard.delta_rule.map_or(0, |sizes| sizes.key_heads * stored_state_len(&sizes));

        Self {
            page: layers(LayerKind::Attention) * 2 * shard.key_width * PAGE_TOKENS * dtype.size(),
            state: layers(LayerKind::DeltaRule) * state_len * size_of::<f32>(),
        }
    }

    /// Returns the memory of a pool.
    pub const fn total(self, size: PoolSize) -> usize {
        self.page.saturating_mul(size.pages).saturating_add(self.state.saturating_mul(size.states))
    }
}

/// Returns the cost of a model's tokens. Attention within a sliding window is bounded, and is left out.
pub fn cost_model(config: &Config) -> CostModel {
    let Ok(shard) = ModelShard::new(config, 0, 1) else { return encoder_cost_model(config) };
    let mut per_token = 0;
    let mut per_key = 0;

    for layer in &config.layers {
        let (projected, mixed) = shard.mixer_widths(layer.kind);
        per_token += config.hidden * (projected + mixed + 3 * config.intermediate);
        if layer.kind == LayerKind::Attention && layer.window.is_none() {
            per_key += 2 * shard.query_width * ATTENTION_SLOWDOWN;
        }
    }
    CostModel::new(per_token.checked_div(per_key).map_or(0, |keys| keys.max(1) as u64))
}

/// Returns the cost of an encoder model's tokens. Each key before a token stands for one after it too.
fn encoder_cost_model(config: &Config) -> CostModel {
    let per_token = config.hidden * (4 * config.hidden + 2 * config.intermediate);
    let per_key = 2 * 2 * config.hidden * ATTENTION_SLOWDOWN;
    CostModel::new((per_token / per_key).max(1) as u64)
}
