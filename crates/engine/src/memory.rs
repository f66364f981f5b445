//! The memory that weights can use: that of this machine, or of this container, and of GPUs.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::Path;

use model::{AdapterRanks, Compute, Config, Device, Footprint};
use shard::{RanksOptions, WorkerOptions};

use crate::error::{Error, Result};

/// The limits of a container.
const CGROUP_FOLDER: &str = "/sys/fs/cgroup";

/// The memory that the ranks of one model need of the machine or of one GPU.
struct MemoryNeed {
    /// The name of this memory, for messages.
    place: String,
    /// The free memory there, if it is known.
    free_bytes: Option<u64>,
    needed_bytes: u64,
}

/// The memory of the machine or of one GPU, and the models that share it.
struct SharedMemory<'a> {
    free_bytes: Option<u64>,
    /// The name of each model, with the bytes that it needs.
    models: Vec<(&'a str, u64)>,
}

/// Checks that several models fit into memory together, before their weights are read. A single model is checked while
/// it is loaded.
///
/// # Errors
/// If there is too little, with the need of each model.
pub fn check_models_fit<'a>(models: impl IntoIterator<Item = &'a WorkerOptions>) -> Result<()> {
    let models: Vec<_> = models.into_iter().collect();
    if models.len() <= 1 {
        return Ok(());
    }

    let mut places = BTreeMap::new();
    for worker in models {
        for MemoryNeed { place, free_bytes, needed_bytes } in memory_needs(&worker.ranks)? {
            let memory = places.entry(place).or_insert(SharedMemory { free_bytes, models: Vec::new() });
            memory.models.push((&worker.model, needed_bytes));
        }
    }
    places.iter().try_for_each(|(place, memory)| check_fit(place, memory.free_bytes, &memory.models))
}

/// Checks that the models fit into the free memory of a place.
fn check_fit(place: &str, free_bytes: Option<u64>, models: &[(&str, u64)]) -> Result<()> {
    let needed_bytes: u64 = models.iter().map(|(_, bytes)| bytes).sum();
    let Some(free_bytes) = free_bytes.filter(|free| needed_bytes > *free) else { return Ok(()) };

    let needs: Vec<_> = models.iter().map(|(model, bytes)| format!("{model} {:.1}", gigabytes(*bytes))).collect();
    Err(Error::Settings(format!(
        "the models need {:.1} GB of {place}, but {:.1} GB are free: {}; serve fewer models here, or use more ranks",
        gigabytes(needed_bytes),
        gigabytes(free_bytes),
        needs.join(", ")
    )))
}

/// Returns one need for all ranks on CPUs, or one for each GPU.
fn memory_needs(ranks: &RanksOptions) -> Result<Vec<MemoryNeed>> {
    if ranks.computes.iter().all(|compute| compute.device == Device::Cpu) {
        let place = "memory".to_owned();
        return Ok(vec![MemoryNeed { place, free_bytes: free_memory(), needed_bytes: bytes_to_load(ranks)? }]);
    }

    let adapters = ranks.weights.unmerged().map(AdapterRanks::read).collect::<Result<Vec<_>, _>>()?;
    let gpu_need = |compute: &Compute| {
        let footprint = Footprint::new(&ranks.config, ranks.world_size, compute.dtype, compute.step_tokens, &adapters);
        Ok(MemoryNeed {
            place: format!("the memory of {}", compute.device),
            free_bytes: compute.free_memory()?.map(|free| free as u64),
            needed_bytes: footprint.total() as u64,
        })
    };
    ranks.computes.iter().map(gpu_need).collect()
}

fn bytes_to_load(ranks: &RanksOptions) -> Result<u64> {
    if ranks.config.bidirectional.is_some() {
        return Ok((ranks.config.parameters() * size_of::<f32>()) as u64);
    }
    Ok(model::bytes_to_load(&ranks.config, &ranks.weights, ranks.ranks.clone(), ranks.world_size)? as u64)
}

fn gigabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e9
}

/// Checks that there is memory for the weights of ranks on CPUs. GPUs check their own memory when they load.
///
/// # Errors
/// If there is too little, with both numbers.
pub(crate) fn check(ranks: &RanksOptions) -> Result<()> {
    if ranks.computes.iter().any(|compute| compute.device != Device::Cpu) {
        return Ok(());
    }

    let needed = bytes_to_load(ranks)?;
    match free_memory().filter(|free| needed > *free) {
        Some(free) => Err(Error::Settings(format!(
            "the weights need {:.1} GB of memory, but {:.1} GB are free: unload another version first",
            gigabytes(needed),
            gigabytes(free)
        ))),
        None => Ok(()),
    }
}

/// Checks that a rank without adapters fits into the free memory of its GPU, if it has one.
///
/// # Errors
/// If there is too little, with both numbers.
pub(crate) fn check_gpu(config: &Config, compute: &Compute, world_size: usize) -> Result<()> {
    let Some(free) = compute.free_memory()? else { return Ok(()) };
    let needed = Footprint::new(config, world_size, compute.dtype, compute.step_tokens, &[]).total();
    if needed <= free {
        return Ok(());
    }

    Err(Error::Settings(format!(
        "the model needs {:.1} GB of the memory of {}, but {:.1} GB are free: use more ranks (--tensor-parallel) or \
         smaller steps (--max-batch-tokens), or stop other programs on the GPU",
        gigabytes(needed as u64),
        compute.device,
        gigabytes(free as u64)
    )))
}

/// Returns the free memory in bytes; None where the system does not tell.
fn free_memory() -> Option<u64> {
    let machine = parse_field(&read_to_string("/proc/meminfo").ok()?, "MemAvailable:").map(|kib| kib * 1024);
    let container = free_in_container(Path::new(CGROUP_FOLDER));
    machine.into_iter().chain(container).min()
}

/// Returns the memory that a container may still use. Its page cache can be freed.
fn free_in_container(folder: &Path) -> Option<u64> {
    let read_number = |file: &str| read_to_string(folder.join(file)).ok()?.trim().parse::<u64>().ok();
    let page_cache = parse_field(&read_to_string(folder.join("memory.stat")).ok()?, "inactive_file")?;
    let limit = read_number("memory.max")?;
    let used = read_number("memory.current")?.saturating_sub(page_cache);
    Some(limit.saturating_sub(used))
}

/// Returns the number in the line that starts with `name`.
fn parse_field(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_models_must_fit_together() {
        let models = [("27b", 54_000_000_000), ("8b", 16_000_000_000)];
        assert!(
            check_fit("memory", Some(70_000_000_000), &models).is_ok() && check_fit("memory", None, &models).is_ok()
        );

        let refused = check_fit("the memory of cuda:0", Some(60_000_000_000), &models).unwrap_err().to_string();
        for part in ["need 70.0 GB of the memory of cuda:0", "60.0 GB are free", "27b 54.0, 8b 16.0"] {
            assert!(refused.contains(part), "{refused}");
        }
    }

    #[test]
    fn container_memory_is_the_limit_minus_usage_without_inactive_page_cache() {
        let folder = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| std::fs::write(folder.path().join(file), text).unwrap();
        assert_eq!(free_in_container(folder.path()), None);

        write("memory.max", "max\n");
        write("memory.current", "700\n");
        write("memory.stat", "anon 500\ninactive_file 200\nactive_file 0\n");
        assert_eq!(free_in_container(folder.path()), None);

        write("memory.max", "1000\n");
        assert_eq!(free_in_container(folder.path()), Some(500));
        assert!(free_memory().is_some_and(|free| free > 1 << 20));
    }
}
