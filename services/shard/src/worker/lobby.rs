//! Admits gateways and workers to the open epoch of a replica. The hello of each is checked here, and accepted
//! connections go to the task that leads the epoch. Connections for an epoch that is not open are refused with a status
//! that says so.
//!
//! A client that has not proved that it can read the registry learns neither the epoch nor a fingerprint.

use std::collections::BTreeMap;
use std::sync::Arc;

use discovery::Incarnation;
use model::PoolSize;
use parking_lot::Mutex;
use proto::shard::v1 as wire;
use protocol::{Fingerprints, ReadoutKind, Versions};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use super::files::OpenedFiles;
use super::options::WorkerOptions;
use super::promotions::Promotions;
use super::roster::Roster;
use crate::convert::to_gateway;

/// The entrance to the epochs of one replica.
pub(super) struct Lobby {
    generation: u64,
    fingerprint: String,
    fingerprints: Fingerprints,
    files: OpenedFiles,
    /// The digests of the served model and of this version: a gateway may have been started with either.
    text_digests: [String; 2],
    has_other_normalization: bool,
    tool_template_digest: String,
    adapter_rules: BTreeMap<String, String>,
    ranks: u32,
    step_tokens: u64,
    has_long_steps: bool,
    vocab: u32,
    outputs: u32,
    output_names: Vec<String>,
    /// The kind of readout that the replica offers.
    pub(super) readout_kind: ReadoutKind,
    /// The incarnation that holds the claim of rank 0 if this worker leads.
    incarnation: Incarnation,
    roster: watch::Receiver<Roster>,
    promotions: Arc<Promotions>,
    open_epoch: Mutex<Option<EpochEntry>>,
}

/// The epoch that a lobby admits connections to.
struct EpochEntry {
    epoch: u64,
    /// None until gateways are accepted too.
    offer: Option<CacheOffer>,
    arrivals: mpsc::Sender<Arrival>,
}

/// The part of the welcome that depends on the pool of an epoch.
#[derive(Clone, Copy)]
pub(super) struct CacheOffer {
    max_tokens: u64,
    keys_per_token: u64,
    pool_tokens: u64,
    shares_pages: bool,
}

/// Keeps an epoch open for connections until it is dropped.
pub(super) struct OpenEpoch {
    lobby: Arc<Lobby>,
    epoch: u64,
}

/// An accepted connection.
pub(super) enum Arrival {
    /// A gateway, which has already received the welcome.
    Gateway(GatewayStream),
    /// A worker, which has not yet received it.
    Worker(WorkerStream),
}

/// A stream whose first message was valid.
pub(super) struct AcceptedStream<Hello, In, Out> {
    pub(super) hello: Hello,
    pub(super) version: u32,
    pub(super) requests: Streaming<In>,
    pub(super) outbox: Outbox<Out>,
}

pub(super) type GatewayStream = AcceptedStream<wire::GatewayHello, wire::AttachRequest, wire::AttachResponse>;
pub(super) type WorkerStream = AcceptedStream<wire::WorkerHello, wire::JoinRequest, wire::JoinResponse>;

pub(super) type AttachResult = Result<Response<ReceiverStream<Result<wire::AttachResponse, Status>>>, Status>;
pub(super) type JoinResult = Result<Response<ReceiverStream<Result<wire::JoinResponse, Status>>>, Status>;

/// The outgoing messages of a stream.
pub(super) type Outbox<Out> = mpsc::Sender<Result<Out, Status>>;

/// Maximum number of queued outgoing messages of a stream. A peer that does not read them is disconnected.
const OUTBOX_CAPACITY: usize = 1024;

// === impl Lobby ===

impl Lobby {
    pub(super) fn new(
        options: &WorkerOptions,
        incarnation: Incarnation,
        roster: watch::Receiver<Roster>,
        promotions: Arc<Promotions>,
    ) -> Self {
        Self {
            generation: options.generation,
            fingerprint: options.fingerprint.clone(),
            fingerprints: options.fingerprints.clone(),
            files: options.files.clone(),
            text_digests: [options.text_digest.clone(), options.files.text_digest.clone()],
            has_other_normalization: options.has_other_normalization,
            tool_template_digest: options.tool_template_digest.clone(),
            adapter_rules: options.adapter_rules.clone(),
            ranks: options.ranks.world_size as u32,
            step_tokens: options.step_tokens as u64,
            has_long_steps: options.ranks.placement.reads_from_disk(),
            vocab: options.ranks.config.vocab as u32,
            outputs: options.ranks.config.outputs() as u32,
            output_names: options.ranks.config.output_names(),
            readout_kind: match options.ranks.config.output {
                model::Output::Score => ReadoutKind::Score,
                model::Output::Features => ReadoutKind::Features,
                model::Output::Labels => ReadoutKind::Labels,
            },
            incarnation,
            roster,
            promotions,
            open_epoch: Mutex::new(None),
        }
    }

