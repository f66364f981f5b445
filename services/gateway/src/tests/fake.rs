//! A fake replica: its leader makes up scores from the tokens, or misbehaves on demand.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use discovery::{Claim, Incarnation, Key, Registry};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use proto::Message as _;
use proto::shard::v1 as wire;
use proto::shard::v1::attach_request::Message as RequestMessage;
use proto::shard::v1::attach_response::Message as ResponseMessage;
use proto::shard::v1::leader_service_server::{LeaderService, LeaderServiceServer};
use runtime::Network;
use runtime::server::ConnectionLimits;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

pub(crate) const STEP_TOKENS: u64 = 16_384;
pub(crate) const DIGEST: &str = "digest";
pub(crate) const VOCAB: u32 = 768;

/// Maximum number of pieces that are answered in one message, like those of a step.
const MAX_BATCH_PIECES: usize = 256;
/// Maximum number of pieces that are recorded.
const MAX_RECORDED_PIECES: usize = 1000;

/// The behaviour of a replica when it gets a piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicaBehavior {
    /// Answers correctly.
    Respond,
    /// Answers correctly after this time.
    Delay(std::time::Duration),
    /// Never answers.
    Hold,
    /// Ends the link with an error.
    Die,
    /// Answers with a logit that is NaN.
    NotFinite,
    /// Answers with checksums that differ between the ranks.
    OtherRows,
    /// Answers without the stamp of the second rank.
    NoStamp,
    /// Answers with the logit of only one rank.
    OneLogit,
    /// Rejects the piece without a problem.
    Decline,
    /// Rejects the piece with a problem.
    Fail,
    /// Sends a message without content, which violates the protocol.
    EmptyMessage,
    /// Grants no credits to gateways that attach.
    NoCredit,
}

/// The properties that a replica reports.
#[derive(Clone)]
pub(crate) struct ReplicaProperties {
    pub(crate) model: String,
    /// The digest that the gateway's tokenizer must have.
    pub(crate) text_digest: String,
    pub(crate) welcome: wire::ReplicaWelcome,
}

/// The state of a replica, with a record of what it received.
pub(crate) struct State {
    behavior: Mutex<ReplicaBehavior>,
    properties: Mutex<ReplicaProperties>,
    /// Number of gateways that have sent a hello.
    pub(crate) attached: AtomicUsize,
    /// The first pieces that arrived.
    pub(crate) pieces: Mutex<Vec<wire::Piece>>,
    /// Number of all pieces that arrived.
    received: AtomicUsize,
    pub(crate) withdrawn: AtomicUsize,
    /// Cancelled to end the tasks of all links.
    disconnect: Mutex<CancellationToken>,
    pub(crate) links: Mutex<Vec<mpsc::UnboundedSender<Result<wire::AttachResponse, Status>>>>,
}

/// The gRPC service of a replica's leader.
#[derive(Clone)]
struct Leader(Arc<State>);

/// A running replica. Dropping it stops its server.
pub(crate) struct FakeReplica {
    pub(crate) state: Arc<State>,
    claim: Option<Claim>,
    address: String,
    registry: Registry,
    _server: AbortOnDropHandle<()>,
}

/// Computes a made-up score that depends on each token.
pub(crate) fn score<'a>(ids: impl IntoIterator<Item = &'a u32>) -> f32 {
    let sum = ids.into_iter().fold(7_u32, |sum, id| sum.wrapping_mul(31).wrapping_add(*id));
    (sum % 4096) as f32 / 16.0
}

// === impl FakeReplica ===

