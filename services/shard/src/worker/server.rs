//! Accepts connections of gateways and workers for the open epochs of this process. The first message of each is checked
//! here, and accepted connections go to the task that leads the epoch. Connections for an epoch that is not open are
//! refused with a status that says so.
//!
//! A client that has not proved that it can read the registry learns neither the epoch nor a fingerprint.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use discovery::Incarnation;
use proto::shard::v1 as wire;
use protocol::{Fingerprints, ReadoutKind, Versions};
use runtime::net::Listener;
use runtime::server::{BodyLimits, Server};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use wire::leader_service_server::{LeaderService, LeaderServiceServer};

use super::WorkerOptions;
use super::roster::Roster;
use crate::convert::to_gateway;

/// The port of a process. All replicas that have ranks in the process share it.
#[derive(Clone)]
pub(crate) struct Port {
    address: Arc<str>,
    lobbies: Lobbies,
    /// Stops the server when the last clone is dropped.
    _serving: Arc<DropGuard>,
}

/// The gRPC service that accepts gateways and workers. Epochs have different numbers, whatever their replica.
#[derive(Clone, Default)]
struct Lobbies(Arc<Mutex<Vec<Arc<Lobby>>>>);

/// Keeps a lobby behind the port until it is dropped.
pub(super) struct Registered {
    lobbies: Lobbies,
    lobby: Arc<Lobby>,
}

/// The entrance to the epochs of one replica.
pub(super) struct Lobby {
    generation: u64,
    fingerprint: String,
    fingerprints: Fingerprints,
    text_digest: String,
    adapter_rules: BTreeMap<String, String>,
    ranks: u32,
    step_tokens: u64,
    vocab: u32,
    outputs: u32,
    output_names: Vec<String>,
    /// The kind of readout that the replica offers.
    pub(super) readout_kind: ReadoutKind,
    /// The incarnation that holds the claim of rank 0 if this worker leads.
    incarnation: Incarnation,
    roster: watch::Receiver<Roster>,
    open: Mutex<Option<EpochEntry>>,
}

struct EpochEntry {
    epoch: u64,
    /// True if gateways are accepted too.
    serving: bool,
    arrivals: mpsc::Sender<Arrival>,
}

/// Keeps an epoch open for connections until it is dropped.
pub(super) struct OpenEpoch {
    lobby: Arc<Lobby>,
    epoch: u64,
}

/// An accepted connection.
pub(super) enum Arrival {
    /// A gateway, which has already received the welcome.
    Gateway(AcceptedStream<wire::GatewayHello, wire::AttachRequest, wire::AttachResponse>),
    /// A worker, which has not yet received it.
    Worker(AcceptedStream<wire::WorkerHello, wire::JoinRequest, wire::JoinResponse>),
}

/// A stream whose first message was valid.
pub(super) struct AcceptedStream<Hello, In, Out> {
    pub(super) hello: Hello,
    pub(super) version: u32,
    pub(super) requests: Streaming<In>,
    pub(super) outbox: Outbox<Out>,
}

type Attached = Result<Response<ReceiverStream<Result<wire::AttachResponse, Status>>>, Status>;
type Joined = Result<Response<ReceiverStream<Result<wire::JoinResponse, Status>>>, Status>;

/// The outgoing messages of a stream.
pub(super) type Outbox<Out> = mpsc::Sender<Result<Out, Status>>;

/// Maximum number of queued outgoing messages of a stream. A peer that does not read them is disconnected.
const OUTGOING: usize = 1024;
/// Time limit for the first message of a stream.
const INTRODUCTION: Duration = Duration::from_secs(5);
/// Maximum encoded size of a token in bytes, if each token is a segment or a result of its own.
const TOKEN: usize = 64;
/// Encoded size of a conversation's partial logits in bytes, without the four bytes for each output.
const PARTIAL: usize = 24;
/// Minimum limit on message sizes, whatever the size of a step: a piece may be a single conversation that is longer.
const LEAST: usize = 4 << 20;
/// Number of streams that may send a message of the maximum size at the same time.
const LINKS: usize = 2048;

