//! A training run under faults: `make test-run`. No batch may fail, and every reward must have the right bits.
//!
//! Each round has every fault once, in an order and at hosts that the seed chooses. The first round is always
//! completed. The round of a quick test has only the faults of the network.
//!
//! Trainers that take only one address use a gateway without a fault, as behind a load balancer.

mod deployment;
mod network;
mod trainers;

use std::process::Command;
use std::time::{Duration, Instant};

use fastrand::Rng;
use runtime::server::RESERVE_TIMEOUT;
use tempfile::TempDir;
use tests::golden;
use tokio::time::sleep;

use self::deployment::Deployment;
use self::trainers::{BatchSize, OpenBatch, Trainers};
use super::processes::MODEL;
use super::promotion::doubled_checkpoint;
use crate::support::assay::binary;
use crate::support::tools::{python_with, report_skipped};

#[derive(Debug, Clone, Copy)]
enum Fault {
    BurstWhileAsleep,
    VanishedGateway,
    CutOffGateway,
    SlowReplica,
    VanishedShard,
    FullEtcd,
    EmptyEtcd,
    PromotionAndOlderEtcd,
}

/// The state of a run.
struct TrainingRun {
    trainers: Trainers,
    deployment: Deployment,
    rng: Rng,
    /// Even generations have these weights, and odd ones those of the settings.
    doubled_weights: TempDir,
    generation: u64,
    /// The gateway of the trainers that take only one address.
    route_gateway: usize,
    /// The time of each batch since the last report.
    batch_times: Vec<Duration>,
}

const NETWORK_FAULTS: [Fault; 4] =
    [Fault::VanishedGateway, Fault::CutOffGateway, Fault::SlowReplica, Fault::VanishedShard];
/// Their twins for every change are in `bursts` and `etcd_faults`.
const OTHER_FAULTS: [Fault; 4] =
    [Fault::BurstWhileAsleep, Fault::FullEtcd, Fault::EmptyEtcd, Fault::PromotionAndOlderEtcd];

const USUAL_BATCH: BatchSize = BatchSize { rollouts: 16, padding: 0 };
/// The routes alone send more than the 16 MiB that a gateway reads of one tenant at a time.
const BURST: BatchSize = BatchSize { rollouts: 150, padding: 32 << 10 };
const MIN_FAULT_TIME: Duration = Duration::from_secs(4);
/// The pause of the trainers between two batches.
const TRAINING_TIME: Duration = Duration::from_millis(500);

/// The variable that tells the test that it runs in its own network namespace.
const IN_NAMESPACE: &str = "ASSAY_RUN_IN_NAMESPACE";

// === impl TrainingRun ===

impl TrainingRun {
    /// Applies a fault beside batches, and repairs it.
    async fn survive(&mut self, fault: Fault, shard: usize) {
        // a gateway fails while an adapter uses it
        let gateway = self.deployment.urls().iter().position(|url| *url == self.trainers.adapter_url).unwrap();
        self.route_gateway = 1 - gateway;

        match fault {
            Fault::BurstWhileAsleep => {
                self.set_fault(fault, gateway, shard, true).await;
                let batch = self.begin_batch(BURST);
                sleep(RESERVE_TIMEOUT + Duration::from_secs(3)).await;
                self.set_fault(fault, gateway, shard, false).await;
                return self.finish_batch(&batch);
            }
            Fault::PromotionAndOlderEtcd => {
                self.deployment.etcd.back_up().await;
                self.promote();
            }
            _ => {}
        }

        let batch = self.begin_batch(USUAL_BATCH);
        self.set_fault(fault, gateway, shard, true).await;
        let start = Instant::now();
        self.finish_batch(&batch);
        loop {
            sleep(TRAINING_TIME).await;
            self.run_batch();
            if start.elapsed() >= MIN_FAULT_TIME {
                break;
            }
        }

        let batch = self.begin_batch(USUAL_BATCH);
        self.set_fault(fault, gateway, shard, false).await;
        self.finish_batch(&batch);
    }

    async fn set_fault(&mut self, fault: Fault, gateway: usize, shard: usize, is_active: bool) {
        let Deployment { gateways, shards, etcd, .. } = &mut self.deployment;
        let gateway = &gateways[gateway].host;
        match fault {
            Fault::BurstWhileAsleep => self.deployment.models(if is_active { "sleep" } else { "wake" }),
            Fault::VanishedGateway => gateway.set_connected(!is_active),
            Fault::CutOffGateway => shards.iter().for_each(|shard| shard.host.set_reaches(gateway, !is_active)),
            Fault::SlowReplica => shards[shard].host.set_slow(is_active),
            Fault::VanishedShard => shards[shard].host.set_connected(!is_active),
            Fault::FullEtcd => etcd.set_full(is_active).await,
            Fault::EmptyEtcd if is_active => etcd.return_empty().await,
            Fault::PromotionAndOlderEtcd if is_active => etcd.return_to_backup().await,
            Fault::EmptyEtcd | Fault::PromotionAndOlderEtcd => self.deployment.settle(),
        }
    }

