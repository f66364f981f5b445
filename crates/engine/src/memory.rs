//! The memory that weights can use: that of this machine, or of this container, and of GPUs.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::Path;

use model::{AdapterRanks, Compute, Device, Footprint};
use shard::{RanksOptions, WorkerOptions};

use crate::error::{Error, Result};

/// The limits of a container.
const CGROUP: &str = "/sys/fs/cgroup";

/// The memory that ranks need at a place, with the free memory there if it is known.
type MemoryNeed = (String, Option<u64>, u64);

/// Checks that several models fit into memory together, before their weights are read. A single model is checked while
/// it is loaded.
///
/// # Errors
/// If there is too little, with the need of each model.
pub fn plan<'a>(models: impl IntoIterator<Item = &'a WorkerOptions>) -> Result<()> {
    let models: Vec<_> = models.into_iter().collect();
    let mut places = BTreeMap::<String, (Option<u64>, Vec<(&str, u64)>)>::new();
    for WorkerOptions { model, ranks, .. } in models.iter().filter(|_| models.len() > 1) {
        for (place, free, bytes) in needs_of(ranks)? {
            let (_, of_models) = places.entry(place).or_insert((free, Vec::new()));
            of_models.push((model, bytes));
        }
    }
    places.iter().try_for_each(|(place, (free, of_models))| fits(place, *free, of_models))
}

/// Checks that the models fit into the free memory of a place.
fn fits(place: &str, free: Option<u64>, models: &[(&str, u64)]) -> Result<()> {
    let needed: u64 = models.iter().map(|(_, bytes)| bytes).sum();
    let each: Vec<_> = models.iter().map(|(model, bytes)| format!("{model} {:.1}", *bytes as f64 / 1e9)).collect();
    match free.filter(|free| needed > *free) {
        Some(free) => Err(Error::Settings(format!(
            "the models need {:.1} GB of {place}, but {:.1} GB are free: {}; serve fewer models here, or use more ranks",
            needed as f64 / 1e9,
            free as f64 / 1e9,
            each.join(", ")
        ))),
        None => Ok(()),
    }
}

fn needs_of(ranks: &RanksOptions) -> Result<Vec<MemoryNeed>> {
    if ranks.computes.iter().all(|compute| compute.device == Device::Cpu) {
        return Ok(vec![("memory".to_owned(), available(), bytes_to_load(ranks)?)]);
    }
    let adapters = ranks.weights.unmerged().map(AdapterRanks::read).collect::<Result<Vec<_>, _>>()?;
    let need = |compute: &Compute| {
        let footprint = Footprint::new(&ranks.config, ranks.world_size, compute.dtype, compute.step_tokens, &adapters);
        let free = compute.free_memory()?.map(|free| free as u64);
        Ok((format!("the memory of {}", compute.device), free, footprint.total() as u64))
    };
    ranks.computes.iter().map(need).collect()
}

fn bytes_to_load(ranks: &RanksOptions) -> Result<u64> {
    Ok(model::bytes_to_load(&ranks.config, &ranks.weights, ranks.ranks.clone(), ranks.world_size)? as u64)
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
    match available().filter(|free| needed > *free) {
        Some(free) => Err(Error::Settings(format!(
            "the weights need {:.1} GB of memory, but {:.1} GB are free: unload another version first",
            needed as f64 / 1e9,
            free as f64 / 1e9
        ))),
        None => Ok(()),
    }
}

/// Returns the free memory in bytes; None where the system does not tell.
fn available() -> Option<u64> {
    let machine = field(&read_to_string("/proc/meminfo").ok()?, "MemAvailable:").map(|kib| kib * 1024);
    let container = in_container(Path::new(CGROUP));
    machine.into_iter().chain(container).min()
}

/// Returns the memory that a container may still use. Its page cache can be freed.
fn in_container(folder: &Path) -> Option<u64> {
    let number = |file: &str| read_to_string(folder.join(file)).ok()?.trim().parse::<u64>().ok();
    let cached = field(&read_to_string(folder.join("memory.stat")).ok()?, "inactive_file")?;
    Some(number("memory.max")?.saturating_sub(number("memory.current")?.saturating_sub(cached)))
}

/// Returns the number behind a name.
fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|line| line.strip_prefix(name));
    lines.next()?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_models_must_fit_together() {
        let models = [("27b", 54_000_000_000), ("8b", 16_000_000_000)];
        assert!(fits("memory", Some(70_000_000_000), &models).is_ok() && fits("memory", None, &models).is_ok());
        let refused = fits("the memory of cuda:0", Some(60_000_000_000), &models).unwrap_err().to_string();
        for part in ["need 70.0 GB of the memory of cuda:0", "60.0 GB are free", "27b 54.0, 8b 16.0"] {
            assert!(refused.contains(part), "{refused}");
        }
    }

    #[test]
    fn container_memory_is_the_limit_minus_usage_without_inactive_page_cache() {
        let folder = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| std::fs::write(folder.path().join(file), text).unwrap();
        assert_eq!(in_container(folder.path()), None);
        write("memory.max", "max\n");
        write("memory.current", "700\n");
        write("memory.stat", "anon 500\ninactive_file 200\nactive_file 0\n");
        assert_eq!(in_container(folder.path()), None);
        write("memory.max", "1000\n");
        assert_eq!(in_container(folder.path()), Some(500));
        assert!(available().is_some_and(|free| free > 1 << 20));
    }
}
