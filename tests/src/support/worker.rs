//! Runs shard workers over loopback, and speaks to them as a gateway or a rank.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use discovery::{Incarnation, Key, Member, Registry};
use model::{Compute, Config};
use proto::Message as _;
use proto::shard::v1::{self as wire, RankRecord, RankState};
use protocol::{Fingerprints, Versions};
use runtime::server::ConnectionLimits;
use runtime::{Ended, Network};
use shard::{Patience, RanksOptions, Worker, WorkerOptions};
use tests::golden;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use wire::attach_request::Message as ToReplica;
use wire::attach_response::Message as FromReplica;
use wire::leader_service_client::LeaderServiceClient;

use crate::support::assay::{golden_rows, token_ids};

pub(crate) const MODEL: &str = "gemma2-v4";
const STEP_TOKENS: usize = 2048;
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which a worker finds a fault, on a busy machine.
pub(crate) const FAILURE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which a leader learns of a new claim, on a busy machine.
const CLAIM_NOTICE_TIMEOUT: Duration = Duration::from_secs(3);

/// A worker in this process.
pub(crate) struct RunningWorker {
    pub(crate) task: JoinHandle<Result<Ended, shard::Error>>,
    pub(crate) stop: CancellationToken,
}

impl RunningWorker {
    pub(crate) fn abort(&self) {
        self.task.abort();
    }

    /// Waits until the worker has failed, and returns its error.
    pub(crate) async fn error(self) -> shard::Error {
        tokio::time::timeout(FAILURE_TIMEOUT, self.task).await.expect("the worker fails").unwrap().unwrap_err()
    }
}

/// The versions of a peer that speaks only version 1 of the inner protocol, which is refused.
pub(crate) const VERSION_1: Versions = Versions { lowest: 1, highest: 1 };

pub(crate) fn options(ranks: std::ops::Range<usize>, world_size: usize) -> WorkerOptions {
    let folder = golden(MODEL);
    let file = folder.join("config.json");
    let config = Config::parse(&file, &std::fs::read_to_string(&file).unwrap()).unwrap();
    let weights = vec![folder.join("model.safetensors")].into();
    let computes = vec![Compute { step_tokens: STEP_TOKENS, ..Compute::default() }; ranks.len()];
    WorkerOptions {
        connections: ConnectionLimits::default(),
        model: MODEL.to_owned(),
        replica: "a".to_owned(),
        ranks: RanksOptions {
            config,
            weights,
            threads: ranks.len(),
            computes,
            ranks,
            world_size,
            placement: shard::Placement::default(),
        },
        generation: 1,
        fingerprint: "f".to_owned(),
        fingerprints: Fingerprints::default(),
        numerics: "n".to_owned(),
        files: shard::OpenedFiles { text_digest: "t".to_owned(), ..shard::OpenedFiles::default() },
        text_digest: "t".to_owned(),
        has_other_normalization: false,
        tool_template_digest: String::new(),
        adapter_rules: BTreeMap::new(),
        step_tokens: STEP_TOKENS,
        prefix_cache: assembly::memory::prefix_cache(shard::pool::PrefixCacheSize::Auto),
        linger: Duration::ZERO,
        probe_tokens: shard::DEFAULT_PROBE_TOKENS,
        known_answers: Vec::new(),
        advertise: None,
        // a busy machine must not end an epoch
        patience: Patience { silence: WAIT_TIMEOUT / 2, step: WAIT_TIMEOUT / 2, ..Patience::default() },
    }
}

pub(crate) async fn start(registry: &Registry, options: WorkerOptions) -> RunningWorker {
    let network = Network::tcp(None, None);
    let listener = network.listen("127.0.0.1:0").await.unwrap();
    let stop = CancellationToken::new();
    let worker = Worker::new(options, registry.clone(), network);
    RunningWorker { task: tokio::spawn(worker.run(listener, tonic::service::Routes::default(), stop.clone())), stop }
}

/// Rank 0's record in the registry, and the incarnation that wrote it.
#[derive(Debug, Clone)]
pub(crate) struct LeaderRecord {
    pub(crate) record: RankRecord,
    pub(crate) holder: Incarnation,
}

impl Deref for LeaderRecord {
    type Target = RankRecord;

    fn deref(&self) -> &RankRecord {
        &self.record
    }
}

/// Waits until the replica `a` serves a later epoch than `after`, and returns its leader.
pub(crate) async fn wait_for_serving(registry: &Registry, after: u64) -> LeaderRecord {
    wait_for_replica(registry, "a", after).await
}

