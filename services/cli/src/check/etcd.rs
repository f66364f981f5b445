//! Checks that etcd is reachable, has a quorum, grants access, and writes fast enough.

use std::time::Duration;

use discovery::{EtcdOptions, Incarnation, Key, NodeState, Registry, node_states};
use tokio::time::Instant;

use super::finding::Finding;
use super::peer::speaks_tls;
use super::site::{CheckedService, Site, registry};

const RUNBOOK: &str = "docs/runbook.md#assayetcdhasnoleader";
/// Latency of a write above which leases may expire although they are renewed. etcd on a disk of its own takes a few
/// milliseconds.
const SLOW: Duration = Duration::from_millis(100);
/// Number of writes to measure.
const WRITES: usize = 5;

pub(super) async fn inspect(site: &Site) -> Vec<Finding> {
    let Some(role) = site.role() else { return Vec::new() };
    let options = match role.registry().options() {
        Ok(options) => options,
        Err(error) => {
            return vec![Finding::wrong(format!("{error:#}"), "correct [registry] (docs/settings.md)")];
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
    let mut findings = nodes(&states);
    if states.iter().any(|(_, state)| state.is_ok()) {
        findings.extend(access(options, needs_to_write(role)).await);
    }
    findings
}

/// Returns a finding for each node.
fn nodes(states: &[(String, Result<NodeState, String>)]) -> Vec<Finding> {
    let first = states.iter().find_map(|(_, state)| Some(state.as_ref().ok()?.cluster).filter(|it| *it != 0));
    let judge = |(endpoint, state): &(String, Result<NodeState, String>)| match state {
        Err(reason) if ["TLS", "ertificate", "UnknownCA"].iter().any(|word| reason.contains(word)) => Finding::wrong(
            format!("{endpoint}: {reason}"),
            "use https endpoints, and in [registry] `tls` set `ca` to etcd's authority; add `certificate` and `key` if \
             etcd requires them (docs/settings.md)",
        ),
        Err(reason) => Finding::wrong(
            format!("{endpoint}: {reason}"),
            format!("check that etcd is running and that this is its client port ({RUNBOOK})"),
        ),
        Ok(state) if !state.alarms.is_empty() => Finding::wrong(
            format!("{endpoint}: {}", state.alarms.join("; ")),
            format!("if the database is full, run etcdctl compact, defrag, and then alarm disarm ({RUNBOOK})"),
        ),
        Ok(state) if state.cluster != 0 && Some(state.cluster) != first => Finding::wrong(
            format!("{endpoint}: belongs to a different cluster than the previous endpoints"),
            "list nodes of one cluster in [registry] endpoints, and use the same list everywhere \
             (docs/cluster.md#start-etcd)",
        ),
        Ok(state) => healthy(endpoint, state),
    };
    states.iter().map(judge).collect()
}

/// Returns the finding for a node with a leader and no alarms, with the size of its database.
fn healthy(endpoint: &str, state: &NodeState) -> Finding {
    let NodeState { version, size, quota, .. } = state;
    if *quota == 0 {
        return Finding::ok(format!("{endpoint}: etcd, has a leader"));
    }
    let (size, quota) = (size >> 20, quota >> 20);
    let text = format!("{endpoint}: etcd {version}, has a leader; its database uses {size} of {quota} MiB");
    if size * 4 < quota * 3 {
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
async fn access(options: EtcdOptions, must_write: bool) -> Vec<Finding> {
    let namespace = options.namespace.clone();
    let registry = match registry(options).await {
        Ok(registry) => registry,
        Err(error) => return vec![refused(&namespace, "read", &error)],
    };
    if let Err(error) = registry.check().await {
        return vec![refused(&namespace, "read", &error)];
    }
    match write(&registry).await {
        Ok(took) => vec![written(took)],
        Err(discovery::Error::Refused(_)) if !must_write => {
            vec![Finding::ok(format!("{namespace}/ can be read, which is enough for a gateway without keys"))]
        }
        Err(error) => vec![refused(&namespace, "written", &error)],
    }
}

/// True if the service writes to etcd. Workers register their ranks; gateways record the usage of keys.
fn needs_to_write(role: &CheckedService) -> bool {
    match role {
        CheckedService::Gateway(settings, _) => settings.keys.are_needed(),
        CheckedService::Shard(..) => true,
    }
}

fn refused(namespace: &str, done: &str, error: &discovery::Error) -> Finding {
    let hint = match error {
        discovery::Error::Refused(_) => {
            "give [registry] a user with a role that can read and write keys in the namespace \
             (docs/cluster.md#start-etcd)"
        }
        _ => "two of three nodes must run and reach each other (docs/runbook.md#assayetcdhasnoleader)",
    };
    Finding::wrong(format!("{namespace}/ cannot be {done}: {error}"), hint)
}

/// Measures the median latency of several writes. They are under a lease, so etcd removes them even if this process
/// dies.
async fn write(registry: &Registry) -> Result<Duration, discovery::Error> {
    let me = Incarnation::random();
    let claim = registry.claim(&[Key::new(format!("check/{me}"))?], me, b"").await?;
    let mut took = Vec::new();
    for _ in 0..WRITES {
        let start = Instant::now();
        claim.update(b"").await?;
        took.push(start.elapsed());
    }
    claim.release().await?;
    took.sort();
    Ok(took[WRITES / 2])
}

fn written(took: Duration) -> Finding {
    let text = format!("a write takes {:.1} ms", took.as_secs_f64() * 1e3);
    if took < SLOW {
        return Finding::ok(text);
    }
    Finding::warning(text, format!("give etcd a dedicated disk and a low-latency network connection ({RUNBOOK})"))
}

#[cfg(test)]
mod tests;
