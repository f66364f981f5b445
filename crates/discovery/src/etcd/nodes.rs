//! Connections to the nodes of an etcd cluster. All calls use the same node until it fails.
//!
//! Each node has its own client, which is created on first use. After a failure the client is dropped with its
//! connection and its token. This handles dead connections, hanging nodes and expired tokens in the same way.
//!
//! etcd hashes passwords one after another, which takes some tenths of a second each on a busy machine. So a process
//! logs in only once for all its calls, and doubles its timeout after each login that took too long. Otherwise a
//! cluster whose processes start at the same time would never log in.

use std::error::Error as _;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcd_client::{Client, ConnectOptions};
use tokio::sync;
use tokio::time::timeout;

use super::EtcdOptions;
use crate::Error;
use crate::store::StoreFailure;

pub(super) struct Nodes {
    endpoints: Vec<String>,
    connect: ConnectOptions,
    attempt: Duration,
    deadline: Duration,
    state: Mutex<State>,
    /// Held while connecting, so that only one call logs in.
    connecting: sync::Mutex<()>,
}

struct State {
    current: usize,
    clients: Vec<Option<Client>>,
    /// Timeout of the next connection attempt.
    patience: Duration,
}

/// A client of a node, with the node's index.
pub(super) struct ConnectedNode {
    pub(super) client: Client,
    pub(super) index: usize,
}

// === impl Nodes ===

impl Nodes {
    pub(super) async fn new(options: &EtcdOptions) -> Result<Self, Error> {
        options.check()?;
        // Without a user this sends nothing; it only parses the addresses and certificates.
        let dry = EtcdOptions { credentials: None, ..options.clone() };
        Client::connect(&options.endpoints, Some(dry.connect())).await.map_err(|error| {
            let option = if options.tls.is_some() { "endpoints or tls" } else { "endpoints" };
            Error::Option { option, reason: describe(&error) }
        })?;
        let count = options.endpoints.len();
        // Clients start with different nodes.
        let current = fastrand::usize(..count);
        let EtcdOptions { attempt, deadline, .. } = *options;
        let state = Mutex::new(State { current, clients: vec![None; count], patience: attempt });
        let (endpoints, connect, connecting) = (options.endpoints.clone(), options.connect(), sync::Mutex::new(()));
        Ok(Self { endpoints, connect, attempt, deadline, state, connecting })
    }

    pub(super) fn attempt(&self) -> Duration {
        self.attempt
    }

    /// Returns the current node, and connects to it if necessary.
    pub(super) async fn pick(&self) -> Result<ConnectedNode, StoreFailure> {
        if let Ok(node) = self.connected() {
            return Ok(node);
        }
        let _turn = self.connecting.lock().await;
        // another call may have connected in the meantime
        let (index, patience) = match self.connected() {
            Ok(node) => return Ok(node),
            Err(missing) => missing,
        };
        let connect = Client::connect([&self.endpoints[index]], Some(self.connect.clone()));
        let client = match timeout(patience, self.answered(index, connect)).await {
            Ok(client) => client?,
            Err(_) => {
                self.lock().patience = (2 * patience).min(self.deadline);
                return Err(self.late(index, patience));
            }
        };
        let mut state = self.lock();
        state.patience = self.attempt;
        state.clients[index] = Some(client.clone());
        Ok(ConnectedNode { client, index })
    }

    /// Returns the current node if it is connected; otherwise its index and the timeout for connecting.
    fn connected(&self) -> Result<ConnectedNode, (usize, Duration)> {
        let state = self.lock();
        let index = state.current;
        state.clients[index].clone().map(|client| ConnectedNode { client, index }).ok_or((index, state.patience))
    }

    /// Waits for the response of a node, up to the timeout of an attempt.
    pub(super) async fn await_response<T>(
        &self,
        index: usize,
        answer: impl Future<Output = Result<T, etcd_client::Error>>,
    ) -> Result<T, StoreFailure> {
        let answered = timeout(self.attempt, self.answered(index, answer)).await;
        answered.unwrap_or_else(|_| Err(self.late(index, self.attempt)))
    }

    /// Waits for the response of a node.
    async fn answered<T>(
        &self,
        index: usize,
        answer: impl Future<Output = Result<T, etcd_client::Error>>,
    ) -> Result<T, StoreFailure> {
        answer.await.map_err(|error| self.failed(index, classify(&error)))
    }

    fn late(&self, index: usize, patience: Duration) -> StoreFailure {
        self.failed(index, StoreFailure::Unavailable(format!("no answer within {patience:?}")))
    }

    /// Switches to the next node if this one has failed, and adds its address to the message.
    pub(super) fn failed(&self, index: usize, failure: StoreFailure) -> StoreFailure {
        let StoreFailure::Unavailable(reason) = failure else { return failure };
        let endpoint = &self.endpoints[index];
        tracing::debug!(endpoint, reason, "an etcd node failed");
        let mut state = self.lock();
        state.clients[index] = None;
        if state.current == index {
            state.current = (index + 1) % self.endpoints.len();
        }
        StoreFailure::Unavailable(format!("{endpoint}: {reason}"))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No code panics while it holds the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === errors ===

/// gRPC status codes by number.
mod code {
    pub(super) const INVALID_ARGUMENT: i32 = 3;
    pub(super) const NOT_FOUND: i32 = 5;
    pub(super) const PERMISSION_DENIED: i32 = 7;
    pub(super) const FAILED_PRECONDITION: i32 = 9;
    pub(super) const UNIMPLEMENTED: i32 = 12;
}

/// Classifies an error by whether a retry can help.
pub(super) fn classify(error: &etcd_client::Error) -> StoreFailure {
    use etcd_client::Error as E;
    let reason = describe(error);
    match error {
        E::GRpcStatus(status) => match status.code() as i32 {
            // Users or roles were changed after this client logged in. It must log in again.
            code::INVALID_ARGUMENT if reason.contains("revision of auth store is old") => {
                StoreFailure::Unavailable(reason)
            }
            code::INVALID_ARGUMENT | code::PERMISSION_DENIED | code::FAILED_PRECONDITION | code::UNIMPLEMENTED => {
                StoreFailure::Refused(reason)
            }
            // Only leases are looked up by id, so this cannot be anything else.
            code::NOT_FOUND => StoreFailure::LeaseEnded,
            _ => StoreFailure::Unavailable(reason),
        },
        E::InvalidArgs(_) | E::InvalidUri(_) | E::InvalidMetadataValue(_) => StoreFailure::Refused(reason),
        E::LeaseKeepAliveError(reason) if reason == "lease not found" => StoreFailure::LeaseEnded,
        _ => StoreFailure::Unavailable(reason),
    }
}

/// Returns the error's message, with the causes that the client's own message omits.
fn describe(error: &etcd_client::Error) -> String {
    let (mut text, mut cause) = match error {
        etcd_client::Error::GRpcStatus(status) => (status.message().to_owned(), status.source()),
        etcd_client::Error::TransportError(error) => (error.to_string(), error.source()),
        other => (other.to_string(), None),
    };
    while let Some(error) = cause {
        let next = error.to_string();
        if !text.ends_with(&next) {
            text = format!("{text}: {next}");
        }
        cause = error.source();
    }
    text
}