/// Returns the maximum size of a message between this worker and others. It depends on the input and the output of one
/// step.
pub(crate) fn largest(options: &WorkerOptions) -> usize {
    let ranks = &options.ranks;
    let computed = ranks.world_size * (PARTIAL + 4 * ranks.config.outputs());
    LEAST.saturating_add(options.step_tokens.saturating_mul(TOKEN.max(computed)))
}

// === impl Port ===

impl Port {
    /// Starts the server, with `others` on the same port. `largest` is the maximum message size in bytes.
    pub(crate) fn open(server: Server, listener: Listener, others: Routes, largest: usize) -> Self {
        let address = listener.address().into();
        let held = largest.saturating_mul(LINKS);
        let server = server.with_body_limits(BodyLimits {
            message: largest,
            setting: "max_batch_tokens",
            held,
            ..BodyLimits::default()
        });
        let lobbies = Lobbies::default();
        let service = LeaderServiceServer::new(lobbies.clone()).max_decoding_message_size(largest);
        let (routes, end) = (others.add_service(service).into_axum_router(), CancellationToken::new());
        tokio::spawn(server.serve(listener, routes, end.clone()));
        Self { address, lobbies, _serving: Arc::new(end.drop_guard()) }
    }

    /// Returns the address that the port listens on.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Adds a replica.
    pub(super) fn add(&self, lobby: Arc<Lobby>) -> Registered {
        self.lobbies.lock().push(Arc::clone(&lobby));
        Registered { lobbies: self.lobbies.clone(), lobby }
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.lobbies.lock().retain(|other| !Arc::ptr_eq(other, &self.lobby));
    }
}

// === impl Lobbies ===

impl Lobbies {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Lobby>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the entrance to an epoch. With a single replica, it checks the epoch itself.
    fn of(&self, epoch: u64) -> Result<Arc<Lobby>, Status> {
        let lobbies = self.lock();
        let is_open = |lobby: &&Arc<Lobby>| lobby.lock().as_ref().is_some_and(|open| open.epoch == epoch);
        let found = lobbies.iter().find(is_open).or(lobbies.first().filter(|_| lobbies.len() == 1));
        found.cloned().ok_or_else(not_open)
    }
}

// === impl Lobby ===

impl Lobby {
    pub(super) fn new(options: &WorkerOptions, incarnation: Incarnation, roster: watch::Receiver<Roster>) -> Self {
        Self {
            generation: options.generation,
            fingerprint: options.fingerprint.clone(),
            fingerprints: options.fingerprints.clone(),
            text_digest: options.text_digest.clone(),
            adapter_rules: options.adapter_rules.clone(),
            ranks: options.ranks.world_size as u32,
            step_tokens: options.step_tokens as u64,
            vocab: options.ranks.config.vocab as u32,
            outputs: options.ranks.config.outputs() as u32,
            output_names: options.ranks.config.output_names(),
            readout_kind: match options.ranks.config.output {
                model::Output::Score => ReadoutKind::Score,
                model::Output::Features => ReadoutKind::Features,
            },
            incarnation,
            roster,
            open: Mutex::new(None),
        }
    }

    /// Opens an epoch for workers.
    pub(super) fn open(self: &Arc<Self>, epoch: u64, arrivals: mpsc::Sender<Arrival>) -> OpenEpoch {
        *self.lock() = Some(EpochEntry { epoch, serving: false, arrivals });
        OpenEpoch { lobby: Arc::clone(self), epoch }
    }

    /// Passes a connection on to the epoch's leader if the epoch is open for it.
    async fn admit(&self, epoch: u64, arrival: Arrival) -> Result<(), Status> {
        let is_worker = matches!(arrival, Arrival::Worker(_));
        let arrivals = match &*self.lock() {
            Some(open) if open.epoch == epoch && (open.serving || is_worker) => open.arrivals.clone(),
            _ => return Err(not_open()),
        };
        arrivals.send(arrival).await.map_err(|_| Status::unavailable("the epoch has ended"))
    }

