//! Computes the layout of a load over GPUs, and its cost.
//!
//! Memory is counted as a shard allocates it. Speed is a share of the roofline (Williams et al. 2009): measured on a
//! deployment, or assumed.

use architecture::{Config, Dtype};
use model::{AdapterRanks, Arithmetic, Compute, Device, Footprint};
use serde::Serialize;
use shard::plan::CacheSettings;
use shard::pool::{PoolRoom, PoolSizer, PrefixCacheSize};

use super::gpus::Gpu;

/// The conversations to score: groups of responses to one prompt.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct ConversationShape {
    /// Tokens in a prompt, computed once for its responses.
    pub(super) prompt_tokens: usize,
    /// Tokens in a response.
    pub(super) response_tokens: usize,
    /// Responses to one prompt.
    pub(super) group: usize,
}

/// The speed of replicas, relative to the roofline.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Speed {
    /// The share of the roofline that they reach.
    pub(super) share: f64,
    /// Ranks of the measured replicas; None if the share is assumed.
    pub(super) measured_with: Option<usize>,
}

/// The dtypes that can be planned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum PlanDtype {
    Bf16,
    Int8,
}

/// Number of replicas, and of ranks in each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DeploymentShape {
    pub(super) replicas: usize,
    pub(super) ranks: usize,
}

/// The load to plan for, and the hardware for it.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct PlanRequest {
    pub(super) gpu: Gpu,
    pub(super) dtype: PlanDtype,
    pub(super) work: ConversationShape,
    /// Maximum tokens in a step.
    pub(super) step_tokens: usize,
    /// Number of LoRA adapters beside the model.
    pub(super) adapter_count: usize,
    /// Their rank, on all projections.
    pub(super) adapter_rank: usize,
    /// Load in conversations per second; None for the maximum.
    pub(super) rate: Option<f64>,
    /// Number of available GPUs.
    pub(super) gpus: Option<usize>,
    /// Price of one GPU for an hour.
    pub(super) price: Option<f64>,
    pub(super) speed: Speed,
}

/// One way to split the model and to serve the load.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Layout {
    /// Ranks of each replica; each has its own GPU.
    pub(super) tensor_parallel: usize,
    /// GiB of GPU memory for each rank.
    pub(super) memory: f64,
    /// GiB that the model's prefix cache takes beside that.
    pub(super) prefix_cache_memory: f64,
    pub(super) prefix_cache_tokens: usize,
    /// Number of tokens of the longest conversation that a replica computes.
    pub(super) longest_conversation: usize,
    pub(super) replicas: usize,
    pub(super) gpus: usize,
    /// Throughput of all replicas. Prompts count for each response.
    pub(super) tokens_per_second: f64,
    pub(super) conversations_per_second: f64,
    pub(super) speed: Basis,
    /// Utilization: the share of the throughput that the load takes.
    pub(super) busy: f64,
    pub(super) gpu_hours_per_million_tokens: f64,
    pub(super) price_per_million_tokens: Option<f64>,
    /// The resource that is missing, if the layout is impossible.
    pub(super) lacks: Option<String>,
}

/// The source of a speed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Basis {
    /// Measured with replicas of this shape.
    Measured,
    /// Measured with another shape, and scaled by the roofline.
    Scaled,
    /// An assumed share of the roofline.
    Estimated,
}

/// The share of the roofline that an H200 reaches in bf16 (docs/bench.md).
const HOPPER_SHARE: f64 = 0.65;
/// The share to assume for other GPUs and for int8, which we have not measured.
const ASSUMED_SHARE: f64 = 0.6;

/// Maximum GiB that CUDA and its libraries allocate before a shard queries the free memory.
pub(super) const CUDA_OVERHEAD_GIB: f64 = 1.0;

/// Numbers of ranks that fit into one machine.
const RANK_COUNTS: [usize; 4] = [1, 2, 4, 8];
/// Utilization to plan for. With random arrivals, waiting times grow without limit as utilization approaches 1.
const TARGET_UTILIZATION: f64 = 0.8;
/// Bytes of a bf16 number.
const BF16_BYTES: f64 = 2.0;
const GIB: f64 = (1u64 << 30) as f64;

/// Returns the possible splits of the model over GPUs.
pub(super) fn layouts(config: &Config, request: &PlanRequest) -> model::Result<Vec<Layout>> {
    let possible = RANK_COUNTS.into_iter().filter(|ranks| config.check_world_size(*ranks).is_ok());
    possible.map(|ranks| Layout::new(config, ranks, request)).collect()
}

/// Returns the layout with the cheapest tokens; of several, the one with the fewest ranks.
pub(super) fn cheapest(layouts: &[Layout]) -> Option<&Layout> {
    let possible = layouts.iter().filter(|layout| layout.lacks.is_none());
    possible.min_by(|a, b| a.gpu_hours_per_million_tokens.total_cmp(&b.gpu_hours_per_million_tokens))
}

