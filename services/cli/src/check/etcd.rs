//! Checks that etcd is reachable, has a quorum, grants access, and writes fast enough.

use std::time::Duration;

use discovery::{EtcdOptions, Incarnation, Key, NodeState, Registry, node_states};
use tokio::time::Instant;

use super::deployment::{Deployment, connect_registry};
use super::finding::Finding;
use super::peer::speaks_tls;
use super::service::CheckedService;

const RUNBOOK: &str = "docs/runbook.md#assayetcdhasnoleader";

/// Latency of a write above which leases may expire although they are renewed. etcd on a disk of its own takes a few
/// milliseconds.
const SLOW_WRITE: Duration = Duration::from_millis(100);
/// Number of writes to measure.
const MEASURED_WRITES: usize = 5;

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let Some(service) = deployment.service() else { return Vec::new() };
    let options = match service.registry().options() {
        Ok(options) => options,
        Err(error) => {
            return vec![Finding::error(
                format!("{error:#}"),
                "correct [registry] (docs/reference/generated/settings.md)",
            )];
        }
    };

    let mut states = node_states(&options).await;
    for (endpoint, state) in &mut states {
        if let (Err(reason), Some(address)) = (state, endpoint.strip_prefix("http://"))
            && speaks_tls(address).await
        {
            *reason = "it uses TLS, but its address begins with http://".to_owned();
        }
    }

    let mut findings = judge_nodes(&states);
    if states.iter().any(|(_, state)| state.is_ok()) {
        findings.extend(check_access(options, needs_to_write(service)).await);
    }
    findings
}

/// Returns a finding for each node.
fn judge_nodes(states: &[(String, Result<NodeState, String>)]) -> Vec<Finding> {
    // A node that requires authentication reports the cluster id 0.
    let mut clusters = states.iter().filter_map(|(_, state)| state.as_ref().ok()).map(|state| state.cluster);
    let first_cluster = clusters.find(|cluster| *cluster != 0);

    states.iter().map(|(endpoint, state)| judge_node(endpoint, state, first_cluster)).collect()
}

fn judge_node(endpoint: &str, state: &Result<NodeState, String>, first_cluster: Option<u64>) -> Finding {
    match state {
        Err(reason) if ["TLS", "ertificate", "UnknownCA"].iter().any(|word| reason.contains(word)) => Finding::error(
            format!("{endpoint}: {reason}"),
            "use https endpoints, and in [registry] `tls` set `ca` to etcd's authority; add `certificate` and `key` if \
             etcd requires them (docs/reference/generated/settings.md)",
        ),
        Err(reason) => Finding::error(
            format!("{endpoint}: {reason}"),
            format!("check that etcd is running and that this is its client port ({RUNBOOK})"),
        ),
        Ok(state) if !state.alarms.is_empty() => Finding::error(
            format!("{endpoint}: {}", state.alarms.join("; ")),
            format!("if the database is full, run etcdctl compact, defrag, and then alarm disarm ({RUNBOOK})"),
        ),
        Ok(state) if state.cluster != 0 && Some(state.cluster) != first_cluster => Finding::error(
            format!("{endpoint}: belongs to a different cluster than the previous endpoints"),
            "list nodes of one cluster in [registry] endpoints, and use the same list everywhere \
             (docs/guide/cluster.md#start-etcd)",
        ),
        Ok(state) => judge_healthy_node(endpoint, state),
    }
}

/// Returns the finding for a node with a leader and no alarms, with the size of its database.
fn judge_healthy_node(endpoint: &str, state: &NodeState) -> Finding {
    let NodeState { version, size, quota, .. } = state;
    if *quota == 0 {
        return Finding::ok(format!("{endpoint}: etcd, has a leader"));
    }

    let size_mib = size >> 20;
    let quota_mib = quota >> 20;
    let text = format!("{endpoint}: etcd {version}, has a leader; its database uses {size_mib} of {quota_mib} MiB");
    if size_mib * 4 < quota_mib * 3 {
        return Finding::ok(text);
    }
    Finding::warning(
        text,
        format!(
            "a full database rejects writes: start etcd with --auto-compaction-retention=1h, and run etcdctl defrag \
             once it has compacted ({RUNBOOK})"
        ),
    )
}

/// Checks that this process may read, and write if `must_write`.
async fn check_access(options: EtcdOptions, must_write: bool) -> Vec<Finding> {
    let namespace = options.namespace.clone();
    let registry = match connect_registry(options).await {
        Ok(registry) => registry,
        Err(error) => return vec![access_denied(&namespace, "read", &error)],
    };

    if let Err(error) = registry.check().await {
        return vec![access_denied(&namespace, "read", &error)];
    }

    match measure_write_latency(&registry).await {
        Ok(latency) => vec![judge_write_latency(latency)],
        Err(discovery::Error::Refused(_)) if !must_write => {
            vec![Finding::ok(format!("{namespace}/ can be read, which is enough for a gateway without keys"))]
        }
        Err(error) => vec![access_denied(&namespace, "written", &error)],
    }
}

/// True if the service writes to etcd. Workers register their ranks; gateways record the usage of keys.
fn needs_to_write(service: &CheckedService) -> bool {
    match service {
        CheckedService::Gateway(settings, _) => settings.keys.requires_keys(),
        CheckedService::Shard(..) => true,
    }
}

/// Returns the finding for a namespace that cannot be "read" or "written".
fn access_denied(namespace: &str, participle: &str, error: &discovery::Error) -> Finding {
    let hint = match error {
        discovery::Error::Refused(_) => {
            "give [registry] a user with a role that can read and write keys in the namespace \
             (docs/guide/cluster.md#start-etcd)"
        }
        _ => "two of three nodes must run and reach each other (docs/runbook.md#assayetcdhasnoleader)",
    };
    Finding::error(format!("{namespace}/ cannot be {participle}: {error}"), hint)
}

/// Measures the median latency of several writes. They are under a lease, so etcd removes them even if this process
/// dies.
async fn measure_write_latency(registry: &Registry) -> Result<Duration, discovery::Error> {
    let incarnation = Incarnation::random();
    let claim = registry.claim(&[Key::new(format!("check/{incarnation}"))?], incarnation, b"").await?;

    let mut latencies = Vec::new();
    for _ in 0..MEASURED_WRITES {
        let start = Instant::now();
        claim.update(b"").await?;
        latencies.push(start.elapsed());
    }
    claim.release().await?;

    latencies.sort();
    Ok(latencies[MEASURED_WRITES / 2])
}

fn judge_write_latency(latency: Duration) -> Finding {
    let text = format!("a write takes {:.1} ms", latency.as_secs_f64() * 1e3);
    if latency < SLOW_WRITE {
        return Finding::ok(text);
    }
    Finding::warning(text, format!("give etcd a dedicated disk and a low-latency network connection ({RUNBOOK})"))
}

#[cfg(test)]
mod tests;