    /// Opens an epoch for workers.
    pub(super) fn open(self: &Arc<Self>, epoch: u64, arrivals: mpsc::Sender<Arrival>) -> OpenEpoch {
        *self.open_epoch.lock() = Some(EpochEntry { epoch, offer: None, arrivals });
        OpenEpoch { lobby: Arc::clone(self), epoch }
    }

    /// Returns true if this epoch is open, at least for workers.
    pub(super) fn is_open(&self, epoch: u64) -> bool {
        self.open_epoch.lock().as_ref().is_some_and(|entry| entry.epoch == epoch)
    }

    /// Passes a connection on to the epoch's leader if the epoch is open.
    async fn admit(&self, epoch: u64, arrival: Arrival) -> Result<(), Status> {
        let arrivals = match &*self.open_epoch.lock() {
            Some(entry) if entry.epoch == epoch => entry.arrivals.clone(),
            _ => return Err(not_open()),
        };
        arrivals.send(arrival).await.map_err(|_| Status::unavailable("the epoch has ended"))
    }

    /// Returns the offer of an epoch, if it is open for gateways.
    fn offer(&self, epoch: u64) -> Result<CacheOffer, Status> {
        self.open_epoch
            .lock()
            .as_ref()
            .filter(|entry| entry.epoch == epoch)
            .and_then(|entry| entry.offer)
            .ok_or_else(not_open)
    }

