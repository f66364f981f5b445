//! Checks that weights and prefix caches fit into the memory of this machine, or of this container, and of GPUs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use model::{Compute, Config, FILE_CACHE_ADVICE, Footprint};
use shard::WorkerOptions;
use shard::plan::CacheSettings;
use shard::pool::{
    MemoryDemand, MemoryGauge as _, MemoryPlace, PoolLedger, PoolRoom, PrefixCacheOptions, PrefixCacheSize,
};

use crate::error::{Error, Result};
use crate::gauge::SystemGauge;

/// The ledger of all prefix caches in this process.
static LEDGER: LazyLock<Arc<PoolLedger>> = LazyLock::new(|| Arc::new(PoolLedger::new(SystemGauge)));

/// The memory that the workers of a process need in one place, in bytes.
#[derive(Default)]
struct PlaceNeed {
    models: usize,
    prefix_caches: usize,
}

/// Returns the options of a prefix cache that shares the memory of this process with all others.
pub fn prefix_cache(size: PrefixCacheSize) -> PrefixCacheOptions {
    PrefixCacheOptions { size, shares_pages: false, expects_neighbor: false, ledger: Arc::clone(&LEDGER) }
}

/// Returns the free memory of the machine or of a GPU in bytes; None if the system does not tell.
pub fn free_bytes(place: MemoryPlace) -> Option<usize> {
    SystemGauge.measure(place).map(|free| free.bytes)
}

/// Checks that several models fit into memory together, before their weights are read. A single model is checked when
/// it is opened or loaded.
///
/// # Errors
/// If there is too little, with the need of each model.
pub fn check_models_fit<'a>(models: impl IntoIterator<Item = &'a WorkerOptions>) -> Result<()> {
    let models: Vec<_> = models.into_iter().collect();
    if models.len() <= 1 {
        return Ok(());
    }

    let mut places: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for worker in models {
        for MemoryDemand { place, load_bytes, .. } in MemoryDemand::of_ranks(&worker.ranks)? {
            places.entry(place).or_default().push((worker.model.as_str(), load_bytes));
        }
    }
    places.iter().try_for_each(|(&place, models)| check_fit(place, free_bytes(place), models))
}

/// Checks that the models fit into the free memory of a place.
fn check_fit(place: MemoryPlace, free_bytes: Option<usize>, models: &[(&str, usize)]) -> Result<()> {
    let needed_bytes: usize = models.iter().map(|(_, bytes)| bytes).sum();
    let Some(free_bytes) = free_bytes.filter(|free| needed_bytes > *free) else { return Ok(()) };

    let needs: Vec<_> = models.iter().map(|(model, bytes)| format!("{model} {:.1}", gigabytes(*bytes))).collect();
    Err(Error::Settings(format!(
        "the models need {:.1} GB of {place}, but {:.1} GB are free: {}; serve fewer models here, or use more ranks",
        gigabytes(needed_bytes),
        gigabytes(free_bytes),
        needs.join(", ")
    )))
}

/// Checks that the prefix caches whose size is set fit beside the weights, for all workers of a process.
///
/// # Errors
/// If there is too little memory, or if a size holds nothing. The message has the numbers.
pub fn check_prefix_caches_fit<'a>(workers: impl IntoIterator<Item = &'a WorkerOptions>) -> Result<()> {
    let mut places: BTreeMap<_, PlaceNeed> = BTreeMap::new();
    let mut models_on_cpus = BTreeSet::new();

    for worker in workers {
        let PrefixCacheSize::Bytes(bytes @ 1..) = worker.prefix_cache.size else { continue };
        let min_bytes = worker.ranks.pool_sizer().min_bytes();
        if bytes < min_bytes {
            return Err(Error::Settings(format!(
                "a prefix cache of {bytes} bytes holds nothing of {}, which needs {min_bytes} bytes or more: raise \
                 --prefix-cache, or turn it off with 0",
                worker.model
            )));
        }

        for MemoryDemand { place, ranks, load_bytes, .. } in MemoryDemand::of_ranks(&worker.ranks)? {
            let need = places.entry(place).or_default();
            need.prefix_caches = need.prefix_caches.saturating_add(bytes.saturating_mul(ranks));
            // replicas on CPUs share their matrices
            if place != MemoryPlace::Machine || models_on_cpus.insert(&worker.model) {
                need.models += load_bytes;
            }
        }
    }
    places.iter().try_for_each(|(&place, need)| need.check(place, free_bytes(place)))
}

