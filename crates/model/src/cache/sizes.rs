//! The memory of pages and states, and the cost of attention. No device is needed to compute them.

use architecture::{Config, LayerKind, ModelShard};
use ops::{KvFormat, stored_state_len};
use protocol::{CostModel, PAGE_TOKENS};

use crate::compute::{Arithmetic, Compute, Device};
use crate::pool_size::PoolSize;

/// The memory of one slot on one rank, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageBytes {
    /// A page.
    pub page: usize,
    /// A state; 0 for a model without gated delta rules.
    pub state: usize,
}

/// The time of attention, as a multiple of that of a matmul with as many multiplications. The first two are from
/// profiles of decoders on CPUs. The last is an estimate for GPUs, AMX and encoder models.
const SAME_FORMAT_SLOWDOWN: f64 = 1.1;
const INT16_ATTENTION_SLOWDOWN: f64 = 1.6;
const OTHER_ATTENTION_SLOWDOWN: f64 = 2.0;

// === impl PageBytes ===

impl PageBytes {
    /// Computes the sizes for each of `world_size` ranks. States are f32 on every device.
    pub fn new(config: &Config, world_size: usize, compute: &Compute) -> Self {
        // an encoder model keeps nothing
        let Ok(shard) = ModelShard::new(config, 0, world_size) else { return Self { page: 0, state: 0 } };
        let layers = |kind| config.layers.iter().filter(|layer| layer.kind == kind).count();
        let state_len = shard.delta_rule.map_or(0, |sizes| sizes.key_heads * stored_state_len(&sizes));
        let head_bytes = match compute.device {
            Device::Cpu => KvFormat::new(&shard, compute.arithmetic).page_words(config.head_dim) * size_of::<f32>(),
            _ => 2 * PAGE_TOKENS * config.head_dim * compute.dtype.size(),
        };

        Self {
            page: layers(LayerKind::Attention) * shard.kv_heads * head_bytes,
            state: layers(LayerKind::DeltaRule) * state_len * size_of::<f32>(),
        }
    }

    /// Returns the memory of a pool.
    pub const fn total(self, size: PoolSize) -> usize {
        self.page.saturating_mul(size.pages).saturating_add(self.state.saturating_mul(size.states))
    }
}

/// Returns the cost of a model's tokens on a device.
pub fn cost_model(config: &Config, compute: &Compute) -> CostModel {
    let Ok(shard) = ModelShard::new(config, 0, 1) else { return encoder_cost_model(config) };
    let slowdown = match (compute.device, compute.arithmetic) {
        (Device::Cpu, Arithmetic::Float | Arithmetic::FullInt16 | Arithmetic::Int8) => SAME_FORMAT_SLOWDOWN,
        (Device::Cpu, Arithmetic::Int16) => INT16_ATTENTION_SLOWDOWN,
        _ => OTHER_ATTENTION_SLOWDOWN,
    };

    let mut per_token = 0;
    let mut per_key = 0.0;
    for layer in &config.layers {
        let (projected, mixed) = shard.mixer_widths(layer.kind);
        per_token += config.hidden * (projected + mixed + 3 * config.intermediate);
        if layer.kind == LayerKind::Attention {
            per_key += (2 * shard.query_width) as f64 * visible_share(layer.window, config.max_positions);
        }
    }
    from_multiplications(per_token, per_key * slowdown)
}

/// Returns the share of the earlier keys that a sliding window shows to the tokens of the longest conversation.
fn visible_share(window: Option<usize>, max_positions: usize) -> f64 {
    let beyond_window = window.map_or(0, |window| max_positions.saturating_sub(window));
    1.0 - (beyond_window as f64 / max_positions as f64).powi(2)
}

/// Returns the cost of an encoder model's tokens. Each key before a token stands for one after it too.
fn encoder_cost_model(config: &Config) -> CostModel {
    let per_token = config.hidden * (4 * config.hidden + 2 * config.intermediate);
    from_multiplications(per_token, (2 * 2 * config.hidden) as f64 * OTHER_ATTENTION_SLOWDOWN)
}

fn from_multiplications(per_token: usize, per_key: f64) -> CostModel {
    if per_key > 0.0 { CostModel::new((per_token as f64 / per_key).max(1.0) as u64) } else { CostModel::default() }
}

#[cfg(test)]
mod tests;
