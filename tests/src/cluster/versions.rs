//! Tests a real worker with peers that speak other versions of the inner protocol. Peers with a common version use it,
//! and others are refused with an error code.

use std::time::Duration;

use checkpoint::HubOptions;
use discovery::etcd_cluster::EtcdCluster;
use discovery::{EtcdOptions, Incarnation, Registry};
use proto::shard::v1 as wire;
use protocol::Versions;
use tests::golden;
use tonic::{Code, Status};
use wire::attach_response::Message as FromReplica;

use super::processes::{MODEL, STEP_TOKENS, ServiceProcess};
use crate::support::replica;
use crate::support::worker::{self, VERSION_1};

/// The versions of earlier builds, which a rolling upgrade meets.
const RELEASED: Versions = Versions { lowest: 1, highest: 2 };
const BOTH: Versions = Versions { lowest: 2, highest: 3 };
const NEXT: Versions = Versions { lowest: 3, highest: 3 };
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a worker with some ranks of the replica `a`, and its registry.
async fn start_worker(
    ranks: &str,
    world_size: usize,
    folder: &std::path::Path,
) -> (EtcdCluster, Registry, ServiceProcess) {
    let etcd = EtcdCluster::start(1).await;
    let model = golden(MODEL);
    let line = format!(
        "shard --model {} --replica a --tensor-parallel {world_size} --ranks {ranks} --threads 1 \
         --max-batch-tokens {STEP_TOKENS} --listen 127.0.0.1:0 --etcd {}",
        model.display(),
        etcd.endpoint(0)
    );
    let process = ServiceProcess::start("worker", &line, folder);
    let registry = Registry::etcd(EtcdOptions::new(etcd.endpoints())).await.unwrap();
    (etcd, registry, process)
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Status>, Versions { lowest, highest }: Versions) {
    let status = result.err().expect("it is refused");
    let message = format!("no common version of the inner protocol: 2 to 2 here, {lowest} to {highest} there");
    assert_eq!((status.code(), status.message()), (Code::FailedPrecondition, &*message));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_is_served_only_with_a_common_protocol_version() {
    let folder = tempfile::tempdir().unwrap();
    let (_etcd, registry, _worker) = start_worker("0..1", 1, folder.path()).await;
    let record = worker::wait_for_serving(&registry, 0).await;
    let checkpoint = checkpoint::locate(golden(MODEL).to_str().unwrap(), &HubOptions::default()).unwrap();
    let digest = checkpoint.text_digest().unwrap().to_string();
    let hello = |versions: Versions| worker::gateway_hello(&record, versions, &digest);

    for versions in [VERSION_1, NEXT] {
        assert_refused(worker::attach_with_hello(&record, hello(versions)).await, versions);
    }

    let sequences = worker::sequences();
    let expected = replica::scores(&replica::load(MODEL, 1, 1), &sequences);
    for versions in [RELEASED, BOTH] {
        let (requests, mut responses) = worker::attach_with_hello(&record, hello(versions)).await.unwrap();
        match responses.message().await.unwrap().unwrap().message.unwrap() {
            FromReplica::Welcome(welcome) => assert_eq!((welcome.protocol, welcome.outputs), (2, 1)),
            other => panic!("{other:?}"),
        }

        for (number, sequence) in sequences.iter().enumerate() {
            worker::send_message(&requests, worker::piece(number as u64, &[sequence])).await;
        }
        let sums = tokio::time::timeout(RESPONSE_TIMEOUT, worker::receive_sums(&mut responses, sequences.len()))
            .await
            .unwrap();
        assert_eq!(sums, expected, "{versions:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_joins_only_with_a_common_protocol_version_and_its_claim() {
    let folder = tempfile::tempdir().unwrap();
    let (_etcd, registry, _leader) = start_worker("0..1", 2, folder.path()).await;
    let speaking = |versions: Versions| move |hello| wire::WorkerHello { protocol: Some(versions.into()), ..hello };

    for versions in [VERSION_1, NEXT] {
        assert_refused(worker::claim_and_join(&registry, speaking(versions)).await, versions);
    }

    let without_claim =
        |hello| wire::WorkerHello { incarnation: Incarnation::random().number().to_be_bytes().to_vec(), ..hello };
    let status = worker::claim_and_join(&registry, without_claim).await.unwrap_err();
    assert_eq!(status.message(), "this worker does not hold the claim of rank 1");

    for versions in [RELEASED, BOTH] {
        let welcome = worker::claim_and_join(&registry, speaking(versions)).await.unwrap();
        assert_eq!((welcome.protocol, welcome.checksum()), (2, wire::Checksum::Path));
        assert!(welcome.collective.starts_with("127.0.0.1:") && welcome.nccl.is_none(), "{welcome:?}");
    }
}