    /// Changes to the other weights during a batch, which may get rewards of both.
    fn promote(&mut self) {
        self.generation += 1;
        let weights = if self.has_doubled_weights() { self.doubled_weights.path().to_owned() } else { golden(MODEL) };
        self.deployment.models(&format!("load {}", weights.display()));

        let batch = self.begin_batch(USUAL_BATCH);
        self.deployment.models(&format!("promote {}", self.generation));
        self.batch_times.push(self.trainers.finish(&batch, &[1.0, 2.0]));
        self.deployment.models(&format!("unload {}", self.generation - 1));
    }

    fn has_doubled_weights(&self) -> bool {
        self.generation.is_multiple_of(2)
    }

    fn run_batch(&mut self) {
        let batch = self.begin_batch(USUAL_BATCH);
        self.finish_batch(&batch);
    }

    fn begin_batch(&mut self, size: BatchSize) -> OpenBatch {
        self.trainers.begin(&mut self.rng, size, &self.deployment.urls()[self.route_gateway])
    }

    fn finish_batch(&mut self, batch: &OpenBatch) {
        let factor = if self.has_doubled_weights() { 2.0 } else { 1.0 };
        self.batch_times.push(self.trainers.finish(batch, &[factor]));
    }

    /// Applies faults for this long, and prints a line for each.
    async fn follow_schedule(&mut self, mut schedule: Rng, length: Duration) {
        let start = Instant::now();
        let mut faults = NETWORK_FAULTS.to_vec();
        if !length.is_zero() || fuzz::Depth::from_env() != fuzz::Depth::Quick {
            faults.extend(OTHER_FAULTS);
        }
        let round = faults.len();
        let mut batches = 0;
        let mut slowest = (Duration::ZERO, String::new());
        println!("time, s  fault                  batches  slowest, s  gateways, MiB");

        for index in (0..).take_while(|index| *index < round || start.elapsed() < length) {
            if index % round == 0 {
                schedule.shuffle(&mut faults);
            }
            let fault = faults[index % round];
            let name = format!("{fault:?}");
            self.survive(fault, schedule.usize(..self.deployment.shards.len())).await;
            self.deployment.wait_until_complete().await;
            self.run_batch();

            let count = self.batch_times.len();
            let longest = self.batch_times.drain(..).max().unwrap();
            let memory = self.deployment.gateway_memory();
            println!(
                "{:7}  {name:21}  {count:7}  {:10.1}  {memory:?}",
                start.elapsed().as_secs(),
                longest.as_secs_f64()
            );
            batches += count;
            slowest = slowest.max((longest, name));
        }
        println!("all {batches} batches had the right bits; the slowest took {:.1?}, during {}", slowest.0, slowest.1);
    }
}

#[expect(clippy::disallowed_methods, reason = "`make test-run` passes its parameters as environment variables")]
fn parameter(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().unwrap_or_else(|_| panic!("{name} must be a whole number")))
}

/// Runs the tests of this module in a process with a new network namespace.
fn run_in_namespace() {
    let (_crate, module) = module_path!().split_once("::").unwrap();
    let mut unshare = Command::new("unshare");
    unshare.arg("--net").arg(std::env::current_exe().unwrap()).args([&format!("{module}::"), "--nocapture"]);
    assert!(unshare.env(IN_NAMESPACE, "1").env("ASSAY_TESTED", binary()).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_batch_of_a_run_fails_and_every_reward_has_the_right_bits() {
    if let Err(reason) = network::check_support() {
        return report_skipped(&format!("a run under faults needs root, network namespaces and iproute2: {reason}"));
    }
    let Some(python) = python_with("base") else { return };
    if parameter(IN_NAMESPACE).is_none() {
        return run_in_namespace();
    }

    runtime::descriptors::raise();
    network::create_bridge();
    let deployment = Deployment::start().await;
    // the number of batches depends on the machine, so their texts have a generator of their own
    let mut schedule = Rng::with_seed(parameter("ASSAY_RUN_SEED").unwrap_or(1));
    let mut run = TrainingRun {
        trainers: Trainers::start(&deployment.urls(), &deployment.key, &python),
        deployment,
        rng: schedule.fork(),
        doubled_weights: doubled_checkpoint(),
        generation: 1,
        route_gateway: 0,
        batch_times: Vec::new(),
    };

    run.run_batch();
    run.follow_schedule(schedule, Duration::from_secs(60 * parameter("ASSAY_RUN_MINUTES").unwrap_or(0))).await;
}