impl FakeReplica {
    /// Starts a replica whose leader serves, without a record. Its address is its name.
    pub(crate) async fn start(address: &str, registry: &Registry, network: &Network) -> Self {
        let welcome = wire::ReplicaWelcome {
            protocol: 2,
            epoch: 1,
            generation: 3,
            fingerprint: "fingerprint".to_owned(),
            ranks: 2,
            step_tokens: STEP_TOKENS,
            vocab: VOCAB,
            outputs: 1,
            readout_kinds: vec![wire::ReadoutKind::Score.into()],
            ..wire::ReplicaWelcome::default()
        };
        let state = Arc::new(State {
            behavior: Mutex::new(ReplicaBehavior::Respond),
            properties: Mutex::new(ReplicaProperties {
                model: "m".to_owned(),
                text_digest: DIGEST.to_owned(),
                welcome,
            }),
            attached: AtomicUsize::new(0),
            pieces: Mutex::default(),
            received: AtomicUsize::new(0),
            withdrawn: AtomicUsize::new(0),
            disconnect: Mutex::default(),
            links: Mutex::default(),
        });

        let listener = network.listen(address).await.unwrap();
        let address = listener.address().to_owned();
        let registry = registry.clone();
        let leader = LeaderServiceServer::new(Leader(Arc::clone(&state))).max_decoding_message_size(usize::MAX);
        let routes = Routes::new(leader).into_axum_router();
        let server = network.server(ConnectionLimits::default()).serve(listener, routes, CancellationToken::new());
        Self { state, claim: None, address, registry, _server: AbortOnDropHandle::new(tokio::spawn(server)) }
    }

    /// Sets the behaviour from now on.
    pub(crate) fn set_behavior(&self, behavior: ReplicaBehavior) {
        *self.state.behavior.lock() = behavior;
    }

    /// Changes the reported properties from now on.
    pub(crate) fn configure(&self, change: impl FnOnce(&mut ReplicaProperties)) {
        change(&mut self.state.properties.lock());
    }

    /// Returns the record that describes its leader now.
    pub(crate) fn record(&self) -> wire::RankRecord {
        let ReplicaProperties { model, welcome, .. } = self.state.properties();
        wire::RankRecord {
            model,
            state: wire::RankState::Serving.into(),
            address: self.address.clone(),
            world_size: welcome.ranks,
            epoch: welcome.epoch,
            generation: welcome.generation,
            fingerprint: welcome.fingerprint,
            configured_replica: self.address.clone(),
            ..wire::RankRecord::default()
        }
    }

    pub(crate) fn key(&self) -> Key {
        Key::new(protocol::registry::rank(&self.address, 0)).unwrap()
    }

    /// Writes its current record to the registry.
    pub(crate) async fn announce(&mut self) {
        let record = self.record();
        self.write(&record.encode_to_vec()).await;
    }

    /// Writes any bytes as its record.
    pub(crate) async fn write(&mut self, value: &[u8]) {
        match &self.claim {
            Some(claim) => claim.update(value).await.unwrap(),
            None => {
                let claim = self.registry.claim(&[self.key()], Incarnation::random(), value).await.unwrap();
                self.claim = Some(claim);
            }
        }
    }

    /// Removes its record from the registry.
    pub(crate) async fn deregister(&mut self) {
        self.claim.take().unwrap().release().await.unwrap();
    }

    /// Starts an epoch.
    pub(crate) async fn open_epoch(&mut self, epoch: u64) {
        self.configure(|properties| properties.welcome.epoch = epoch);
        self.announce().await;
    }

    /// Breaks all connections.
    pub(crate) fn disconnect(&self) {
        self.state.links.lock().clear();
        std::mem::take(&mut *self.state.disconnect.lock()).cancel();
    }

    /// Sends a message on all connections.
    pub(crate) fn broadcast(&self, message: &ResponseMessage) {
        for link in self.state.links.lock().iter() {
            let _ = link.send(Ok(wire::AttachResponse { message: Some(message.clone()) }));
        }
    }

    /// Returns the number of times that a gateway has attached.
    pub(crate) fn attached(&self) -> usize {
        self.state.attached.load(SeqCst)
    }

    /// Returns the timeout of the last recorded piece.
    pub(crate) fn last_timeout(&self) -> std::time::Duration {
        std::time::Duration::from_micros(self.state.pieces.lock().last().unwrap().timeout_micros)
    }

