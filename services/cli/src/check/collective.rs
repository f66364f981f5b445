//! Checks that the ranks of a replica can connect across workers. They choose their ports at run time, so a firewall
//! that opens only the workers' own ports blocks them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::time::Duration;

use runtime::net::host;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::deployment::{Deployment, Rank};
use super::finding::Finding;
use super::service::CheckedService;
use crate::settings::ShardSettings;

/// The ephemeral ports from which Linux chooses a free one.
const EPHEMERAL_PORTS: RangeInclusive<u16> = 32_768..=60_999;
/// Number of ports to try.
const PORTS_TO_TRY: usize = 3;
/// Timeout of a connection. A closed port refuses at once; most firewalls drop the packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let (Some(CheckedService::Shard(settings, _)), Some(ranks)) = (deployment.service(), deployment.ranks().await)
    else {
        return Vec::new();
    };
    // All ranks of the replica are in this process.
    if settings.ranks().len() == settings.tensor_parallel.get() {
        return Vec::new();
    }

    // All models of a process have their ranks on the same machines.
    let Some(settings) = settings.per_model().into_iter().next() else { return Vec::new() };
    let own_host = host(settings.advertise.as_ref().unwrap_or(&settings.listen));

    let mut findings: Vec<_> = check_bind(&settings, own_host).into_iter().collect();
    for (host, address) in other_workers(&settings, ranks).into_iter().filter(|(host, _)| *host != own_host) {
        // The workers check reports unreachable workers.
        if let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            findings.push(check_random_ports(host).await);
        }
    }
    findings
}

/// Returns the hosts of the replica's other workers, each with the address of one worker.
fn other_workers<'a>(settings: &ShardSettings, ranks: &'a [Rank]) -> BTreeMap<&'a str, &'a str> {
    let is_other =
        |rank: &&Rank| rank.replica == settings.replica && !settings.ranks().contains(&(rank.number as usize));
    let addresses = ranks.iter().filter(is_other).map(|rank| rank.record.address.as_str());
    addresses.map(|address| (host(address), address)).collect()
}

/// Returns a finding if the worker of rank 0 cannot listen on `host` for the other ranks.
fn check_bind(settings: &ShardSettings, host: &str) -> Option<Finding> {
    let error = TcpListener::bind((host, 0)).err().filter(|_| settings.ranks().contains(&0))?;
    Some(Finding::error(
        format!("rank 0 cannot listen for the other ranks at {host}: {error}"),
        "set `advertise` to a local address of this machine (docs/guide/cluster.md#start-shards-and-gateways)",
    ))
}

/// Checks that a host can be reached at random ports. A refused connection counts as reached.
async fn check_random_ports(host: &str) -> Finding {
    for _ in 0..PORTS_TO_TRY {
        let port = fastrand::u16(EPHEMERAL_PORTS);
        let problem = match timeout(CONNECT_TIMEOUT, TcpStream::connect((host, port))).await {
            Ok(Ok(_)) => continue,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => continue,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".to_owned(),
        };
        return Finding::error(
            format!("{host}: port {port} is unreachable, but ranks may need it to connect: {problem}"),
            "open all TCP ports between the workers of a replica, and only between them \
             (docs/reference/cluster.md#ports)",
        );
    }
    Finding::ok(format!("{host}: ranks can reach it on any port"))
}

#[cfg(test)]
mod tests;
