//! Tests that a replica on CPUs leaves service when a conversation has other bits than at its start, or than on
//! another replica.

use std::sync::Arc;

use discovery::{Key, Registry};
use generations::{WeightsContent, WeightsSource};
use proto::Message as _;
use proto::shard::v1::{RankRecord, RankState, ServedEncoding};
use runtime::{Ended, Network};
use shard::{Host, HostOptions, HostedModel, SourceDigests, VersionFiles, WorkerOptions};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::support::folder::{ModelFolder, WEIGHTS};
use crate::support::worker::{self, RunningWorker};

/// A replica of two ranks that has served, and whose second rank now has a flipped bit in its weights.
struct DamagedReplica {
    registry: Registry,
    leader: JoinHandle<Result<Ended, shard::Error>>,
    stop: CancellationToken,
    follower: RunningWorker,
    _folder: ModelFolder,
}

/// The files of a model without other versions.
struct NoVersions;

impl VersionFiles for NoVersions {
    fn open(&self, source: &WeightsSource, _: Option<&WeightsContent>) -> Result<WorkerOptions, String> {
        Err(format!("there is no {source:?}"))
    }

    fn digests(&self, source: &WeightsSource) -> Result<Option<SourceDigests>, String> {
        Err(format!("there is no {source:?}"))
    }

    fn encoding_to_record(&self) -> Option<ServedEncoding> {
        None
    }
}

/// Returns the first of two ranks, for a host.
fn hosted_leader() -> HostedModel {
    let leader = worker::options(0..1, 2);
    let options = HostOptions {
        model: leader.model.clone(),
        replica: leader.replica.clone(),
        generation: leader.generation,
        settings: leader.model.clone(),
        digest: None,
        ranks: 0..1,
        world_size: 2,
        step_tokens: leader.step_tokens,
        outputs: 1,
        advertise: None,
        connections: leader.connections,
    };
    HostedModel { options, configured: Some(leader), files: Arc::new(NoVersions) }
}

fn damaged_weights() -> ModelFolder {
    // the ranks add up the results of this matrix, so their checksums still agree
    ModelFolder::copy_golden("gemma2-v4").edit_tensors(WEIGHTS, |tensors| {
        let matrix = &mut tensors.get_mut("model.layers.0.mlp.down_proj.weight").unwrap().data;
        let last_fraction = matrix.len() - 2;
        matrix[last_fraction] ^= 0x40;
    })
}

impl DamagedReplica {
    async fn start() -> Self {
        let registry = Registry::memory();
        let network = Network::tcp(None, None);
        let listener = network.listen("127.0.0.1:0").await.unwrap();
        let host = Host::new(hosted_leader(), registry.clone(), network);

        let stop = CancellationToken::new();
        let leader = tokio::spawn(Host::run(vec![host], listener, Routes::default(), stop.clone()));
        let healthy = worker::start(&registry, worker::options(1..2, 2)).await;
        worker::wait_for_serving(&registry, 0).await;
        healthy.abort();

        let folder = damaged_weights();
        let mut options = worker::options(1..2, 2);
        options.ranks.weights = vec![folder.path().join(WEIGHTS)].into();

        let follower = worker::start(&registry, options).await;
        Self { registry, leader, stop, follower, _folder: folder }
    }

    /// Waits until the leader's record has a problem, and returns it.
    async fn wait_for_problem(&self) -> RankRecord {
        let key = Key::new(protocol::registry::rank("a", 0)).unwrap();
        let mut changes = self.registry.watch(&key.folder());
        loop {
            changes.next().await;
            let members = self.registry.list(&key.folder()).await.unwrap();
            let mut records = members.iter().map(|member| RankRecord::decode(&*member.value).unwrap());
            if let Some(record) = records.find(|record| !record.problem.is_empty()) {
                return record;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_with_other_bits_stays_out_of_service_and_says_why() {
    let replica = DamagedReplica::start().await;
    let record = tokio::time::timeout(worker::FAILURE_TIMEOUT, replica.wait_for_problem()).await.unwrap();
    assert!(record.problem.contains("other bits than at the start"), "{record:?}");
    assert!(record.is_faulty);
    assert_ne!(record.state(), RankState::Serving);
    assert!(!replica.leader.is_finished());

    replica.stop.cancel();
    assert_eq!(replica.leader.await.unwrap().unwrap(), Ended::Finished);
    replica.follower.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_with_one_fingerprint_must_have_one_canary() {
    let registry = Registry::memory();
    let folder = damaged_weights();
    let damaged = |replica: &str, fingerprint: &str| {
        let mut options = worker::options(0..1, 1);
        options.ranks.weights = vec![folder.path().join(WEIGHTS)].into();
        WorkerOptions { replica: replica.to_owned(), fingerprint: fingerprint.to_owned(), ..options }
    };

    let with_two_ranks = WorkerOptions { replica: "b".to_owned(), ..worker::options(0..2, 2) };
    let mut serving = Vec::new();
    for options in [worker::options(0..1, 1), with_two_ranks, damaged("c", "other")] {
        let replica = options.replica.clone();
        serving.push(worker::start(&registry, options).await);
        worker::wait_for_replica(&registry, &replica, 0).await;
    }

    let error = worker::start(&registry, damaged("d", "f")).await.error().await.to_string();
    assert!(error.contains("other bits than that of the replica a"), "{error}");
    worker::wait_for_serving(&registry, 0).await;

    // the first leader has compared these bits for all, and the next one takes that over
    serving[0].abort();
    let mut older = worker::wait_for_replica(&registry, "b", 0).await.record;
    older.epoch = 1;
    older.canary.as_mut().unwrap().digest = "other".to_owned();
    let keys = [discovery::Key::new("replicas/e/ranks/0").unwrap()];
    let value = proto::Message::encode_to_vec(&older);
    let _claim = registry.claim(&keys, discovery::Incarnation::random(), &value).await.unwrap();
    let error = serving.remove(1).error().await.to_string();
    assert!(error.contains("other bits than that of the replica e"), "{error}");
    serving.iter().for_each(RunningWorker::abort);
}