/// Returns the tokens per second of a replica at the full speed of the datasheet, without overlap of compute, memory
/// and network.
fn roofline(config: &Config, ranks: usize, request: &PlanRequest) -> f64 {
    let gpu = request.gpu;
    let layers = config.layers.len() as f64;
    let ranks = ranks as f64;
    let hidden = config.hidden as f64;
    let intermediate = config.intermediate as f64;
    let queries = (config.heads * config.head_dim) as f64;
    let keys = (config.kv_heads * config.head_dim) as f64;

    // Each query and key take part in two products: scores, and the weighted sum of values.
    let attention_flops: f64 =
        config.layers.iter().map(|layer| 4.0 * queries * request.work.mean_keys(layer.window)).sum();
    let matmul_speedup = if request.dtype == PlanDtype::Int8 { 2.0 } else { 1.0 };
    let flops = (config.matmul_flops_per_token() / matmul_speedup + attention_flops) / ranks;

    // A layer moves gate, up and their product, and queries and keys for the rotary embedding. After attention and
    // after the MLP it also moves the residual stream, its update and its norm.
    let mut memory_bytes = layers * BF16_BYTES * ((3.0 * intermediate + 2.0 * (queries + keys)) / ranks + 8.0 * hidden);
    if request.adapter_count > 0 {
        // Adapters read the input of each matmul, the queries' apart from that of keys and values, and change its
        // output.
        let adapter_values = (3.0 * queries + 4.0 * keys + 5.0 * intermediate) / ranks + 7.0 * hidden;
        memory_bytes += layers * BF16_BYTES * adapter_values;
    }

    if request.dtype == PlanDtype::Int8 {
        // These bytes come on top. A separate kernel moves 3 for each input that it rounds, and 6 for each sum that it
        // scales, and the residual stream has f32. The fused kernels of the crate `model` spare most of that.
        let is_fused = ranks == 1.0 && request.adapter_count == 0 && config.delta_rule.is_none();
        let [own, shared] = if is_fused { [3.0 * intermediate, 10.0] } else { [15.0 * intermediate, 26.0] };
        memory_bytes += layers * ((own + 9.0 * queries + 12.0 * keys) / ranks + shared * hidden);
    }

    // A layer has two all-reduces, each a reduce-scatter and an all-gather.
    let network_bytes = layers * BF16_BYTES * 4.0 * hidden * (ranks - 1.0) / ranks;

    1.0 / (flops / gpu.flops + memory_bytes / gpu.bandwidth + network_bytes / gpu.link)
}

// === impl ConversationShape ===

impl ConversationShape {
    /// Returns the tokens in a conversation.
    pub(super) fn tokens(&self) -> usize {
        self.prompt_tokens + self.response_tokens
    }

    /// Returns the tokens that are computed for a group.
    fn computed_tokens(&self) -> usize {
        self.prompt_tokens + self.group * self.response_tokens
    }

    /// Returns the share of all tokens that is computed.
    pub(super) fn computed_share(&self) -> f64 {
        self.computed_tokens() as f64 / (self.group * self.tokens()) as f64
    }

    /// Returns the average number of keys that a computed token attends to, itself included, in a layer with this
    /// window.
    fn mean_keys(&self, window: Option<usize>) -> f64 {
        // The number of keys grows with the position until it reaches the window.
        let total_keys = |tokens: usize| {
            let growing = window.unwrap_or(tokens).min(tokens);
            (growing * (growing + 1) / 2 + (tokens - growing) * growing) as f64
        };

        let prompt_keys = total_keys(self.prompt_tokens);
        let response_keys = total_keys(self.tokens()) - prompt_keys;
        (prompt_keys + self.group as f64 * response_keys) / self.computed_tokens() as f64
    }
}

// === impl PlanRequest ===

impl PlanRequest {
    pub(super) fn compute(&self) -> Compute {
        let arithmetic = if self.dtype == PlanDtype::Int8 { Arithmetic::Int8 } else { Arithmetic::Float };
        let step_tokens = self.step_tokens;
        Compute { device: Device::Cuda(0), dtype: Dtype::Bf16, arithmetic, step_tokens, ..Compute::default() }
    }
}

// === impl Speed ===

impl Speed {
    /// Returns the speed to plan with, if the user has measured none.
    pub(super) fn assumed(gpu: &Gpu, dtype: PlanDtype) -> Self {
        let share = if Self::is_known(gpu, dtype) { HOPPER_SHARE } else { ASSUMED_SHARE };
        Self { share, measured_with: None }
    }

    /// Returns true if our own measurement applies.
    pub(super) fn is_known(gpu: &Gpu, dtype: PlanDtype) -> bool {
        gpu.is_hopper() && dtype == PlanDtype::Bf16
    }

