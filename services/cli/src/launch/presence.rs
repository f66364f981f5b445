//! The files by which nodes show that they live. They need no etcd, so they also tell whether it may move.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use super::folder::JobFolder;

/// The file of a node.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct NodeRecord {
    pub(super) name: String,
    /// Tells the node from earlier ones with its name. Version 1 of a job's folder lacks it.
    pub(super) process: Option<u64>,
    pub(super) gateway: SocketAddr,
    pub(super) replicas: usize,
    pub(super) state: NodeState,
}

#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum NodeState {
    /// It has not reached etcd yet.
    Starting,
    Joined,
    Ended,
    Failed(String),
}

/// The file of a node as it was read.
pub(super) struct SeenNode {
    pub(super) record: NodeRecord,
    /// Time since it was written.
    pub(super) age: Duration,
}

/// The thread that rewrites the file of this node. Scoring never waits for the file system.
pub(super) struct Presence {
    states: mpsc::Sender<NodeState>,
    thread: JoinHandle<()>,
}

/// A random number for this process. Containers have equal process ids.
static PROCESS: LazyLock<u64> = LazyLock::new(|| discovery::Incarnation::random().number() as u64);

const FILE_PREFIX: &str = "node-";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// Age of its file at which a node counts as lost.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(15);
/// A read fails on NFS if another node replaces the file meanwhile.
const MAX_READ_ATTEMPTS: usize = 3;

/// Returns all nodes that have ever used the folder, by name.
pub(super) fn list_nodes(folder: &JobFolder) -> Result<Vec<SeenNode>> {
    let mut nodes = read_nodes(folder);
    for _ in 1..MAX_READ_ATTEMPTS {
        nodes = nodes.or_else(|_| read_nodes(folder));
    }
    nodes.with_context(|| format!("cannot list the nodes in {}", folder.path().display()))
}

fn read_nodes(folder: &JobFolder) -> Result<Vec<SeenNode>> {
    let now = folder.now()?;
    let mut nodes = Vec::new();
    for entry in folder.path().read_dir()? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with(FILE_PREFIX)
            && name.ends_with(".json")
            && let Some(record) = folder.read(&name)?
        {
            nodes.push(SeenNode { record, age: now.duration_since(folder.modified(&name)?).unwrap_or_default() });
        }
    }
    nodes.sort_by(|a, b| a.record.name.cmp(&b.record.name));
    Ok(nodes)
}

/// Records the error of this process, unless it has become a node and done so itself.
pub(super) fn record_failed_start(folder: &JobFolder, error: &str) -> Result<()> {
    if list_nodes(folder)?.iter().any(|node| node.record.process == Some(*PROCESS)) {
        return Ok(());
    }
    let record = NodeRecord {
        name: short_host_name(),
        state: NodeState::Failed(error.to_owned()),
        ..NodeRecord::new((Ipv4Addr::UNSPECIFIED, 0).into(), 0)
    };
    folder.replace(&record.file_name(), &record)
}

fn short_host_name() -> String {
    with_dashes(runtime::net::host_name().split('.').next().unwrap_or_default())
}

fn with_dashes(text: &str) -> String {
    text.replace(|character: char| !character.is_ascii_alphanumeric(), "-")
}

// === impl NodeRecord ===

impl NodeRecord {
    /// Describes this process. Hosts may have equal names, so the address of the gateway makes its name unique.
    pub(super) fn new(gateway: SocketAddr, replicas: usize) -> Self {
        let name = format!("{}-{}-{}", short_host_name(), with_dashes(&gateway.ip().to_string()), gateway.port());
        Self { name, process: Some(*PROCESS), gateway, replicas, state: NodeState::Starting }
    }

    pub(super) fn has_left(&self) -> bool {
        matches!(self.state, NodeState::Ended | NodeState::Failed(_))
    }

    fn file_name(&self) -> String {
        format!("{FILE_PREFIX}{}.json", self.name)
    }
}

// === impl SeenNode ===

impl SeenNode {
    pub(super) fn is_alive(&self) -> bool {
        !self.record.has_left() && self.age < HEARTBEAT_TIMEOUT
    }

    pub(super) fn is_member(&self) -> bool {
        self.is_alive() && self.record.state == NodeState::Joined
    }
}

// === impl Presence ===

impl Presence {
    /// Writes the file, and keeps it fresh.
    pub(super) fn start(folder: JobFolder, mut record: NodeRecord) -> Result<Self> {
        let file = record.file_name();
        folder.replace(&file, &record)?;

        let (states, changes) = mpsc::channel();
        let thread = thread::Builder::new().name("presence".to_owned()).spawn(move || {
            let mut has_warned = false;
            loop {
                match changes.recv_timeout(HEARTBEAT_INTERVAL) {
                    Ok(state) => record.state = state,
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
                let written = folder.replace(&file, &record);
                if !has_warned && let Err(error) = &written {
                    tracing::warn!("{error:#}: scoring continues, but new nodes and `assay wait` miss this one");
                }
                has_warned = written.is_err();
            }
        })?;
        Ok(Self { states, thread })
    }

    pub(super) fn set(&self, state: NodeState) {
        // the thread lives as long as the sender
        let _ = self.states.send(state);
    }

    /// Writes the last state.
    pub(super) fn end(self, state: NodeState) {
        self.set(state);
        drop(self.states);
        let _ = self.thread.join();
    }
}