    /// Returns the number of pieces that it has received.
    pub(crate) fn pieces(&self) -> usize {
        self.state.received.load(SeqCst)
    }
}

// === impl Leader ===

#[tonic::async_trait]
impl LeaderService for Leader {
    type AttachStream = UnboundedReceiverStream<Result<wire::AttachResponse, Status>>;
    type JoinStream = Pin<Box<dyn tokio_stream::Stream<Item = Result<wire::JoinResponse, Status>> + Send>>;

    async fn attach(
        &self,
        request: Request<Streaming<wire::AttachRequest>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let mut inbound = request.into_inner();
        let Some(RequestMessage::Hello(hello)) = inbound.message().await?.and_then(|first| first.message) else {
            return Err(Status::invalid_argument("no hello"));
        };
        self.0.attached.fetch_add(1, SeqCst);

        let ReplicaProperties { text_digest, welcome, .. } = self.0.properties();
        if hello.text_digest != text_digest {
            return Err(Status::failed_precondition("another tokenizer"));
        }
        let range = hello.protocol.unwrap();
        if !(range.lowest..=range.highest).contains(&welcome.protocol) {
            return Err(Status::failed_precondition("no common version"));
        }

        let (link, outbound) = mpsc::unbounded_channel();
        let credits = wire::Credits { tokens: welcome.step_tokens as i64, ..Default::default() };
        let credits = (self.0.behavior() != ReplicaBehavior::NoCredit).then_some(ResponseMessage::Credits(credits));
        for message in [ResponseMessage::Welcome(welcome.clone())].into_iter().chain(credits) {
            let _ = link.send(Ok(wire::AttachResponse { message: Some(message) }));
        }
        self.0.links.lock().push(link.clone());

        let state = Arc::clone(&self.0);
        let disconnect = state.disconnect.lock().clone();
        tokio::spawn(disconnect.run_until_cancelled_owned(async move {
            let mut inbound = inbound.ready_chunks(MAX_BATCH_PIECES);
            while let Some(requests) = inbound.next().await {
                if let ReplicaBehavior::Delay(delay) = state.behavior()
                    && requests
                        .iter()
                        .flatten()
                        .any(|request| matches!(request.message, Some(RequestMessage::Piece(_))))
                {
                    tokio::time::sleep(delay).await;
                }
                let Some(responses) = state.handle_requests(requests, &welcome) else {
                    state.links.lock().clear();
                    let _ = link.send(Err(Status::unavailable("dead")));
                    return;
                };
                for message in responses {
                    let _ = link.send(Ok(wire::AttachResponse { message }));
                }
            }
        }));
        Ok(Response::new(UnboundedReceiverStream::new(outbound)))
    }

    async fn join(
        &self,
        _request: Request<Streaming<wire::JoinRequest>>,
    ) -> Result<Response<Self::JoinStream>, Status> {
        Err(Status::unimplemented("a fake"))
    }
}

// === impl State ===

impl State {
    fn behavior(&self) -> ReplicaBehavior {
        *self.behavior.lock()
    }

    fn properties(&self) -> ReplicaProperties {
        self.properties.lock().clone()
    }

    /// Returns the responses to a batch of requests; None if the replica is to die.
    fn handle_requests(
        &self,
        requests: Vec<Result<wire::AttachRequest, Status>>,
        welcome: &wire::ReplicaWelcome,
    ) -> Option<Vec<Option<ResponseMessage>>> {
        let mut pieces = Vec::new();
        for request in requests {
            match request.map(|request| request.message) {
                Ok(Some(RequestMessage::Piece(piece))) => pieces.push(piece),
                Ok(Some(RequestMessage::Withdrawal(_))) => drop(self.withdrawn.fetch_add(1, SeqCst)),
                // credits do not depend on demand, and the connection may end
                Ok(Some(RequestMessage::Demand(_))) | Err(_) => {}
                Ok(other) => panic!("{other:?}"),
            }
        }

        let responses = self.answer(&pieces, welcome);
        let received = pieces.len();
        let mut recorded = self.pieces.lock();
        let room = MAX_RECORDED_PIECES.saturating_sub(recorded.len());
        recorded.extend(pieces.into_iter().take(room));
        self.received.fetch_add(received, SeqCst);
        responses
    }