    fn welcome(&self, version: u32, hello: &wire::GatewayHello, offer: CacheOffer) -> wire::AttachResponse {
        let CacheOffer { max_tokens, keys_per_token, pool_tokens, shares_pages } = offer;
        let adapters = self.fingerprints.adapters.keys().filter(|name| self.is_encoded_alike(name, hello));
        to_gateway(wire::attach_response::Message::Welcome(wire::ReplicaWelcome {
            protocol: version,
            epoch: hello.epoch,
            generation: self.generation,
            fingerprint: self.fingerprint.clone(),
            ranks: self.ranks,
            step_tokens: self.step_tokens,
            has_long_steps: self.has_long_steps,
            vocab: self.vocab,
            outputs: self.outputs,
            model_fingerprint: self.fingerprints.model.to_string(),
            digest: self.fingerprints.digest.clone(),
            normalization: self.fingerprints.normalization.clone(),
            is_only_a_base: self.fingerprints.is_only_a_base,
            adapters: adapters.map(|name| self.describe_adapter(name)).collect(),
            output_names: self.output_names.clone(),
            readout_kinds: vec![wire::ReadoutKind::from(self.readout_kind).into()],
            earlier_fingerprints: self.fingerprints.earlier_fingerprints(&self.fingerprints.model),
            max_tokens,
            keys_per_token,
            pool_tokens,
            shares_pages,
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

    fn describe_adapter(&self, name: &str) -> wire::Adapter {
        let fingerprint = self.fingerprints.get(name).map(ToString::to_string).unwrap_or_default();
        let earlier_fingerprints = self.fingerprints.earlier_fingerprints(&fingerprint);
        wire::Adapter { name: name.to_owned(), fingerprint, earlier_fingerprints }
    }

    /// Checks that a gateway has read the leader's incarnation and the last promotion, and returns the protocol version.
    fn check_gateway(&self, hello: &wire::GatewayHello) -> Result<u32, Status> {
        let version = common_version(hello.protocol)?;
        if decode_incarnation(&hello.leader)? != self.incarnation {
            // the gateway may have read the record of a previous leader
            return Err(not_open());
        }

        let would_serve_this = hello.promoted.is_some_and(|promoted| promoted == 0 || promoted == self.generation);
        if would_serve_this && let Some(successor) = self.promotions.successor_of(self.generation) {
            return Err(Status::unavailable(format!(
                "the gateway has not read that generation {successor} is promoted"
            )));
        }
        Ok(version)
    }

    /// Checks that a worker holds the registry claims of the ranks it offers.
    fn check_claims(&self, hello: &wire::WorkerHello) -> Result<(), Status> {
        let holder = decode_incarnation(&hello.incarnation)?;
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

    /// Checks that a worker holds its claims and has the leader's model, and returns the protocol version.
    fn check_worker(&self, hello: &wire::WorkerHello) -> Result<u32, Status> {
        let version = common_version(hello.protocol)?;
        self.check_claims(hello)?;
        if hello.generation == self.generation && hello.fingerprint == self.fingerprint {
            return Ok(version);
        }

        let last_rank = hello.first_rank.saturating_add(hello.ranks).saturating_sub(1);
        let ranks = format!("ranks {} to {last_rank}", hello.first_rank);
        let theirs = (hello.generation, &hello.fingerprint);
        let ours = (self.generation, &self.fingerprint);
        let odd_file =
            self.roster.borrow().files_of(hello.first_rank).and_then(|files| self.files.first_difference(files));
        let cause = match odd_file {
            Some(file) => format!("their copy of {} differs from the leader's", file.display()),
            None => "they would compute another model, or in another dtype".to_owned(),
        };

        tracing::warn!(ranks, ?theirs, ?ours, cause, "rejected a worker with a different model");
        Err(Status::failed_precondition(format!(
            "{ranks} have generation {} and fingerprint {}, but the leader has {} and {}: {cause}",
            hello.generation, hello.fingerprint, self.generation, self.fingerprint
        )))
    }

    /// Checks the hello of a gateway, and passes its connection on.
    pub(super) async fn attach(
        &self,
        hello: wire::GatewayHello,
        requests: Streaming<wire::AttachRequest>,
    ) -> AttachResult {
        let version = self.check_gateway(&hello)?;
        let has_other_tool_template =
            hello.tool_template_digest.as_ref().is_some_and(|digest| *digest != self.tool_template_digest);
        let encodes_alike = self.text_digests.contains(&hello.text_digest)
            || (!hello.equivalent_text_digest.is_empty() && self.text_digests.contains(&hello.equivalent_text_digest));
        if !encodes_alike || has_other_tool_template {
            return Err(Status::failed_precondition(format!(
                "gateway {} tokenizes with a different config, tokenizer or template than this replica: give both \
                 the same model",
                hello.gateway
            )));
        }

        if self.has_other_normalization && !hello.reads_normalization {
            return Err(Status::failed_precondition(
                "the gateway would apply another model's mean and std: upgrade it",
            ));
        }

        let epoch = hello.epoch;
        let (outbox, outgoing) = mpsc::channel(OUTBOX_CAPACITY);
        let _ = outbox.try_send(Ok(self.welcome(version, &hello, self.offer(epoch)?)));
        self.admit(epoch, Arrival::Gateway(AcceptedStream { hello, version, requests, outbox })).await?;
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }

    /// Checks the hello of a worker, and passes its connection on.
    pub(super) async fn join(&self, hello: wire::WorkerHello, requests: Streaming<wire::JoinRequest>) -> JoinResult {
        let version = self.check_worker(&hello)?;
        let epoch = hello.epoch;
        let (outbox, outgoing) = mpsc::channel(OUTBOX_CAPACITY);
        self.admit(epoch, Arrival::Worker(AcceptedStream { hello, version, requests, outbox })).await?;
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }
}

/// Returns the protocol version for a stream with a peer that supports this range.
fn common_version(range: Option<wire::ProtocolRange>) -> Result<u32, Status> {
    let common = Versions::CURRENT.common(range.unwrap_or_default().into());
    common.map_err(|error| Status::failed_precondition(error.to_string()))
}

/// Returns the same status whatever epoch is open, so that it reveals nothing.
pub(super) fn not_open() -> Status {
    Status::unavailable("this epoch is not open on this worker")
}

fn decode_incarnation(bytes: &[u8]) -> Result<Incarnation, Status> {
    let number = bytes.try_into().map(u128::from_be_bytes);
    number.map(Incarnation::new).map_err(|_| Status::invalid_argument("an incarnation must have 16 bytes"))
}

// === impl CacheOffer ===

impl CacheOffer {
    pub(super) fn new(options: &WorkerOptions, pool: PoolSize) -> Self {
        Self {
            max_tokens: options.max_tokens(pool) as u64,
            keys_per_token: options.ranks.cost_model().keys_per_token.map_or(0, u64::from),
            pool_tokens: pool.tokens() as u64,
            shares_pages: options.prefix_cache.shares_pages,
        }
    }
}

// === impl OpenEpoch ===

impl OpenEpoch {
    /// Opens the epoch for gateways too.
    pub(super) fn accept_gateways(&self, offer: CacheOffer) {
        if let Some(entry) = self.lobby.open_epoch.lock().as_mut().filter(|entry| entry.epoch == self.epoch) {
            entry.offer = Some(offer);
        }
    }
}

impl Drop for OpenEpoch {
    fn drop(&mut self) {
        let mut entry = self.lobby.open_epoch.lock();
        if entry.as_ref().is_some_and(|entry| entry.epoch == self.epoch) {
            *entry = None;
        }
    }
}
