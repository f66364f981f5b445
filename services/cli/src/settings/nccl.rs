//! Checks NCCL's own settings, in the environment and in its files, for one that would block replicas.
//!
//! When a rank fails, the other ranks on GPUs abort their NCCL calls from another thread. With NCCL_COMM_BLOCKING=1
//! these calls wait for ranks that may never respond. NCCL gives this setting precedence over the program's
//! configuration.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use model::{Compute, Device};

const BLOCKING_VARIABLE: &str = "NCCL_COMM_BLOCKING";

/// Refuses blocking NCCL calls if the replica has several ranks on GPUs.
pub(crate) fn check_nccl(computes: &[Compute], world_size: usize) -> Result<()> {
    let uses_nccl = world_size > 1 && computes.iter().any(|compute| matches!(compute.device, Device::Cuda(_)));
    if !uses_nccl {
        return Ok(());
    }

    let variables =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    check_not_blocking(&variables.collect(), Path::new("/etc/nccl.conf"))
}

fn check_not_blocking(variables: &HashMap<String, String>, system_file: &Path) -> Result<()> {
    if let Some(source) = find_blocking_source(variables, system_file) {
        bail!(
            "{BLOCKING_VARIABLE} is 1 in {source}: ranks on GPUs would wait forever for a failed rank; remove it, or \
             set it to 0"
        );
    }
    Ok(())
}

/// Returns the place that sets blocking calls. As in NCCL, the environment takes precedence over the user's file, and
/// that over the system's.
fn find_blocking_source(variables: &HashMap<String, String>, system_file: &Path) -> Option<String> {
    if let Some(value) = variables.get(BLOCKING_VARIABLE) {
        return is_one(value).then(|| "the environment".to_owned());
    }

    let variable = |name: &str| variables.get(name).filter(|value| !value.is_empty());
    let user_file = match variable("NCCL_CONF_FILE") {
        Some(path) => Some(PathBuf::from(path)),
        None => variable("HOME").map(|home| Path::new(home).join(".nccl.conf")),
    };

    for file in user_file.as_deref().into_iter().chain([system_file]) {
        let Ok(text) = std::fs::read_to_string(file) else { continue };
        if let Some(value) = text.lines().find_map(|line| line.strip_prefix(BLOCKING_VARIABLE)?.strip_prefix('=')) {
            return is_one(value).then(|| file.display().to_string());
        }
    }
    None
}

fn is_one(value: &str) -> bool {
    value.trim().parse() == Ok(1)
}

#[cfg(test)]
mod tests;
