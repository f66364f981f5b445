//! The reasons why the replicas of a job cannot come, and the time for which `assay wait` bears each.
//!
//! A download or a load may take an hour, and is no obstacle. An obstacle may pass too, as when a node is restarted.

use std::collections::BTreeMap;
use std::time::Duration;

use super::etcd_host::EtcdHost;
use super::presence::{NodeState, SeenNode};

/// The state of a job at one moment.
#[derive(Default)]
pub(super) struct JobState {
    pub(super) nodes: Vec<SeenNode>,
    pub(super) etcd: Option<EtcdHost>,
    /// The problem of each replica that cannot serve, by its name.
    pub(super) broken_replicas: BTreeMap<String, String>,
}

/// The obstacles of one wait.
pub(super) struct Obstacles {
    wanted_replicas: usize,
    /// Time for missing nodes to appear; None if they may be in a queue.
    join_timeout: Option<Duration>,
    /// The time of the wait since which each cause has held.
    first_seen: BTreeMap<String, Duration>,
}

struct Obstacle {
    cause: String,
    timeout: Duration,
}

/// Time for a node that has failed to be started again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a silent node, or for a replica with a problem, to recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for the nodes of a job to replace those of its last run.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(40);
/// Time for a node to reach etcd, which may first have to move.
const ETCD_TIMEOUT: Duration = Duration::from_secs(50);
/// Time before the wait in which the end of a node still explains missing replicas.
const MAX_EARLIER_END: Duration = Duration::from_secs(120);

// === impl JobState ===

impl JobState {
    pub(super) fn alive_nodes(&self) -> impl Iterator<Item = &SeenNode> {
        self.nodes.iter().filter(|node| node.is_alive())
    }

    pub(super) fn started_replicas(&self) -> usize {
        self.alive_nodes().map(|node| node.record.replicas).sum()
    }
}

// === impl Obstacles ===

impl Obstacles {
    pub(super) fn new(wanted_replicas: usize, join_timeout: Option<Duration>) -> Self {
        Self { wanted_replicas, join_timeout, first_seen: BTreeMap::new() }
    }

    /// Notes the state after this time of waiting. Returns the cause of an obstacle that has lasted too long.
    pub(super) fn observe(&mut self, job: &JobState, waited: Duration) -> Option<String> {
        let earlier = std::mem::take(&mut self.first_seen);
        for Obstacle { cause, timeout } in self.find(job, waited) {
            let since = earlier.get(&cause).copied().unwrap_or(waited);
            if waited - since >= timeout {
                return Some(cause);
            }
            self.first_seen.insert(cause, since);
        }
        None
    }

    fn find(&self, job: &JobState, waited: Duration) -> Vec<Obstacle> {
        let wanted = self.wanted_replicas;
        let started = job.started_replicas();
        let mut obstacles = Vec::new();

        if started < wanted {
            obstacles.extend(job.nodes.iter().filter_map(|node| Obstacle::gone(node, waited)));
            obstacles.extend(self.join_timeout.map(|timeout| Obstacle::too_few_nodes(started, wanted, timeout)));
        }

        let joined: usize = job.nodes.iter().filter(|node| node.is_member()).map(|node| node.record.replicas).sum();
        if joined < wanted {
            obstacles.extend(job.alive_nodes().filter(|node| !node.is_member()).map(Obstacle::without_etcd));
        }
        if joined > 0
            && let Some(host) = job.etcd.as_ref().and_then(|host| host.find_in(&job.nodes))
            && !host.is_alive()
        {
            let cause = format!("the node {} with the job's etcd is gone: restart it or the job", host.record.name);
            obstacles.push(Obstacle { cause, timeout: RECOVERY_TIMEOUT });
        }

        if started < wanted + job.broken_replicas.len() {
            for (replica, problem) in &job.broken_replicas {
                let cause = format!("the replica {replica} cannot serve: {problem}");
                obstacles.push(Obstacle { cause, timeout: RECOVERY_TIMEOUT });
            }
        }
        obstacles
    }
}

// === impl Obstacle ===

impl Obstacle {
    /// Describes the end of a node. One from before the wait may belong to an earlier run of the job.
    fn gone(node: &SeenNode, waited: Duration) -> Option<Self> {
        let before_wait = node.age.saturating_sub(waited);
        if node.is_alive() || before_wait > MAX_EARLIER_END {
            return None;
        }

        let name = &node.record.name;
        let (cause, timeout) = match &node.record.state {
            NodeState::Failed(error) => (format!("the node {name} has failed: {error}"), RESTART_TIMEOUT),
            NodeState::Ended if before_wait.is_zero() => (format!("the node {name} was shut down"), RECOVERY_TIMEOUT),
            NodeState::Ended => return None,
            NodeState::Starting | NodeState::Joined => (
                format!("the node {name} is lost: see if its host is down, or if it was killed for lack of memory"),
                RECOVERY_TIMEOUT,
            ),
        };
        Some(Self { cause, timeout: if before_wait < RESTART_TIMEOUT { timeout } else { REPLACEMENT_TIMEOUT } })
    }

    fn too_few_nodes(started: usize, wanted: usize, timeout: Duration) -> Self {
        let cause = format!(
            "the nodes in the folder have {started} of {wanted} replicas, and no other has appeared: check --replicas, \
             the output of srun, and that all nodes and containers share the folder; or raise --join-timeout"
        );
        Self { cause, timeout }
    }

    fn without_etcd(node: &SeenNode) -> Self {
        let name = &node.record.name;
        let cause = format!("the node {name} cannot reach the job's etcd: check its log, the firewall and --advertise");
        Self { cause, timeout: ETCD_TIMEOUT }
    }
}

#[cfg(test)]
mod tests;