/// Does the same for any replica.
pub(crate) async fn wait_for_replica(registry: &Registry, replica: &str, after: u64) -> LeaderRecord {
    let folder = Key::new(format!("replicas/{replica}")).unwrap().below();
    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;

    loop {
        let members = registry.list(&folder).await.unwrap();
        let leader = members.iter().find(|member| member.key.as_str().ends_with("ranks/0"));
        let leading = |member: &Member| LeaderRecord {
            record: RankRecord::decode(&*member.value).unwrap(),
            holder: member.holder,
        };
        match leader.map(leading) {
            Some(leading) if leading.state() == RankState::Serving && leading.epoch > after => return leading,
            record => assert!(tokio::time::Instant::now() < deadline, "not serving: {record:?}"),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub(crate) type LeaderConnection = (mpsc::Sender<wire::AttachRequest>, Streaming<wire::AttachResponse>);

pub(crate) async fn attach(leading: &LeaderRecord, digest: &str, epoch: u64) -> Result<LeaderConnection, Status> {
    attach_with_hello(leading, wire::GatewayHello { epoch, ..gateway_hello(leading, Versions::CURRENT, digest) }).await
}

/// Returns the hello of a gateway that has read the registry.
pub(crate) fn gateway_hello(leading: &LeaderRecord, speaks: Versions, digest: &str) -> wire::GatewayHello {
    wire::GatewayHello {
        protocol: Some(speaks.into()),
        gateway: "test".to_owned(),
        epoch: leading.epoch,
        text_digest: digest.to_owned(),
        leader: leading.holder.number().to_be_bytes().to_vec(),
        ..wire::GatewayHello::default()
    }
}

/// Connects to a leader with this hello.
pub(crate) async fn attach_with_hello(
    record: &RankRecord,
    hello: wire::GatewayHello,
) -> Result<LeaderConnection, Status> {
    let channel = Network::tcp(None, None).dial(&record.address, WAIT_TIMEOUT).await.unwrap();
    let (sender, outgoing) = mpsc::channel(1024);
    send_message(&sender, ToReplica::Hello(hello)).await;
    let answers = LeaderServiceClient::new(channel).attach(ReceiverStream::new(outgoing)).await?.into_inner();
    Ok((sender, answers))
}

pub(crate) async fn send_message(sender: &mpsc::Sender<wire::AttachRequest>, message: ToReplica) {
    sender.send(wire::AttachRequest { message: Some(message) }).await.unwrap();
}

pub(crate) fn piece(number: u64, tails: &[&[u32]]) -> ToReplica {
    let tail = |(conversation, ids): (usize, &&[u32])| wire::Tail {
        conversation: conversation as u32,
        ids: ids.to_vec(),
        ..wire::Tail::default()
    };
    ToReplica::Piece(wire::Piece {
        piece: number,
        attempt: 1,
        prefix: Vec::new(),
        tails: tails.iter().enumerate().map(tail).collect(),
        timeout_micros: 60_000_000,
        traceparent: String::new(),
        urgent: false,
        is_for_served: true,
        adapter: String::new(),
        tenant: None,
    })
}

/// Waits for this number of sequences, one in each piece, and returns the sums of their partial logits in the order of
/// the pieces.
pub(crate) async fn receive_sums(answers: &mut Streaming<wire::AttachResponse>, count: usize) -> Vec<f32> {
    let mut sums = vec![None; count];
    while sums.iter().any(Option::is_none) {
        let results = match answers.message().await.unwrap().unwrap().message.unwrap() {
            FromReplica::Results(results) => results,
            FromReplica::Rejections(rejections) => panic!("{rejections:?}"),
            _ => continue,
        };
        for computed in results.computed {
            assert_eq!(computed.logits.len(), results.ranks.len());
            assert!(computed.checksums.iter().all(|checksum| *checksum == computed.checksums[0]));
            let before =
                sums[computed.piece as usize].replace(computed.logits.iter().fold(0.0, |sum, logit| sum + logit));
            assert_eq!(before, None, "answered twice");
        }
    }
    sums.into_iter().map(Option::unwrap).collect()
}

pub(crate) fn sequences() -> Vec<Arc<[u32]>> {
    golden_rows(MODEL).iter().map(|row| token_ids(row).into()).collect()
}

pub(crate) async fn score(record: &LeaderRecord, digest: &str) -> Vec<f32> {
    score_sequences(record, digest, &sequences()).await
}

async fn score_sequences(record: &LeaderRecord, digest: &str, sequences: &[Arc<[u32]>]) -> Vec<f32> {
    let (sender, mut answers) = attach(record, digest, record.epoch).await.unwrap();
    for (number, sequence) in sequences.iter().enumerate() {
        send_message(&sender, piece(number as u64, &[sequence])).await;
    }
    tokio::time::timeout(WAIT_TIMEOUT, receive_sums(&mut answers, sequences.len())).await.unwrap()
}

/// Runs rank 0 and rank 1 in separate workers and returns their scores.
#[cfg(all(feature = "cuda", target_os = "linux"))]
pub(crate) async fn score_of_two(leader: WorkerOptions, follower: WorkerOptions, sequences: &[Arc<[u32]>]) -> Vec<f32> {
    let registry = Registry::memory();
    let workers = [start(&registry, leader).await, start(&registry, follower).await];
    let scores = score_sequences(&wait_for_serving(&registry, 0).await, "t", sequences).await;

    workers.iter().for_each(|worker| worker.stop.cancel());
    for worker in workers {
        tokio::time::timeout(WAIT_TIMEOUT, worker.task).await.expect("it leaves").unwrap().unwrap();
    }
    scores
}

/// Joins a leader with this hello and returns its response.
pub(crate) async fn join(record: &RankRecord, hello: wire::WorkerHello) -> Result<wire::LeaderWelcome, Status> {
    let channel = Network::tcp(None, None).dial(&record.address, WAIT_TIMEOUT).await.unwrap();
    let (sender, outgoing) = mpsc::channel(8);
    let hello = wire::join_request::Message::Hello(hello);
    sender.send(wire::JoinRequest { message: Some(hello) }).await.unwrap();
    let mut messages = LeaderServiceClient::new(channel).join(ReceiverStream::new(outgoing)).await?.into_inner();
    match messages.message().await?.and_then(|first| first.message) {
        Some(wire::join_response::Message::Welcome(welcome)) => Ok(welcome),
        None => Err(Status::unavailable("the epoch has ended")),
        other => panic!("{other:?}"),
    }
}

/// Returns the hello of a worker with rank 1 of this leader's replica, which claimed it with this incarnation.
pub(crate) fn worker_hello(record: &RankRecord, epoch: u64, incarnation: Incarnation) -> wire::WorkerHello {
    wire::WorkerHello {
        protocol: Some(Versions::CURRENT.into()),
        epoch,
        first_rank: 1,
        ranks: 1,
        generation: record.generation,
        fingerprint: record.fingerprint.clone(),
        incarnation: incarnation.number().to_be_bytes().to_vec(),
        nccl: None,
        pool: None,
    }
}

/// Claims rank 1, waits for an open epoch, and joins the leader. `hello` can change the message that is sent.
pub(crate) async fn claim_and_join(
    registry: &Registry,
    hello: impl Fn(wire::WorkerHello) -> wire::WorkerHello,
) -> Result<wire::LeaderWelcome, Status> {
    let find_member = |key: String| async move { registry.member(&Key::new(key).unwrap()).await.unwrap() };

    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
    let record = loop {
        let record = find_member(protocol::registry::rank("a", 0))
            .await
            .map(|member| RankRecord::decode(&*member.value).unwrap());
        match record {
            Some(record) if matches!(record.state(), RankState::Ready | RankState::Serving) => break record,
            record => assert!(tokio::time::Instant::now() < deadline, "not ready: {record:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };

    // the registry has a ready rank 1 now
    let key = Key::new(protocol::registry::rank("a", 1)).unwrap();
    let incarnation = Incarnation::random();
    let claim = registry.claim(&[key], incarnation, &record.encode_to_vec()).await.unwrap();

    let claim_deadline = tokio::time::Instant::now() + CLAIM_NOTICE_TIMEOUT;
    let answer = loop {
        if let Some(epoch) = find_member(protocol::registry::epoch("a")).await.map(|member| member.revision) {
            match join(&record, hello(worker_hello(&record, epoch, incarnation))).await {
                // the epoch has ended, and another one follows
                Err(status) if status.message().contains("epoch") => {}
                // the leader may learn of the claim later than this test
                Err(status) if status.message().contains("claim") && tokio::time::Instant::now() < claim_deadline => {}
                answer => break answer,
            }
        }
        assert!(tokio::time::Instant::now() < deadline, "nobody is taken in");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };

    claim.release().await.unwrap();
    answer
}
