//! Checks the machine: the address to listen on, file descriptors, GPUs and their driver.

use std::io::ErrorKind;
use std::net::TcpListener;

use model::{Compute, Device};
use runtime::tls::{self, ServerTls};
use runtime::{Network, descriptors};
use tokio::time::timeout;

use super::RESPONSE_TIMEOUT;
use super::finding::Finding;
use super::peer::request_health;
use super::site::{CheckedService, Site};
use crate::settings::check_nccl;

/// File in which Linux shows the version of the loaded NVIDIA driver.
const DRIVER: &str = "/sys/module/nvidia/version";
/// The oldest major version of the driver that supports CUDA 13.
const OLDEST: u32 = 580;
/// File descriptors for files, etcd, workers and logs, in addition to those for connections.
const RESERVED_DESCRIPTORS: u64 = 256;

pub(super) async fn inspect(site: &Site) -> Vec<Finding> {
    let Some(role) = site.role() else { return Vec::new() };
    let connections = match role {
        CheckedService::Gateway(settings, _) => settings.connections.most,
        CheckedService::Shard(settings, _) => settings.connections.most,
    };
    let mut findings = vec![address(role.listen(), role.server_tls()).await];
    findings.push(files(descriptors::raise(), connections.get() as u64));
    if let CheckedService::Shard(settings, _) = role {
        let computes = settings.computes().unwrap_or_default(); // the settings have been checked
        let on_gpus: Vec<_> = computes.into_iter().filter(|compute| compute.device != Device::Cpu).collect();
        if !on_gpus.is_empty() {
            findings.push(driver(std::fs::read_to_string(DRIVER).ok().as_deref()));
            findings.extend(on_gpus.iter().map(device));
            let nccl = check_nccl(&on_gpus, settings.tensor_parallel.get());
            findings.extend(nccl.err().map(|error| Finding::wrong(error.to_string(), "docs/cluster.md#on-gpus")));
        }
    }
    findings
}

/// Checks that the service runs at its address with the certificate of its file, or that the address is free.
async fn address(listen: &str, tls: Option<&ServerTls>) -> Finding {
    match TcpListener::bind(listen) {
        Ok(_) if listen.ends_with(":0") => Finding::ok(format!("{listen}: the service will use any free port")),
        Ok(_) => Finding::ok(format!("{listen} is free: the service is not running")),
        Err(error) if error.kind() == ErrorKind::AddrInUse => taken(listen, tls).await,
        Err(error) => Finding::wrong(
            format!("cannot listen on {listen}: {error}"),
            "set listen to an address of this machine, or to 0.0.0.0 for all interfaces (docs/settings.md)",
        ),
    }
}

/// Returns the finding for an address that is in use.
async fn taken(listen: &str, tls: Option<&ServerTls>) -> Finding {
    let runs = Finding::ok(format!("{listen}: the service is running"));
    let other = || {
        Finding::wrong(
            format!("{listen} is in use, but not by a service with these settings"),
            "find the process with `ss -ltnp` and stop it, or give --listen another port (docs/cluster.md#ports)",
        )
    };
    let Some(tls) = tls else {
        return request_health(&Network::tcp(None, None), listen).await.map_or_else(|_| other(), |_| runs);
    };
    match timeout(RESPONSE_TIMEOUT, tls::shown(listen, Some("localhost"))).await {
        Ok(Ok(shown)) if tls::expiries(&tls.certificate).is_ok_and(|written| written != shown) => Finding::warning(
            format!(
                "{listen}: the running service uses a different certificate than the one in {}",
                tls.certificate.display()
            ),
            "restart it: certificates are read at startup (docs/settings.md#tls)",
        ),
        Ok(Ok(_)) => runs,
        _ => other(),
    }
}

/// Returns the finding for a limit of file descriptors; None is unlimited.
fn files(limit: Option<u64>, connections: u64) -> Finding {
    match limit {
        Some(limit) if limit < connections + RESERVED_DESCRIPTORS => Finding::warning(
            format!("{limit} file descriptors are too few for {connections} connections"),
            "raise the limit (ulimit -n), or lower [connections] most (docs/runbook.md#assayhasfewdescriptors)",
        ),
        Some(limit) => Finding::ok(format!("{limit} file descriptors")),
        None => Finding::ok("no limit on file descriptors"),
    }
}

/// Returns the finding for a version of the NVIDIA driver; None if no driver is loaded.
fn driver(version: Option<&str>) -> Finding {
    let hint =
        format!("install driver {OLDEST} or newer on the machine itself (docs/kubernetes.md#what-has-to-be-there)");
    let Some(version) = version.map(str::trim) else {
        return Finding::wrong("no NVIDIA driver is loaded", hint);
    };
    match version.split('.').next().and_then(|major| major.parse::<u32>().ok()) {
        Some(major) if major < OLDEST => Finding::wrong(format!("NVIDIA driver {version} is too old"), hint),
        _ => Finding::ok(format!("NVIDIA driver {version}")),
    }
}

fn device(compute: &Compute) -> Finding {
    match compute.check_available() {
        Ok(()) => Finding::ok(format!("{} can be used", compute.device)),
        Err(error) => Finding::wrong(format!("{}: {error}", compute.device), "docs/cluster.md#on-gpus"),
    }
}

#[cfg(test)]
mod tests;
