//! NCCL's own settings, in the environment and in its files: Assay's defaults for them, and a check for one that would
//! block replicas.
//!
//! When a rank fails, the other ranks on GPUs abort their NCCL calls from another thread. With NCCL_COMM_BLOCKING=1
//! these calls wait for ranks that may never respond. NCCL gives this setting precedence over the program's
//! configuration.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use model::{Compute, Device};

const BLOCKING_VARIABLE: &str = "NCCL_COMM_BLOCKING";
const NVLS_VARIABLE: &str = "NCCL_NVLS_ENABLE";
const RUNTIME_CONNECT_VARIABLE: &str = "NCCL_RUNTIME_CONNECT";
const SYSTEM_FILE: &str = "/etc/nccl.conf";

/// The variables that Assay sets unless the user has.
const DEFAULTS: [(&str, &str); 2] = [
    // NVLS adds in the switches between GPUs. Ranks add by themselves, so they gain little from it, and NCCL fails on
    // machines where it is set up wrongly.
    (NVLS_VARIABLE, "0"),
    // NCCL then connects its rings and allocates their buffers when a communicator is formed.
    (RUNTIME_CONNECT_VARIABLE, "0"),
];

/// A setting of NCCL that the user has made.
struct UserSetting {
    value: String,
    /// The environment, or the path of a file.
    source: String,
}

/// Returns the variables, with their values, that this process must set for NCCL.
pub(crate) fn nccl_defaults() -> Vec<(&'static str, &'static str)> {
    missing_defaults(&environment(), Path::new(SYSTEM_FILE))
}

/// Refuses blocking NCCL calls if the replica has several ranks on GPUs.
pub(crate) fn check_nccl(computes: &[Compute], world_size: usize) -> Result<()> {
    let uses_nccl = world_size > 1 && computes.iter().any(|compute| matches!(compute.device, Device::Cuda(_)));
    if !uses_nccl {
        return Ok(());
    }

    check_not_blocking(&environment(), Path::new(SYSTEM_FILE))
}

fn environment() -> HashMap<String, String> {
    let variables = std::env::vars_os();
    variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))).collect()
}

fn missing_defaults(variables: &HashMap<String, String>, system_file: &Path) -> Vec<(&'static str, &'static str)> {
    DEFAULTS.into_iter().filter(|(name, _)| find_setting(name, variables, system_file).is_none()).collect()
}

fn check_not_blocking(variables: &HashMap<String, String>, system_file: &Path) -> Result<()> {
    if let Some(UserSetting { value, source }) = find_setting(BLOCKING_VARIABLE, variables, system_file)
        && value.trim().parse() == Ok(1)
    {
        bail!(
            "{BLOCKING_VARIABLE} is 1 in {source}: ranks on GPUs would wait forever for a failed rank; remove it, or \
             set it to 0"
        );
    }
    Ok(())
}

/// Returns the setting with this name. As in NCCL, the environment takes precedence over the user's file, and that over
/// the system's.
fn find_setting(name: &str, variables: &HashMap<String, String>, system_file: &Path) -> Option<UserSetting> {
    if let Some(value) = variables.get(name) {
        return Some(UserSetting { value: value.clone(), source: "the environment".to_owned() });
    }

    let variable = |name: &str| variables.get(name).filter(|value| !value.is_empty());
    let user_file = match variable("NCCL_CONF_FILE") {
        Some(path) => Some(PathBuf::from(path)),
        None => variable("HOME").map(|home| Path::new(home).join(".nccl.conf")),
    };

    for file in user_file.as_deref().into_iter().chain([system_file]) {
        let Ok(text) = std::fs::read_to_string(file) else { continue };
        if let Some(value) = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')) {
            return Some(UserSetting { value: value.to_owned(), source: file.display().to_string() });
        }
    }
    None
}

#[cfg(test)]
mod tests;