/// Returns the number of tokens of the longest conversation that a worker is expected to hold, beside all `workers` of its
/// process. An automatic prefix cache is estimated from the memory that is free now, with a margin.
///
/// # Errors
/// If the files of the weights cannot be read.
pub fn expected_max_tokens(worker: &WorkerOptions, workers: &[&WorkerOptions]) -> Result<usize> {
    let demands = workers.iter().map(|worker| MemoryDemand::of_ranks(&worker.ranks));
    let demands = demands.collect::<Result<Vec<_>, _>>()?.concat();
    let PrefixCacheOptions { size, expects_neighbor, .. } = worker.prefix_cache;

    let automatic_bytes = |place: MemoryPlace| {
        let Some(free) = SystemGauge.measure(place) else { return 0 };
        let here = || demands.iter().filter(|demand| demand.place == place);
        let room = PoolRoom {
            bytes: free.bytes.saturating_sub(here().map(|demand| demand.load_bytes + demand.headroom_bytes).sum()),
            ranks: here().map(|demand| demand.ranks).sum(),
            is_gpu: place != MemoryPlace::Machine,
            has_neighbor: expects_neighbor || free.is_in_use,
        };
        room.automatic_bytes() / 4 * 3
    };
    let max_bytes = match size {
        PrefixCacheSize::Auto => demands.iter().map(|demand| automatic_bytes(demand.place)).min().unwrap_or_default(),
        PrefixCacheSize::Bytes(bytes) => bytes,
    };

    let pool = worker.ranks.pool_sizer().limited(size, max_bytes);
    Ok(CacheSettings::new(&worker.ranks.config, pool).max_tokens(worker.step_tokens))
}

impl PlaceNeed {
    fn check(&self, place: MemoryPlace, free_bytes: Option<usize>) -> Result<()> {
        let needed_bytes = self.models.saturating_add(self.prefix_caches);
        let Some(free_bytes) = free_bytes.filter(|free| needed_bytes > *free) else { return Ok(()) };

        Err(Error::Settings(format!(
            "the prefix caches need {:.1} GB of {place} beside {:.1} GB for the models, but {:.1} GB are free: lower \
             --prefix-cache, which is the size for each rank, or set it to auto",
            gigabytes(self.prefix_caches),
            gigabytes(self.models),
            gigabytes(free_bytes)
        )))
    }
}

fn gigabytes(bytes: usize) -> f64 {
    bytes as f64 / 1e9
}

/// Returns the memory that is free once the prefix caches have given theirs back; None if the system does not tell.
pub(crate) fn free_without_prefix_caches(place: MemoryPlace) -> Option<usize> {
    LEDGER.free_without_pools(place)
}

/// Checks that a rank without adapters fits into the free memory of its GPU, if it has one.
///
/// # Errors
/// If there is too little, with both numbers.
pub(crate) fn check_gpu(config: &Config, compute: &Compute, world_size: usize) -> Result<()> {
    let Some(free) = compute.free_memory().map_err(|error| error.on_device(compute.device))? else { return Ok(()) };
    let needed = Footprint::new(config, world_size, compute, &[])?.total();
    if needed <= free {
        return Ok(());
    }

    Err(Error::Settings(format!(
        "the model needs {:.1} GB of the memory of {}, but {:.1} GB are free: use more ranks (--tensor-parallel) or \
         smaller steps (--max-batch-tokens), or stop other programs on the GPU{FILE_CACHE_ADVICE}",
        gigabytes(needed),
        compute.device,
        gigabytes(free)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_models_must_fit_together() {
        let models = [("27b", 54_000_000_000), ("8b", 16_000_000_000)];
        assert!(
            check_fit(MemoryPlace::Machine, Some(70_000_000_000), &models).is_ok()
                && check_fit(MemoryPlace::Machine, None, &models).is_ok()
        );

        let refused = check_fit(MemoryPlace::Gpu(0), Some(60_000_000_000), &models).unwrap_err().to_string();
        for part in ["need 70.0 GB of the memory of cuda:0", "60.0 GB are free", "27b 54.0, 8b 16.0"] {
            assert!(refused.contains(part), "{refused}");
        }
    }
}