    fn answer(&self, pieces: &[wire::Piece], welcome: &wire::ReplicaWelcome) -> Option<Vec<Option<ResponseMessage>>> {
        let behavior = self.behavior();
        let response = match behavior {
            _ if pieces.is_empty() => return Some(Vec::new()),
            ReplicaBehavior::Hold | ReplicaBehavior::NoCredit => return Some(Vec::new()),
            ReplicaBehavior::Die => return None,
            ReplicaBehavior::EmptyMessage => return Some(vec![None]),
            ReplicaBehavior::Decline => rejections(pieces, ""),
            ReplicaBehavior::Fail => rejections(pieces, "no memory"),
            _ => results(pieces, welcome, behavior),
        };

        let tokens =
            |piece: &wire::Piece| piece.prefix.len() + piece.tails.iter().map(|tail| tail.ids.len()).sum::<usize>();
        let tokens = pieces.iter().map(tokens).sum::<usize>() as i64;
        Some(vec![Some(response), Some(ResponseMessage::Credits(wire::Credits { tokens, ..Default::default() }))])
    }
}

/// Returns the conversations of all pieces, each with its piece.
fn tails(pieces: &[wire::Piece]) -> impl Iterator<Item = (&wire::Piece, &wire::Tail)> {
    pieces.iter().flat_map(|piece| piece.tails.iter().map(move |tail| (piece, tail)))
}

fn rejections(pieces: &[wire::Piece], problem: &str) -> ResponseMessage {
    let rejection = |piece: &wire::Piece, tail: &wire::Tail| wire::Rejection {
        piece: piece.piece,
        attempt: piece.attempt,
        conversation: tail.conversation,
        problem: problem.to_owned(),
        is_rolled_back: false,
    };
    let rejections = tails(pieces).map(|(piece, tail)| rejection(piece, tail)).collect();
    ResponseMessage::Rejections(wire::Rejections { rejections })
}

/// Builds the results of a step. Each output after the first has its index as value, contributed by rank 0 alone.
fn results(pieces: &[wire::Piece], welcome: &wire::ReplicaWelcome, behavior: ReplicaBehavior) -> ResponseMessage {
    let outputs = welcome.outputs;
    let computed = |piece: &wire::Piece, tail: &wire::Tail| {
        let score = score(piece.prefix.iter().chain(&tail.ids));
        let logit = if behavior == ReplicaBehavior::NotFinite { f32::NAN } else { 1.0 };
        let others = (1..outputs).map(|output| output as f32);
        let rank_logits = std::iter::once(score - 1.0).chain(others).chain([logit]).chain((1..outputs).map(|_| 0.0));
        let logits = if behavior == ReplicaBehavior::OneLogit { vec![1.0] } else { rank_logits.collect() };

        wire::Computed {
            piece: piece.piece,
            attempt: piece.attempt,
            conversation: tail.conversation,
            tokens: tail.ids.len() as u32,
            reused_tokens: 0,
            logits,
            checksums: vec![9, if behavior == ReplicaBehavior::OtherRows { 8 } else { 9 }],
            // the score after n tokens is n
            reads: tail
                .reads
                .iter()
                .map(|&read| wire::Read { logits: vec![read as f32 - 1.0, 1.0], checksums: vec![9, 9] })
                .collect(),
        }
    };

    let stamp = wire::Stamp { generation: welcome.generation, epoch: welcome.epoch, step: 1 };
    let stamped =
        |rank| wire::RankStep { rank, stamp: (behavior != ReplicaBehavior::NoStamp || rank == 0).then_some(stamp) };
    let computed = tails(pieces).map(|(piece, tail)| computed(piece, tail)).collect();
    ResponseMessage::Results(wire::Results { ranks: (0..welcome.ranks).map(stamped).collect(), computed, micros: 1 })
}