    /// Derives the speed from replicas that have computed this many tokens per second together.
    pub(super) fn measured(
        config: &Config,
        request: &PlanRequest,
        token_rate: f64,
        deployment: DeploymentShape,
    ) -> Self {
        let share = token_rate / (deployment.replicas as f64 * roofline(config, deployment.ranks, request));
        Self { share, measured_with: Some(deployment.ranks) }
    }

    fn basis(&self, ranks: usize) -> Basis {
        match self.measured_with {
            Some(measured) if measured == ranks => Basis::Measured,
            Some(_) => Basis::Scaled,
            None => Basis::Estimated,
        }
    }
}

// === impl Layout ===

impl Layout {
    fn new(config: &Config, ranks: usize, request: &PlanRequest) -> model::Result<Self> {
        let PlanRequest { gpu, work, step_tokens, speed, .. } = request;
        let adapters = vec![AdapterRanks::Uniform(request.adapter_rank); request.adapter_count];
        let memory = Footprint::new(config, ranks, &request.compute(), &adapters)?.total() as f64 / GIB;

        // Throughput and load are in tokens per second.
        let tokens = work.tokens() as f64;
        let replica_throughput = speed.share * roofline(config, ranks, request) / work.computed_share();
        let replicas = match (request.rate, request.gpus) {
            (Some(rate), _) => (rate * tokens / (TARGET_UTILIZATION * replica_throughput)).ceil() as usize,
            (None, Some(gpus)) => (gpus / ranks).max(1),
            (None, None) => 1,
        };
        let throughput = replicas as f64 * replica_throughput;
        let load = request.rate.map_or(throughput, |rate| rate * tokens);

        let gpus = replicas * ranks;
        let gpu_hours = gpus as f64 * 1e6 / load / 3600.0;
        let missing_gpus = request.gpus.filter(|available| *available < gpus).map(|available| gpus - available);
        let lacks = missing_memory(memory, gpu).or_else(|| missing_gpus.map(|missing| format!("GPUs: {missing}")));

        Ok(Self {
            tensor_parallel: ranks,
            memory,
            prefix_cache_memory: 0.0,
            prefix_cache_tokens: 0,
            longest_conversation: config.max_positions.min(*step_tokens),
            replicas,
            gpus,
            tokens_per_second: throughput,
            conversations_per_second: throughput / tokens,
            speed: speed.basis(ranks),
            busy: load / throughput,
            gpu_hours_per_million_tokens: gpu_hours,
            price_per_million_tokens: request.price.map(|price| price * gpu_hours),
            lacks,
        })
    }

    /// Adds the memory of another model that the same shards serve.
    pub(super) fn with_other_model(self, name: &str, other: &Config, request: &PlanRequest) -> model::Result<Self> {
        let ranks = self.tensor_parallel;
        if other.check_world_size(ranks).is_err() {
            let lacks = self.lacks.or_else(|| Some(format!("{name} with {ranks} ranks")));
            return Ok(Self { lacks, ..self });
        }

        let bytes = Footprint::new(other, ranks, &request.compute(), &[])?.total();
        let memory = self.memory + bytes as f64 / GIB;
        Ok(Self { memory, lacks: missing_memory(memory, &request.gpu).or(self.lacks), ..self })
    }

    /// Adds the prefix cache, after the memory of all `models` that the shards serve. Each of them has one.
    pub(super) fn with_prefix_cache(
        self,
        size: PrefixCacheSize,
        models: usize,
        config: &Config,
        request: &PlanRequest,
    ) -> Self {
        let sizer = PoolSizer::new(config, self.tensor_parallel, &request.compute());
        let free_bytes = ((request.gpu.memory - CUDA_OVERHEAD_GIB - self.memory) * GIB) as usize;
        let room = PoolRoom { bytes: free_bytes, ranks: models, is_gpu: true, has_neighbor: false };
        let pool = match size {
            PrefixCacheSize::Auto => sizer.limited(size, room.automatic_bytes()),
            PrefixCacheSize::Bytes(_) => sizer.wanted(size),
        };

        let prefix_cache_memory = sizer.bytes(pool) as f64 / GIB;
        let longest = CacheSettings::new(config, pool).max_tokens(request.step_tokens).min(config.max_positions);
        let tokens = request.work.tokens();
        let lacks = missing_memory(self.memory + models as f64 * prefix_cache_memory, &request.gpu)
            .or(self.lacks)
            .or_else(|| (longest < tokens).then(|| format!("cache for {tokens} tokens")));
        Self { prefix_cache_memory, prefix_cache_tokens: pool.tokens(), longest_conversation: longest, lacks, ..self }
    }
}

/// Returns the memory that a GPU lacks, if it has too little.
fn missing_memory(memory: f64, gpu: &Gpu) -> Option<String> {
    let missing = memory + CUDA_OVERHEAD_GIB - gpu.memory;
    (missing > 0.0).then(|| format!("{missing:.1} GiB/GPU"))
}

#[cfg(test)]
mod tests;
