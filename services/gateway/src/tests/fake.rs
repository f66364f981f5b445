//! A fake replica: its leader makes up scores from the tokens, or misbehaves on demand.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use discovery::{Claim, Incarnation, Key, Registry};
use futures_util::StreamExt as _;
use proto::Message as _;
use proto::shard::v1 as wire;
use proto::shard::v1::attach_request::Message as Asked;
use proto::shard::v1::attach_response::Message as Said;
use proto::shard::v1::leader_service_server::{LeaderService, LeaderServiceServer};
use runtime::Network;
use runtime::server::ConnectionLimits;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

pub(crate) const STEP: u64 = 16_384;
pub(crate) const DIGEST: &str = "digest";
pub(crate) const VOCAB: u32 = 768;
/// Maximum number of pieces that are answered in one message, like those of a step.
const PIECES: usize = 256;
/// Maximum number of pieces that are recorded.
const REMEMBERED: usize = 1000;

/// The behaviour of a replica when it gets a piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Conduct {
    Respond,
    Hold,
    Die,
    NotFinite,
    OtherRows,
    NoStamp,
    OneLogit,
    Decline,
    Fail,
    Nonsense,
    /// Grants no credits to gateways that attach.
    NoCredit,
}

/// The properties that a replica reports.
#[derive(Clone)]
pub(crate) struct Served {
    pub(crate) model: String,
    /// The digest that the gateway's tokenizer must have.
    pub(crate) text_digest: String,
    pub(crate) welcome: wire::ReplicaWelcome,
}

/// The state of a replica, with a record of what it received.
pub(crate) struct State {
    conduct: Mutex<Conduct>,
    served: Mutex<Served>,
    pub(crate) attached: AtomicUsize,
    /// The first pieces, and the number of all.
    pub(crate) pieces: Mutex<Vec<wire::Piece>>,
    came: AtomicUsize,
    pub(crate) withdrawn: AtomicUsize,
    cut: Mutex<CancellationToken>,
    pub(crate) lines: Mutex<Vec<mpsc::UnboundedSender<Result<wire::AttachResponse, Status>>>>,
}

