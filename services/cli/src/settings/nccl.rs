//! Checks NCCL's own settings, in the environment and in its files, for one that would block replicas.
//!
//! When a rank fails, the other ranks on GPUs abort their NCCL calls from another thread. With NCCL_COMM_BLOCKING=1
//! these calls wait for ranks that may never respond. NCCL gives this setting precedence over the program's
//! configuration.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use model::{Compute, Device};

const BLOCKING: &str = "NCCL_COMM_BLOCKING";

/// Refuses blocking NCCL calls if the replica has several ranks on GPUs.
pub(crate) fn check_nccl(computes: &[Compute], world_size: usize) -> Result<()> {
    let joins = world_size > 1 && computes.iter().any(|compute| matches!(compute.device, Device::Cuda(_)));
    let variables =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    match joins {
        true => check(&variables.collect(), Path::new("/etc/nccl.conf")),
        false => Ok(()),
    }
}

fn check(variables: &HashMap<String, String>, of_machine: &Path) -> Result<()> {
    let place = blocking(variables, of_machine);
    let place = place.as_deref().unwrap_or_default();
    ensure!(
        place.is_empty(),
        "{BLOCKING} is 1 in {place}: ranks on GPUs would wait forever for a failed rank; remove it, or set it to 0"
    );
    Ok(())
}

/// Returns the place that sets blocking calls. As in NCCL, the environment takes precedence over the user's file, and
/// that over the machine's.
fn blocking(variables: &HashMap<String, String>, of_machine: &Path) -> Option<String> {
    let variable = |name: &str| variables.get(name).filter(|value| !value.is_empty());
    if let Some(value) = variables.get(BLOCKING) {
        return is_one(value).then(|| "the environment".to_owned());
    }
    let of_user = variable("NCCL_CONF_FILE").map(PathBuf::from);
    let of_user = of_user.or_else(|| variable("HOME").map(|home| Path::new(home).join(".nccl.conf")));
    let files = of_user.into_iter().chain([of_machine.to_owned()]);
    let mut said = files.filter_map(|file| {
        let text = std::fs::read_to_string(&file).ok()?;
        let value = text.lines().find_map(|line| line.strip_prefix(BLOCKING)?.strip_prefix('='))?;
        Some((file, is_one(value)))
    });
    said.next().filter(|(_, is_one)| *is_one).map(|(file, _)| file.display().to_string())
}

fn is_one(value: &str) -> bool {
    value.trim().parse() == Ok(1)
}

#[cfg(test)]
mod tests;
