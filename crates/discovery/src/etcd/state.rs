//! Queries the state of each etcd node, for diagnosis.

use etcd_client::{Client, StatusResponse};
use tokio::time::timeout;

use super::EtcdOptions;
use super::errors::classify;
use crate::store::{BoxFuture, StoreFailure};

/// The state that an etcd node reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeState {
    /// The version of etcd; empty if the node requires authentication.
    pub version: String,
    /// The id of the cluster, the same for all its nodes; 0 if the node requires authentication.
    pub cluster: u64,
    /// Active alarms, such as a full database.
    pub alarms: Vec<String>,
    /// Size of the database in bytes.
    pub size: u64,
    /// Maximum size of the database in bytes. Beyond it, etcd accepts no writes.
    pub quota: u64,
}

/// The default of `--quota-backend-bytes`. Versions before 3.6 do not report their quota.
const DEFAULT_QUOTA: u64 = 2 << 30;

/// Queries the state of each node without logging in, in the order of the options. A node without a leader counts as
/// failed.
pub fn node_states(options: &EtcdOptions) -> BoxFuture<'_, Vec<(String, Result<NodeState, String>)>> {
    // Boxed for the same reason as `Registry::etcd`.
    Box::pin(query_nodes(options))
}

async fn query_nodes(options: &EtcdOptions) -> Vec<(String, Result<NodeState, String>)> {
    let connect_options = EtcdOptions { credentials: None, ..options.clone() }.connect_options();

    let mut states = Vec::new();
    for endpoint in &options.endpoints {
        let request = async { Client::connect([endpoint], Some(connect_options.clone())).await?.status().await };
        let state = match timeout(options.attempt_timeout, request).await {
            Ok(Ok(status)) => parse_status(&status),
            Ok(Err(error)) => match classify(&error) {
                // The node is alive, but tells its state only after a login.
                StoreFailure::Refused(_) => Ok(NodeState::default()),
                failure => Err(failure.to_string()),
            },
            Err(_) => Err(format!("no answer within {:?}", options.attempt_timeout)),
        };
        states.push((endpoint.clone(), state));
    }
    states
}

fn parse_status(status: &StatusResponse) -> Result<NodeState, String> {
    if status.leader() == 0 {
        return Err("it has no leader".to_owned());
    }

    Ok(NodeState {
        version: status.version().to_owned(),
        cluster: status.header().map_or(0, |header| header.cluster_id()),
        alarms: status.errors().to_vec(),
        size: u64::try_from(status.db_size()).unwrap_or_default(),
        quota: u64::try_from(status.db_size_quota()).ok().filter(|quota| *quota > 0).unwrap_or(DEFAULT_QUOTA),
    })
}