#[derive(Clone)]
struct Leader(Arc<State>);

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
            step_tokens: STEP,
            vocab: VOCAB,
            outputs: 0,
            ..wire::ReplicaWelcome::default()
        };
        let state = Arc::new(State {
            conduct: Mutex::new(Conduct::Respond),
            served: Mutex::new(Served { model: "m".to_owned(), text_digest: DIGEST.to_owned(), welcome }),
            attached: AtomicUsize::new(0),
            pieces: Mutex::default(),
            came: AtomicUsize::new(0),
            withdrawn: AtomicUsize::new(0),
            cut: Mutex::default(),
            lines: Mutex::default(),
        });
        let listener = network.listen(address).await.unwrap();
        let (address, registry) = (listener.address().to_owned(), registry.clone());
        let leader = LeaderServiceServer::new(Leader(Arc::clone(&state))).max_decoding_message_size(usize::MAX);
        let routes = Routes::new(leader).into_axum_router();
        let server = network.server(ConnectionLimits::default()).serve(listener, routes, CancellationToken::new());
        Self { state, claim: None, address, registry, _server: AbortOnDropHandle::new(tokio::spawn(server)) }
    }

    /// Sets the behaviour from now on.
    pub(crate) fn set(&self, conduct: Conduct) {
        *self.state.conduct.lock().unwrap() = conduct;
    }

    /// Changes the reported properties from now on.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Served)) {
        change(&mut self.state.served.lock().unwrap());
    }

    pub(crate) fn record(&self) -> wire::RankRecord {
        let Served { model, welcome, .. } = self.state.served();
        wire::RankRecord {
            model,
            state: wire::RankState::Serving.into(),
            address: self.address.clone(),
            world_size: welcome.ranks,
            epoch: welcome.epoch,
            generation: welcome.generation,
            fingerprint: welcome.fingerprint,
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
    pub(crate) async fn forget(&mut self) {
        self.claim.take().unwrap().release().await.unwrap();
    }

    /// Starts an epoch.
    pub(crate) async fn open(&mut self, epoch: u64) {
        self.change(|it| it.welcome.epoch = epoch);
        self.announce().await;
    }

    /// Breaks all connections.
    pub(crate) fn cut(&self) {
        self.state.lines.lock().unwrap().clear();
        std::mem::take(&mut *self.state.cut.lock().unwrap()).cancel();
    }

    /// Sends a message on all connections.
    pub(crate) fn say(&self, said: &Said) {
        for line in self.state.lines.lock().unwrap().iter() {
            let _ = line.send(Ok(wire::AttachResponse { message: Some(said.clone()) }));
        }
    }

    pub(crate) fn attached(&self) -> usize {
        self.state.attached.load(SeqCst)
    }

    pub(crate) fn pieces(&self) -> usize {
        self.state.came.load(SeqCst)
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
        let Some(Asked::Hello(hello)) = inbound.message().await?.and_then(|first| first.message) else {
            return Err(Status::invalid_argument("no hello"));
        };
        self.0.attached.fetch_add(1, SeqCst);
        let Served { text_digest, welcome, .. } = self.0.served();
        if hello.text_digest != text_digest {
            return Err(Status::failed_precondition("another tokenizer"));
        }
        let range = hello.protocol.unwrap();
        if !(range.lowest..=range.highest).contains(&welcome.protocol) {
            return Err(Status::failed_precondition("no common version"));
        }
        let (line, outbound) = mpsc::unbounded_channel();
        let credits = wire::Credits { tokens: welcome.step_tokens as i64, tenant: None };
        let credits = (self.0.conduct() != Conduct::NoCredit).then_some(Said::Credits(credits));
        for said in [Said::Welcome(welcome.clone())].into_iter().chain(credits) {
            let _ = line.send(Ok(wire::AttachResponse { message: Some(said) }));
        }
        self.0.lines.lock().unwrap().push(line.clone());
        let state = Arc::clone(&self.0);
        let cut = state.cut.lock().unwrap().clone();
        tokio::spawn(cut.run_until_cancelled_owned(async move {
            let mut inbound = inbound.ready_chunks(PIECES);
            while let Some(requests) = inbound.next().await {
                let Some(said) = state.hear(requests, &welcome) else {
                    state.lines.lock().unwrap().clear();
                    let _ = line.send(Err(Status::unavailable("dead")));
                    return;
                };
                for message in said {
                    let _ = line.send(Ok(wire::AttachResponse { message }));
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
    fn conduct(&self) -> Conduct {
        *self.conduct.lock().unwrap()
    }

    fn served(&self) -> Served {
        self.served.lock().unwrap().clone()
    }

    /// Returns the responses to a batch of requests; None if the replica is to die.
    fn hear(
        &self,
        requests: Vec<Result<wire::AttachRequest, Status>>,
        welcome: &wire::ReplicaWelcome,
    ) -> Option<Vec<Option<Said>>> {
        let mut pieces = Vec::new();
        for request in requests {
            match request.map(|it| it.message) {
                Ok(Some(Asked::Piece(piece))) => pieces.push(piece),
                Ok(Some(Asked::Withdrawal(_))) => drop(self.withdrawn.fetch_add(1, SeqCst)),
                // credits do not depend on demand, and the connection may end
                Ok(Some(Asked::Demand(_))) | Err(_) => {}
                Ok(other) => panic!("{other:?}"),
            }
        }
        let (said, came) = (self.answer(&pieces, welcome), pieces.len());
        let mut remembered = self.pieces.lock().unwrap();
        let room = REMEMBERED.saturating_sub(remembered.len());
        remembered.extend(pieces.into_iter().take(room));
        self.came.fetch_add(came, SeqCst);
        said
    }

    fn answer(&self, pieces: &[wire::Piece], welcome: &wire::ReplicaWelcome) -> Option<Vec<Option<Said>>> {
        let conduct = self.conduct();
        let said = match conduct {
            _ if pieces.is_empty() => return Some(Vec::new()),
            Conduct::Hold | Conduct::NoCredit => return Some(Vec::new()),
            Conduct::Die => return None,
            Conduct::Nonsense => return Some(vec![None]),
            Conduct::Decline => rejections(pieces, ""),
            Conduct::Fail => rejections(pieces, "no memory"),
            _ => results(pieces, welcome, conduct),
        };
        let tokens =
            |piece: &wire::Piece| piece.prefix.len() + piece.tails.iter().map(|tail| tail.ids.len()).sum::<usize>();
        let tokens = pieces.iter().map(tokens).sum::<usize>() as i64;
        Some(vec![Some(said), Some(Said::Credits(wire::Credits { tokens, tenant: None }))])
    }
}

/// Returns the conversations of all pieces, each with its piece.
fn tails(pieces: &[wire::Piece]) -> impl Iterator<Item = (&wire::Piece, &wire::Tail)> {
    pieces.iter().flat_map(|piece| piece.tails.iter().map(move |tail| (piece, tail)))
}

fn rejections(pieces: &[wire::Piece], problem: &str) -> Said {
    let rejection = |(piece, tail): (&wire::Piece, &wire::Tail)| wire::Rejection {
        piece: piece.piece,
        attempt: piece.attempt,
        conversation: tail.conversation,
        problem: problem.to_owned(),
    };
    Said::Rejections(wire::Rejections { rejections: tails(pieces).map(rejection).collect() })
}

/// Builds the results of a step. Each output after the first has its index as value, contributed by rank 0 alone.
fn results(pieces: &[wire::Piece], welcome: &wire::ReplicaWelcome, conduct: Conduct) -> Said {
    let outputs = welcome.outputs.max(1);
    let computed = |(piece, tail): (&wire::Piece, &wire::Tail)| {
        let score = score(piece.prefix.iter().chain(&tail.ids));
        let logit = if conduct == Conduct::NotFinite { f32::NAN } else { 1.0 };
        let others = (1..outputs).map(|output| output as f32);
        let of_ranks = std::iter::once(score - 1.0).chain(others).chain([logit]).chain((1..outputs).map(|_| 0.0));
        let logits = if conduct == Conduct::OneLogit { vec![1.0] } else { of_ranks.collect() };
        wire::Computed {
            piece: piece.piece,
            attempt: piece.attempt,
            conversation: tail.conversation,
            tokens: tail.ids.len() as u32,
            logits,
            checksums: vec![9, if conduct == Conduct::OtherRows { 8 } else { 9 }],
            // the score after n tokens is n
            reads: tail
                .reads
                .iter()
                .map(|&read| wire::Read { logits: vec![read as f32 - 1.0, 1.0], checksums: vec![9, 9] })
                .collect(),
        }
    };
    let stamp = wire::Stamp { generation: welcome.generation, epoch: welcome.epoch, step: 1 };
    let stamped = |rank| wire::RankStep { rank, stamp: (conduct != Conduct::NoStamp || rank == 0).then_some(stamp) };
    let computed = tails(pieces).map(computed).collect();
    Said::Results(wire::Results { ranks: (0..welcome.ranks).map(stamped).collect(), computed, micros: 1 })
}