    fn lock(&self) -> MutexGuard<'_, Option<EpochEntry>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn welcome(&self, version: u32, hello: &wire::GatewayHello) -> wire::AttachResponse {
        let adapters = self.fingerprints.adapters.keys().filter(|name| self.is_encoded_alike(name, hello));
        to_gateway(wire::attach_response::Message::Welcome(wire::ReplicaWelcome {
            protocol: version,
            epoch: hello.epoch,
            generation: self.generation,
            fingerprint: self.fingerprint.clone(),
            ranks: self.ranks,
            step_tokens: self.step_tokens,
            vocab: self.vocab,
            outputs: self.outputs,
            model_fingerprint: self.fingerprints.model.to_string(),
            is_only_a_base: self.fingerprints.is_only_a_base,
            adapters: adapters.map(|name| self.adapter(name)).collect(),
            output_names: self.output_names.clone(),
            readout_kinds: vec![wire::ReadoutKind::from(self.readout_kind).into()],
            earlier_fingerprints: self.fingerprints.earlier_of(&self.fingerprints.model),
        }))
    }

    /// Returns true if a gateway turns the conversations of an adapter into the tokens that it was trained with.
    fn is_encoded_alike(&self, adapter: &str, hello: &wire::GatewayHello) -> bool {
        let is_alike = self.adapter_rules.get(adapter) == hello.adapter_rules.get(adapter);
        if !is_alike {
            let gateway = &hello.gateway;
            tracing::warn!(adapter, gateway, "adapter not offered: the gateway lacks its files, or has other ones");
        }
        is_alike
    }

    fn adapter(&self, name: &str) -> wire::Adapter {
        let fingerprint = self.fingerprints.of(name).map(ToString::to_string).unwrap_or_default();
        let earlier_fingerprints = self.fingerprints.earlier_of(&fingerprint);
        wire::Adapter { name: name.to_owned(), fingerprint, earlier_fingerprints }
    }

    /// Checks that a gateway has read the leader's incarnation from the registry, and returns the protocol version.
    fn check_gateway(&self, hello: &wire::GatewayHello) -> Result<u32, Status> {
        let version = common_version(hello.protocol)?;
        if hello.leader.is_empty() {
            let problem = "a gateway must name the replica's leader since version 2 of the inner protocol";
            return Err(Status::failed_precondition(problem));
        }
        if incarnation(&hello.leader)? != self.incarnation {
            // the gateway may have read the record of a previous leader
            return Err(not_open());
        }
        Ok(version)
    }

    /// Checks that a worker holds the registry claims of the ranks it offers.
    fn check_claims(&self, hello: &wire::WorkerHello) -> Result<(), Status> {
        let holder = incarnation(&hello.incarnation)?;
        let ranks = hello.first_rank..hello.first_rank.saturating_add(hello.ranks);
        // a worker without ranks would prove nothing
        if ranks.is_empty() || ranks.end > self.ranks {
            return Err(Status::invalid_argument("these ranks are not part of the replica"));
        }
        let roster = self.roster.borrow();
        match ranks.into_iter().find(|&rank| !roster.is_held_by(rank, holder)) {
            Some(rank) => Err(Status::unavailable(format!("this worker does not hold the claim of rank {rank}"))),
            None => Ok(()),
        }
    }

    fn check_worker(&self, hello: &wire::WorkerHello) -> Result<u32, Status> {
        let version = common_version(hello.protocol)?;
        self.check_claims(hello)?;
        if (hello.generation, &hello.fingerprint) == (self.generation, &self.fingerprint) {
            return Ok(version);
        }
        let last = hello.first_rank.saturating_add(hello.ranks).saturating_sub(1);
        let ranks = format!("ranks {} to {last}", hello.first_rank);
        let (theirs, ours) = ((hello.generation, &hello.fingerprint), (self.generation, &self.fingerprint));
        tracing::warn!(ranks, ?theirs, ?ours, "rejected a worker with a different model");
        Err(Status::failed_precondition(format!(
            "{ranks} have generation {} and fingerprint {}, but the leader has {} and {}: they would compute another \
             model",
            theirs.0, theirs.1, ours.0, ours.1
        )))
    }

    /// Checks the hello of a gateway, and passes its connection on.
    async fn attach(&self, hello: wire::GatewayHello, requests: Streaming<wire::AttachRequest>) -> Attached {
        let version = self.check_gateway(&hello)?;
        if hello.text_digest != self.text_digest {
            return Err(Status::failed_precondition(format!(
                "gateway {} tokenizes with a different config, tokenizer or template than this replica",
                hello.gateway
            )));
        }
        let (epoch, (outbox, outgoing)) = (hello.epoch, mpsc::channel(OUTGOING));
        let _ = outbox.try_send(Ok(self.welcome(version, &hello)));
        self.admit(epoch, Arrival::Gateway(AcceptedStream { hello, version, requests, outbox })).await?;
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }

    /// Checks the hello of a worker, and passes its connection on.
    async fn join(&self, hello: wire::WorkerHello, requests: Streaming<wire::JoinRequest>) -> Joined {
        let version = self.check_worker(&hello)?;
        let (epoch, (outbox, outgoing)) = (hello.epoch, mpsc::channel(OUTGOING));
        self.admit(epoch, Arrival::Worker(AcceptedStream { hello, version, requests, outbox })).await?;
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }
}

