//! Tests faults under load, with three etcd nodes, two gateways and two replicas of two processes each. All scores are
//! right, no response is lost or late, hardly any request is refused, and the cluster recovers soon after the fault.

use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::v1 as wire;
use tonic::Request;

use super::load::{GoldenItems, LoadClients};
use super::processes::{ClusterShape, LEASE, ProcessCluster, ServiceProcess, dial};
use crate::support::assay::previous_binary;

/// Maximum time until the cluster is complete after a fault has ended.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for noticing a fault, and for the load's next scores.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
const CLIENTS: usize = 6;

/// A cluster with clients that send requests all the time.
struct ClusterUnderLoad {
    cluster: ProcessCluster,
    load: LoadClients,
    /// True if the cluster has started with another build, whose scores have other bits.
    has_other_kernels: bool,
}

// === impl ClusterUnderLoad ===

impl ClusterUnderLoad {
    async fn start() -> Self {
        let shape = ClusterShape { gateways: 2, replicas: 2, tensor_parallel: 2, ranks: vec!["0..1", "1..2"] };
        let cluster = ProcessCluster::start(3, &shape).await;

        let endpoints: Vec<String> = (0..2).map(|gateway| cluster.endpoint(gateway)).collect();
        let mut items = GoldenItems::new(2);
        if previous_binary().is_some() {
            items = items.accept_scores_of(cluster.endpoint(0)).await;
        }
        let has_other_kernels = items.has_earlier_scores();
        Self { cluster, load: LoadClients::start(&endpoints, Arc::new(items), CLIENTS), has_other_kernels }
    }

