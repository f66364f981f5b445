//! Checks the machine: the address to listen on, file descriptors, GPUs and their driver.

use std::io::ErrorKind;
use std::net::TcpListener;

use model::{Compute, Device};
use runtime::tls::{self, ServerTls};
use runtime::{Network, descriptors};
use tokio::time::timeout;

use super::RESPONSE_TIMEOUT;
use super::deployment::Deployment;
use super::finding::Finding;
use super::peer::request_health;
use super::service::CheckedService;
use crate::settings::{ShardSettings, check_nccl};

/// File in which Linux shows the version of the loaded NVIDIA driver.
const DRIVER_VERSION_FILE: &str = "/sys/module/nvidia/version";
/// File descriptors for files, etcd, workers and logs, in addition to those for connections.
const RESERVED_DESCRIPTORS: u64 = 256;

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let Some(service) = deployment.service() else { return Vec::new() };
    let max_connections = match service {
        CheckedService::Gateway(settings, _) => settings.connections.most,
        CheckedService::Shard(settings, _) => settings.connections.most,
    };

    let mut findings = vec![check_listen_address(service.listen(), service.server_tls()).await];
    findings.push(judge_descriptor_limit(descriptors::raise(), max_connections.get() as u64));
    if let CheckedService::Shard(settings, _) = service {
        findings.extend(check_gpus(settings));
    }
    findings
}

/// Checks the driver, each GPU and NCCL's settings, if the shard computes on GPUs.
fn check_gpus(settings: &ShardSettings) -> Vec<Finding> {
    let computes = settings.computes().unwrap_or_default(); // the settings have been checked
    let gpus: Vec<_> = computes.into_iter().filter(|compute| compute.device != Device::Cpu).collect();
    if gpus.is_empty() {
        return Vec::new();
    }

    let world_size = settings.tensor_parallel.get();
    let driver = kernel_module_version().map(|version| Finding::ok(format!("NVIDIA driver {version}")));
    let mut findings = Vec::from_iter(driver);
    findings.extend(gpus.iter().map(|compute| check_device(compute, world_size)));
    if let Err(error) = check_nccl(&gpus, world_size) {
        findings.push(Finding::error(error.to_string(), "docs/runbook.md#gpu-errors"));
    }
    findings
}

/// Checks that the service runs at its address with the certificate of its file, or that the address is free.
async fn check_listen_address(listen: &str, tls: Option<&ServerTls>) -> Finding {
    match TcpListener::bind(listen) {
        Ok(_) if listen.ends_with(":0") => Finding::ok(format!("{listen}: the service will use any free port")),
        Ok(_) => Finding::ok(format!("{listen} is free: the service is not running")),
        Err(error) if error.kind() == ErrorKind::AddrInUse => check_address_in_use(listen, tls).await,
        Err(error) => Finding::error(
            format!("cannot listen on {listen}: {error}"),
            "set listen to an address of this machine, or to 0.0.0.0 for all interfaces \
             (docs/reference/generated/settings.md)",
        ),
    }
}

/// Returns the finding for an address that is in use.
async fn check_address_in_use(listen: &str, tls: Option<&ServerTls>) -> Finding {
    let running = Finding::ok(format!("{listen}: the service is running"));
    let foreign_process = || {
        Finding::error(
            format!("{listen} is in use, but not by a service with these settings"),
            "find the process with `ss -ltnp` and stop it, or give --listen another port \
             (docs/reference/cluster.md#ports)",
        )
    };

    let Some(tls) = tls else {
        return request_health(&Network::tcp(None, None), listen).await.map_or_else(|_| foreign_process(), |_| running);
    };
    match timeout(RESPONSE_TIMEOUT, tls::shown(listen, Some("localhost"))).await {
        Ok(Ok(presented)) if tls::expiries(&tls.certificate).is_ok_and(|in_file| in_file != presented) => {
            Finding::warning(
                format!(
                    "{listen}: the running service uses a different certificate than the one in {}",
                    tls.certificate.display()
                ),
                "if this lasts for more than some seconds, its log says why it cannot reload the file \
                 (docs/reference/cluster.md#tls)",
            )
        }
        Ok(Ok(_)) => running,
        _ => foreign_process(),
    }
}

/// Returns the finding for a limit of file descriptors; None is unlimited.
fn judge_descriptor_limit(limit: Option<u64>, connections: u64) -> Finding {
    match limit {
        Some(limit) if limit < connections + RESERVED_DESCRIPTORS => Finding::warning(
            format!("{limit} file descriptors are too few for {connections} connections"),
            "raise the limit (ulimit -n), or lower [connections] most (docs/runbook.md#assayhasfewdescriptors)",
        ),
        Some(limit) => Finding::ok(format!("{limit} file descriptors")),
        None => Finding::ok("no limit on file descriptors"),
    }
}

/// Returns the version of the loaded NVIDIA driver. It does not tell the version of CUDA, which cuda-compat can raise.
pub(super) fn kernel_module_version() -> Option<String> {
    Some(std::fs::read_to_string(DRIVER_VERSION_FILE).ok()?.trim().to_owned())
}

fn check_device(compute: &Compute, world_size: usize) -> Finding {
    match compute.check_start(world_size) {
        Ok(None) => Finding::ok(format!("{} can be used", compute.device)),
        Ok(Some(warning)) => Finding::warning(format!("{}: {warning}", compute.device), "docs/runbook.md#gpu-errors"),
        Err(error) => Finding::error(format!("{}: {error}", compute.device), "docs/runbook.md#gpu-errors"),
    }
}

#[cfg(test)]
mod tests;
