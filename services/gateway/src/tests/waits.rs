//! Tests that a gateway names the reason why calls wait, and the replicas that are missing.

use std::time::Duration;

use discovery::{Incarnation, Key};
use generations::ModelRecord;
use proto::Message as _;
use proto::shard::v1 as wire;
use proto::v1::{self, ReplicaState, WaitReason};
use runtime::Network;
use tokio::time::{Instant, sleep};

use super::cluster::*;
use super::fake::ReplicaBehavior;
use crate::{Gateway, Observer, Readiness, ServiceLimits, ServiceOptions, TENANT_KEY};

async fn until_reasons(observer: &Observer, expected: &[WaitReason]) {
    let start = Instant::now();
    loop {
        let reasons: Vec<_> = observer.status().await.waits.iter().map(v1::Wait::reason).collect();
        if reasons == expected {
            return;
        }
        assert!(start.elapsed() < Duration::from_secs(10), "{reasons:?}, expected {expected:?}");
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_has_the_reason_that_the_registry_shows() {
    let (cluster, _) = TestCluster::start(&[]).await;
    until_reasons(&cluster.observer, &[WaitReason::NoReplica]).await;

    let mut fake = cluster.fake("a").await;
    fake.write(&wire::RankRecord { state: wire::RankState::Loading.into(), ..fake.record() }.encode_to_vec()).await;
    until_reasons(&cluster.observer, &[WaitReason::Loading]).await;

    let keys = [Key::new(protocol::registry::model("m")).unwrap()];
    let record = ModelRecord { asleep: true, ..ModelRecord::default() }.encode();
    let _claim = cluster.memory.registry().claim(&keys, Incarnation::random(), &record).await.unwrap();
    until_reasons(&cluster.observer, &[WaitReason::Asleep]).await;

    fake.announce().await;
    until_reasons(&cluster.observer, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_status_with_a_ready_replica_names_no_outage() {
    let (cluster, _) = TestCluster::start(&[]).await;
    until_reasons(&cluster.observer, &[WaitReason::NoReplica]).await;

    let mut fake = cluster.fake("a").await;
    fake.announce().await;
    cluster.until(|_, ready| ready == 1).await;
    assert_eq!(cluster.observer.status().await.waits, []);
}

#[tokio::test(start_paused = true)]
async fn a_gateway_is_cut_off_only_while_another_one_reaches_a_replica() {
    let (cluster, mut fakes) = TestCluster::start(&["a"]).await;
    let isolated = Gateway::start(options(), cluster.memory.registry(), Network::memory()).unwrap();
    until_reasons(&isolated.observer(), &[WaitReason::CutOff]).await;
    assert_eq!(isolated.observer().readiness().await, Readiness::CutOff);

    // the replica is dead, but its lease has not ended
    let record = wire::RankRecord { address: "nowhere".to_owned(), epoch: 2, ..fakes[0].record() };
    fakes[0].write(&record.encode_to_vec()).await;
    for observer in [isolated.observer(), cluster.observer.clone()] {
        until_reasons(&observer, &[WaitReason::NoReplica]).await;
        assert_eq!(observer.readiness().await, Readiness::Connecting);
    }
}

#[tokio::test(start_paused = true)]
async fn only_its_own_tenant_is_told_of_a_full_queue() {
    let limits = ServiceLimits { queue_conversations: 4, ..limits() };
    let (cluster, fakes) = TestCluster::with(ServiceOptions { limits, ..options() }, &["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);
    for id in 0..5 {
        let mut client = cluster.client.clone();
        tokio::spawn(async move { client.score(v1::ScoreRequest { items: vec![ids(&[2, id])], options: None }).await });
    }
    until_reasons(&cluster.observer, &[WaitReason::QueueFull]).await;

    let own = cluster.client.clone().list_models(v1::ListModelsRequest::default()).await.unwrap().into_inner();
    assert_eq!((&*own.waits[0].model, own.waits[0].reason()), ("m", WaitReason::QueueFull));

    let mut request = tonic::Request::new(v1::ListModelsRequest::default());
    request.metadata_mut().insert(TENANT_KEY, "another".parse().unwrap());
    assert_eq!(cluster.client.clone().list_models(request).await.unwrap().into_inner().waits, []);
}

#[tokio::test(start_paused = true)]
async fn a_replica_stays_in_the_status_unless_it_has_drained() {
    let (cluster, mut fakes) = TestCluster::start(&["a", "b"]).await;
    fakes[1].broadcast(&wire::attach_response::Message::Draining(wire::Draining {}));
    cluster.until_state("b", ReplicaState::Draining).await;
    for fake in &mut fakes {
        fake.deregister().await;
    }
    cluster.until(|replicas, _| replicas.iter().all(|replica| replica.ranks.is_empty())).await;

    fakes.iter().for_each(|fake| fake.disconnect());
    cluster
        .until(|replicas, _| matches!(replicas, [lost] if lost.name == "a" && lost.state() == ReplicaState::Lost))
        .await;

    fakes[0].open_epoch(2).await;
    cluster.until_state("a", ReplicaState::Ready).await;
}
