//! The buffers of a step. They are allocated at load, so that no step allocates memory.

use architecture::ModelShard;

use super::adapters::adapter_ranks;
use super::source::WeightSource;
use super::{Device, DeviceAddress, Memory, shared};
use crate::cache::PageBytes;
use crate::compute::Compute;
use crate::error::{Error, Result};
use crate::file_cache::FILE_CACHE_ADVICE;
use crate::footprint::{Footprint, StepBuffers};

/// Allocates the buffers for the steps of `compute`.
pub(super) fn allocate(
    shard: &ModelShard,
    device: &dyn Device,
    compute: &Compute,
) -> Result<(StepBuffers<DeviceAddress>, Memory)> {
    let sizes = StepBuffers::sizes(shard, compute);
    let memory = device.allocate(sizes.total())?;

    let mut end = memory.address();
    let addresses = sizes.map(|bytes| {
        let start = end;
        end = end + bytes;
        start
    });
    Ok((addresses, memory))
}

/// Refuses a model that does not fit in the free memory, before its weights are read. Matrices that other models have on
/// the device need no memory.
pub(super) fn check_memory(
    shard: &ModelShard,
    source: WeightSource<'_>,
    device: &dyn Device,
    compute: &Compute,
) -> Result<()> {
    // before the matrices are counted, or one that another model loads meanwhile would be neither free nor counted
    let Some(free) = device.free_memory()? else { return Ok(()) };

    let Compute { step_tokens, pool, .. } = *compute;
    let dtype = compute.dtype_name();
    let adapters = adapter_ranks(source);
    let loaded = shared::loaded_bytes(shard, source, compute)?;
    let page_bytes = PageBytes::new(&shard.config, shard.world_size, compute);
    let mut needed = Footprint::for_shard(shard, compute, &adapters).with_pool(page_bytes, pool, step_tokens);
    needed.weights -= loaded;
    if needed.total() <= free {
        return Ok(());
    }

    let gib = |bytes: usize| bytes as f64 / (1u64 << 30) as f64;
    let loaded_text = match loaded {
        0 => String::new(),
        _ => format!(" beside {:.1} GiB that are loaded already", gib(loaded)),
    };
    let adapters_text = match adapters.len() {
        0 => String::new(),
        count => format!(", adapters {:.1} GiB ({count})", gib(needed.adapters)),
    };
    let pool_text = match needed.pool {
        0 => String::new(),
        bytes => format!(", prefix cache {:.1} GiB", gib(bytes)),
    };
    Err(Error::Device(format!(
        "this rank needs {:.1} GiB of the GPU's memory, {:.1} GiB are free: weights {:.1} GiB in \
         {dtype}{loaded_text}{adapters_text}{pool_text}, room for steps of {step_tokens} tokens {:.1} GiB; more \
         ranks (--tensor-parallel) or smaller steps (--max-batch-tokens) need less{FILE_CACHE_ADVICE}",
        gib(needed.total()),
        gib(free),
        gib(needed.weights),
        gib(needed.buffers)
    )))
}
