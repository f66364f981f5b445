//! Tests faults under load, with three etcd nodes, two gateways and two replicas of two processes each. All scores are
//! right, no response is lost or late, hardly any request is refused, and the cluster recovers soon after the fault.

use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::v1 as wire;
use tonic::Request;

use super::load::{GoldenItems, LoadClients};
use super::processes::{ClusterShape, LEASE, ProcessCluster, ServiceProcess, dial};
use super::turn;
use crate::assay::before;

/// Maximum time until the cluster is complete after a fault has ended.
const BACK: Duration = Duration::from_secs(15);
/// Timeout for noticing a fault, and for the load's next scores.
const SOON: Duration = Duration::from_secs(60);
/// Number of conversations to score before a fault and after it.
const STEADY: usize = 250;
const CLIENTS: usize = 6;

struct ClusterUnderLoad {
    cluster: ProcessCluster,
    load: LoadClients,
    /// True if the cluster has started with another build, whose scores have other bits.
    has_other_kernels: bool,
}

impl ClusterUnderLoad {
    async fn start() -> Self {
        let shape = ClusterShape { gateways: 2, replicas: 2, tensor_parallel: 2, ranks: vec!["0..1", "1..2"] };
        let cluster = ProcessCluster::start(3, &shape).await;
        let endpoints: Vec<String> = (0..2).map(|gateway| cluster.endpoint(gateway)).collect();
        let mut items = GoldenItems::new(2);
        if before().is_some() {
            items = items.or_as_served(cluster.endpoint(0)).await;
        }
        let has_other_kernels = items.has_earlier_scores();
        Self { cluster, load: LoadClients::start(&endpoints, Arc::new(items), CLIENTS), has_other_kernels }
    }

    /// Waits until clients have received this number of further right scores.
    async fn answered(&self, more: usize) {
        let (start, before) = (Instant::now(), self.load.seen().right);
        while self.load.seen().right < before + more {
            assert!(start.elapsed() < SOON, "not {more} scores in {SOON:?}: {:?}", self.load.seen());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stops a worker until all gateways have given its replica up.
    async fn hang(&mut self, replica: usize, rank: usize) {
        self.cluster.replicas[replica][rank].signal("STOP");
        self.cluster.usable(1, SOON).await;
        self.cluster.replicas[replica][rank].signal("CONT");
    }
}

/// Runs a fault against a cluster under load. The fault has ended when `fault` returns.
async fn survives(fault: impl AsyncFnOnce(&mut ClusterUnderLoad)) {
    let _turn = turn().await;
    let mut rig = ClusterUnderLoad::start().await;
    rig.answered(STEADY).await;
    let start = Instant::now();
    fault(&mut rig).await;
    let lasted = start.elapsed();
    let back = rig.cluster.whole(BACK).await;
    rig.answered(STEADY).await;
    let seen = rig.load.end().await;
    println!(
        "lasted {lasted:.1?}, whole again {back:.1?} later; {} right, refused {:?}, {} calls moved, longest call {:.1?}",
        seen.right, seen.refused, seen.moved, seen.longest
    );
    assert!(seen.wrong.is_empty(), "{:?}", seen.wrong);
    let refused: usize = seen.refused.values().sum();
    assert!(refused * 100 < seen.right, "too much was refused: {:?} beside {} scores", seen.refused, seen.right);
}

fn kill(cluster: &mut ProcessCluster, replica: usize, rank: usize) {
    let process = &mut cluster.replicas[replica][rank];
    process.signal("KILL");
    process.restart();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_follower_loses_no_answers() {
    survives(async |rig| kill(&mut rig.cluster, 0, 1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_loses_no_answers() {
    survives(async |rig| kill(&mut rig.cluster, 1, 0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_gateway_loses_no_answers() {
    survives(async |rig| {
        rig.cluster.gateways[0].signal("KILL");
        rig.cluster.gateways[0].restart();
    })
    .await;
}

/// Requests from before a pause may be late. Later ones must be answered by the gateway that was paused.
#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_answers_new_requests_after_being_paused() {
    let _turn = turn().await;
    let rig = ClusterUnderLoad::start().await;
    rig.answered(STEADY).await;
    rig.cluster.gateways[0].signal("STOP");
    tokio::time::sleep(Duration::from_secs(8)).await;
    rig.cluster.gateways[0].signal("CONT");
    let mut client = dial(rig.cluster.endpoint(0)).await.unwrap();
    for number in 0..200 {
        let text = wire::Item::from(wire::item::Input::Text(format!("number {number}")));
        let mut request = Request::new(wire::ScoreRequest { items: vec![text], options: None });
        request.set_timeout(Duration::from_secs(5));
        let answer = client.score(request).await.unwrap().into_inner();
        assert_eq!(answer.items[0].results[0].status(), wire::Status::Ok, "{answer:?}");
    }
    assert!(rig.load.end().await.wrong.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_etcd_leader_loses_no_answers() {
    survives(async |rig| {
        let leader = rig.cluster.etcd.leader().await;
        rig.cluster.etcd.kill(leader);
        rig.cluster.etcd.new_leader(leader).await;
        rig.cluster.etcd.restart(leader);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_follower_loses_no_answers() {
    survives(async |rig| rig.hang(0, 1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_leader_loses_no_answers() {
    survives(async |rig| rig.hang(0, 0).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_etcd_leader_loses_no_answers() {
    survives(async |rig| {
        let leader = rig.cluster.etcd.leader().await;
        rig.cluster.etcd.pause(leader);
        rig.cluster.etcd.new_leader(leader).await;
        rig.cluster.etcd.resume(leader);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scoring_continues_without_etcd_for_longer_than_two_leases() {
    survives(async |rig| {
        rig.cluster.etcd.kill(0);
        rig.cluster.etcd.kill(1);
        // without etcd, no lease expires
        tokio::time::sleep(2 * LEASE).await;
        rig.answered(STEADY).await;
        rig.cluster.etcd.restart(0);
        rig.cluster.etcd.restart(1);
    })
    .await;
}

/// Stops processes in order, and starts them again with this build.
fn restart(processes: &mut [ServiceProcess]) {
    processes.iter().for_each(|process| process.signal("TERM"));
    for process in processes {
        assert_eq!(process.wait(), Some(0), "{}", process.log());
        process.restart();
    }
}

/// Restarts one process after another, waiting for a complete cluster each time. `make test-upgrade` runs this as a
/// rolling upgrade, in which the first processes are of another build. If that has other kernels, its ranks form no
/// replica with this build's, so the workers of a replica restart together.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_of_everything_loses_no_answers() {
    survives(async |rig| {
        let cluster = &mut rig.cluster;
        let first = cluster.fingerprint().await;
        for gateway in 0..cluster.gateways.len() {
            restart(&mut cluster.gateways[gateway..=gateway]);
            cluster.whole(BACK).await;
        }
        for replica in 0..cluster.replicas.len() {
            let workers = cluster.replicas[replica].len();
            let together = if rig.has_other_kernels { workers } else { 1 };
            for worker in (0..workers).step_by(together) {
                restart(&mut cluster.replicas[replica][worker..worker + together]);
                match rig.has_other_kernels {
                    true => cluster.linked(BACK).await,
                    false => cluster.whole(BACK).await,
                };
            }
        }
        cluster.whole(BACK).await;
        assert_eq!(cluster.fingerprint().await != first, rig.has_other_kernels, "bits change with the fingerprint");
        assert!(!GoldenItems::new(2).or_as_served(cluster.endpoint(0)).await.has_earlier_scores());
    })
    .await;
}
