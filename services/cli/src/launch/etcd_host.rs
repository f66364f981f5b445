//! The records of the nodes that have run a job's etcd, one after another. Only the last one may run it.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::folder::JobFolder;
use super::presence::{NodeRecord, SeenNode};

/// A node that has started the job's etcd.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct EtcdHost {
    pub(super) node: String,
    process: Option<u64>,
    pub(super) address: SocketAddr,
    /// Number of hosts before it. It is in the name of the file.
    #[serde(skip)]
    predecessors: usize,
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

impl EtcdHost {
    pub(super) fn new(node: &NodeRecord, address: SocketAddr) -> Self {
        Self { node: node.name.clone(), process: node.process, address, predecessors: 0 }
    }

    /// Returns true for the very process that has started etcd.
    pub(super) fn is(&self, node: &NodeRecord) -> bool {
        self.node == node.name && self.process == node.process
    }

    pub(super) fn find_in<'a>(&self, nodes: &'a [SeenNode]) -> Option<&'a SeenNode> {
        nodes.iter().find(|node| self.is(&node.record))
    }

    /// Returns true if the node has ended, or another has its name. Its etcd then runs only until the others have left.
    pub(super) fn has_left(&self, nodes: &[SeenNode]) -> bool {
        nodes.iter().any(|SeenNode { record, .. }| record.name == self.node && (record.has_left() || !self.is(record)))
    }

    /// Returns true if etcd's port is open. A suspended or stalled etcd does not answer, but keeps its port open.
    pub(super) fn listens(&self) -> bool {
        TcpStream::connect_timeout(&self.address, CONNECT_TIMEOUT).is_ok()
    }

    /// Returns the host that has taken over from this one.
    pub(super) fn successor(&self, folder: &JobFolder) -> Result<Option<Self>> {
        let successor = folder.read(&self.successor_file())?;
        Ok(successor.map(|successor| Self { predecessors: self.predecessors + 1, ..successor }))
    }

    /// Returns the last host, from this one on.
    pub(super) fn latest(mut self, folder: &JobFolder) -> Result<Self> {
        while let Some(successor) = self.successor(folder)? {
            self = successor;
        }
        Ok(self)
    }

    /// Records a successor unless another node was first. Returns the one that holds.
    pub(super) fn propose_successor(&self, folder: &JobFolder, proposal: &Self) -> Result<Self> {
        Ok(Self { predecessors: self.predecessors + 1, ..folder.propose(&self.successor_file(), proposal)? })
    }

    fn successor_file(&self) -> String {
        format!("etcd-{}.json", self.predecessors + 1)
    }
}
