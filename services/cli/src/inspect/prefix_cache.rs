//! The prefix cache that a model would get on this machine, and the longest conversation that follows from it.

use assembly::{OpenModel, memory};
use indicatif::DecimalBytes;
use model::{Compute, PoolSize};
use serde::Serialize;
use shard::RanksOptions;
use shard::plan::CacheSettings;
use shard::pool::{MemoryDemand, PrefixCacheSize};

/// The pool of each rank.
#[derive(Debug, Serialize)]
pub(super) struct CacheDescription {
    prefix_cache_tokens: usize,
    prefix_cache_bytes_of_rank: usize,
    /// Number of tokens of the longest conversation that a replica computes.
    longest_conversation: usize,
    #[serde(skip)]
    limit: PoolLimit,
}

/// The influence of the free memory on a pool.
#[derive(Debug, Clone, Copy)]
enum PoolLimit {
    /// The pool has the size that the setting asks for.
    None,
    /// The pool is smaller.
    FreeMemory,
    /// The weights or the GPUs are not on this machine.
    Unknown,
}

impl CacheDescription {
    /// Plans the pool of these ranks, as a worker does.
    pub(super) fn new(model: &OpenModel, computes: &[Compute], size: PrefixCacheSize) -> Self {
        let config = &model.main.config;
        let ranks = RanksOptions {
            config: config.clone(),
            weights: model.weights(),
            ranks: 0..computes.len(),
            world_size: computes.len(),
            threads: 1,
            computes: computes.to_vec(),
            placement: shard::Placement::default(),
        };
        let sizer = ranks.pool_sizer();
        let wanted = sizer.wanted(size);

        let is_measured = |demand: &MemoryDemand| memory::free_bytes(demand.place).is_some();
        let demands = MemoryDemand::of_ranks(&ranks).ok().filter(|demands| demands.iter().all(is_measured));
        let planned = demands.map(|demands| memory::prefix_cache(size).estimate(demands, sizer));
        let limit = match planned {
            None if wanted != PoolSize::NONE => PoolLimit::Unknown,
            Some(pool) if pool != wanted => PoolLimit::FreeMemory,
            _ => PoolLimit::None,
        };

        let pool = planned.unwrap_or(wanted);
        let step_tokens = computes.first().map_or(0, |compute| compute.step_tokens);
        Self {
            prefix_cache_tokens: pool.tokens(),
            prefix_cache_bytes_of_rank: sizer.bytes(pool),
            longest_conversation: CacheSettings::new(config, pool).max_tokens(step_tokens).min(config.max_positions),
            limit,
        }
    }

    /// Formats the size of the pool.
    pub(super) fn pool(&self) -> String {
        let limit = match self.limit {
            PoolLimit::None => "",
            PoolLimit::FreeMemory => ", limited by the free memory",
            PoolLimit::Unknown => ", if the free memory allows",
        };
        match self.prefix_cache_tokens {
            0 => format!("none{limit}"),
            tokens => {
                let bytes = DecimalBytes(self.prefix_cache_bytes_of_rank as u64);
                format!("{tokens} tokens in {bytes} on each rank{limit}")
            }
        }
    }

    /// Formats the length of the longest conversation.
    pub(super) fn longest(&self) -> String {
        format!("{} tokens in a conversation", self.longest_conversation)
    }
}