#[tonic::async_trait]
impl LeaderService for Lobbies {
    type AttachStream = ReceiverStream<Result<wire::AttachResponse, Status>>;
    type JoinStream = ReceiverStream<Result<wire::JoinResponse, Status>>;

    async fn attach(&self, request: Request<Streaming<wire::AttachRequest>>) -> Attached {
        let mut requests = request.into_inner();
        match introduction(&mut requests).await?.message {
            Some(wire::attach_request::Message::Hello(hello)) => self.of(hello.epoch)?.attach(hello, requests).await,
            _ => Err(Status::invalid_argument("the first message must be a hello")),
        }
    }

    async fn join(&self, request: Request<Streaming<wire::JoinRequest>>) -> Joined {
        let mut requests = request.into_inner();
        match introduction(&mut requests).await?.message {
            Some(wire::join_request::Message::Hello(hello)) => self.of(hello.epoch)?.join(hello, requests).await,
            _ => Err(Status::invalid_argument("the first message must be a hello")),
        }
    }
}

/// Returns the protocol version for a stream with a peer that supports this range.
fn common_version(range: Option<wire::ProtocolRange>) -> Result<u32, Status> {
    let common = Versions::CURRENT.common(range.unwrap_or_default().into());
    common.map_err(|error| Status::failed_precondition(error.to_string()))
}

/// Returns the same status whatever epoch is open, so that it reveals nothing.
fn not_open() -> Status {
    Status::unavailable("this epoch is not open on this worker")
}

fn incarnation(bytes: &[u8]) -> Result<Incarnation, Status> {
    let number = bytes.try_into().map(u128::from_be_bytes);
    number.map(Incarnation::new).map_err(|_| Status::invalid_argument("an incarnation must have 16 bytes"))
}

async fn introduction<In>(requests: &mut Streaming<In>) -> Result<In, Status> {
    let first = tokio::time::timeout(INTRODUCTION, requests.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("timed out waiting for a hello"))??;
    first.ok_or_else(|| Status::invalid_argument("the stream ended before a hello"))
}

// === impl OpenEpoch ===

impl OpenEpoch {
    /// Opens the epoch for gateways too.
    pub(super) fn serve(&self) {
        if let Some(open) = self.lobby.lock().as_mut().filter(|open| open.epoch == self.epoch) {
            open.serving = true;
        }
    }
}

impl Drop for OpenEpoch {
    fn drop(&mut self) {
        let mut open = self.lobby.lock();
        if open.as_ref().is_some_and(|open| open.epoch == self.epoch) {
            *open = None;
        }
    }
}