    /// Waits until clients have received further right scores.
    async fn wait_for_scores(&self) {
        let count = fuzz::by_depth(80, 250);
        let start = Instant::now();
        let before = self.load.stats().correct;
        while self.load.stats().correct < before + count {
            assert!(
                start.elapsed() < PROGRESS_TIMEOUT,
                "not {count} scores in {PROGRESS_TIMEOUT:?}: {:?}",
                self.load.stats()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stops a worker until all gateways have given its replica up.
    async fn hang(&mut self, replica: usize, rank: usize) {
        self.cluster.replicas[replica][rank].signal("STOP");
        self.cluster.wait_for_usable(1, PROGRESS_TIMEOUT).await;
        self.cluster.replicas[replica][rank].signal("CONT");
    }
}

/// Runs a fault against a cluster under load. The fault has ended when `fault` returns.
async fn assert_survives(fault: impl AsyncFnOnce(&mut ClusterUnderLoad)) {
    let mut rig = ClusterUnderLoad::start().await;
    rig.wait_for_scores().await;

    let start = Instant::now();
    fault(&mut rig).await;
    let fault_duration = start.elapsed();
    let recovery = rig.cluster.wait_until_complete(RECOVERY_TIMEOUT).await;
    rig.wait_for_scores().await;

    let stats = rig.load.stop().await;
    println!(
        "lasted {fault_duration:.1?}, whole again {recovery:.1?} later; {} right, refused {:?}, \
         {} calls moved, longest call {:.1?}",
        stats.correct, stats.refused, stats.failovers, stats.longest
    );
    assert!(stats.violations.is_empty(), "{:?}", stats.violations);
    let refused: usize = stats.refused.values().sum();
    assert!(refused * 100 < stats.correct, "too much was refused: {:?} beside {} scores", stats.refused, stats.correct);
}

fn kill_and_restart(cluster: &mut ProcessCluster, replica: usize, rank: usize) {
    let process = &mut cluster.replicas[replica][rank];
    process.signal("KILL");
    process.restart();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_loses_no_answers() {
    assert_survives(async |rig| kill_and_restart(&mut rig.cluster, 1, 0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_gateway_loses_no_answers() {
    assert_survives(async |rig| {
        rig.cluster.gateways[0].signal("KILL");
        rig.cluster.gateways[0].restart();
    })
    .await;
}

/// Requests from before a pause may be late. Later ones must be answered by the gateway that was paused.
#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_answers_new_requests_after_being_paused() {
    let rig = ClusterUnderLoad::start().await;
    rig.wait_for_scores().await;

    rig.cluster.gateways[0].signal("STOP");
    tokio::time::sleep(Duration::from_secs(8)).await;
    rig.cluster.gateways[0].signal("CONT");

    let mut client = dial(rig.cluster.endpoint(0)).await.unwrap();
    for number in 0..fuzz::by_depth(30, 200) {
        let text = wire::Item::from(wire::item::Input::Text(format!("number {number}")));
        let mut request = Request::new(wire::ScoreRequest { items: vec![text], options: None });
        request.set_timeout(Duration::from_secs(5));
        let response = client.score(request).await.unwrap().into_inner();
        assert_eq!(response.items[0].results[0].status(), wire::Status::Ok, "{response:?}");
    }
    assert!(rig.load.stop().await.violations.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_etcd_leader_loses_no_answers() {
    assert_survives(async |rig| {
        let leader = rig.cluster.etcd.leader().await;
        rig.cluster.etcd.kill(leader);
        rig.cluster.etcd.new_leader(leader).await;
        rig.cluster.etcd.restart(leader);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_follower_loses_no_answers() {
    assert_survives(async |rig| rig.hang(0, 1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scoring_continues_without_etcd_for_longer_than_two_leases() {
    assert_survives(async |rig| {
        rig.cluster.etcd.kill(0);
        rig.cluster.etcd.kill(1);
        // without etcd, no lease expires
        tokio::time::sleep(2 * LEASE).await;
        rig.wait_for_scores().await;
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
    assert_survives(async |rig| {
        let cluster = &mut rig.cluster;
        let first_fingerprint = cluster.fingerprint().await;

        for gateway in 0..cluster.gateways.len() {
            restart(&mut cluster.gateways[gateway..=gateway]);
            cluster.wait_until_complete(RECOVERY_TIMEOUT).await;
        }

        for replica in 0..cluster.replicas.len() {
            let workers = cluster.replicas[replica].len();
            let batch_size = if rig.has_other_kernels { workers } else { 1 };
            for worker in (0..workers).step_by(batch_size) {
                restart(&mut cluster.replicas[replica][worker..worker + batch_size]);
                if rig.has_other_kernels {
                    cluster.wait_until_linked(RECOVERY_TIMEOUT).await;
                } else {
                    cluster.wait_until_complete(RECOVERY_TIMEOUT).await;
                }
            }
        }

        cluster.wait_until_complete(RECOVERY_TIMEOUT).await;
        assert_eq!(
            cluster.fingerprint().await != first_fingerprint,
            rig.has_other_kernels,
            "bits change with the fingerprint"
        );
        assert!(!GoldenItems::new(2).accept_scores_of(cluster.endpoint(0)).await.has_earlier_scores());
    })
    .await;
}

mod full_depth {
    use super::*;

    /// Its twin for every change is `a_hung_follower_loses_no_answers`.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_killed_follower_loses_no_answers() {
        assert_survives(async |rig| kill_and_restart(&mut rig.cluster, 0, 1)).await;
    }

    /// Its twin for every change is `a_killed_leader_loses_no_answers`.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_hung_leader_loses_no_answers() {
        assert_survives(async |rig| rig.hang(0, 0).await).await;
    }

    /// Its twin for every change is `a_killed_etcd_leader_loses_no_answers`.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_hung_etcd_leader_loses_no_answers() {
        assert_survives(async |rig| {
            let leader = rig.cluster.etcd.leader().await;
            rig.cluster.etcd.pause(leader);
            rig.cluster.etcd.new_leader(leader).await;
            rig.cluster.etcd.resume(leader);
        })
        .await;
    }
}
