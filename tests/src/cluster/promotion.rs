//! Tests changes of weights under load, with the command that users have: two gateways, two replicas, real etcd, and a
//! fault in each phase. The new weights double every score, so each response shows which weights computed it.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors, serialize};
use tempfile::TempDir;
use tests::golden;

use super::load::{GoldenItems, LoadClients, LoadStats};
use super::processes::{ClusterShape, MODEL, ProcessCluster};
use crate::support::assay::{CommandOutput, assay};

const CLIENTS: usize = 4;
/// Number of scores to wait for before and after each change.
const STEADY_SCORES: usize = 60;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster under load, with new weights that it can change to.
pub(super) struct VersionedCluster {
    pub(super) cluster: ProcessCluster,
    pub(super) load: LoadClients,
    /// The checkpoint with the new weights.
    new_weights: TempDir,
}

/// Copies the golden checkpoint with a head that doubles every score exactly.
pub(super) fn doubled_checkpoint() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(golden(MODEL)).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
    }

    let path = folder.path().join("model.safetensors");
    let content = std::fs::read(&path).unwrap();
    let tensors = SafeTensors::deserialize(&content).unwrap();
    let head = tensors.tensor("score.weight").unwrap();
    assert_eq!(head.dtype(), Dtype::BF16);

    // adds one to the exponent
    let double = |bytes: &[u8]| (u16::from_le_bytes(bytes.try_into().unwrap()) + (1 << 7)).to_le_bytes();
    let doubled_bytes: Vec<u8> = head.data().chunks_exact(2).flat_map(double).collect();
    let doubled_head = TensorView::new(head.dtype(), head.shape().to_vec(), &doubled_bytes).unwrap();

    let tensors = tensors.tensors().into_iter();
    let tensors = tensors
        .map(|(name, tensor)| if name == "score.weight" { (name, doubled_head.clone()) } else { (name, tensor) });
    std::fs::write(&path, serialize(tensors, None).unwrap()).unwrap();
    folder
}

/// Runs `assay models` at a gateway.
pub(super) async fn models(cluster: &ProcessCluster, gateway: usize, arguments: &str) -> CommandOutput {
    let line = format!("models {arguments} --endpoint {}", cluster.endpoint(gateway));
    let run = move || assay(&line.split_whitespace().collect::<Vec<_>>(), b"");
    tokio::task::spawn_blocking(run).await.unwrap()
}

// === impl VersionedCluster ===

impl VersionedCluster {
    async fn start(etcd: usize) -> Self {
        Self::with_replicas(etcd, 2).await
    }

    /// Starts a cluster with this number of replicas.
    pub(super) async fn with_replicas(etcd: usize, replicas: usize) -> Self {
        let shape = ClusterShape { gateways: 2, replicas, tensor_parallel: 1, ranks: vec!["0..1"] };
        let cluster = ProcessCluster::start(etcd, &shape).await;
        let endpoints: Vec<String> = (0..2).map(|gateway| cluster.endpoint(gateway)).collect();
        let load = LoadClients::start(&endpoints, Arc::new(GoldenItems::new(1)), CLIENTS);
        let rig = Self { cluster, load, new_weights: doubled_checkpoint() };
        rig.wait_for_scores().await;
        rig
    }

    /// Waits until clients have received more right scores.
    pub(super) async fn wait_for_scores(&self) {
        let start = Instant::now();
        let before = self.load.stats().correct;
        while self.load.stats().correct < before + STEADY_SCORES {
            assert!(
                start.elapsed() < PROGRESS_TIMEOUT,
                "not {STEADY_SCORES} scores in {PROGRESS_TIMEOUT:?}: {:?}",
                self.load.stats()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Runs `assay models` at a gateway.
    pub(super) async fn models(&self, gateway: usize, arguments: &str) -> CommandOutput {
        models(&self.cluster, gateway, arguments).await
    }

    /// Runs `assay models` at a gateway, checks that it prints this line, and waits for more scores.
    pub(super) async fn assert_change(&self, gateway: usize, arguments: &str, expected: &str) {
        let output = self.models(gateway, arguments).await;
        assert_eq!((output.status, output.stdout.trim()), (Some(0), expected), "{}", output.stderr);
        self.wait_for_scores().await;
    }

    pub(super) fn new_weights(&self) -> &Path {
        self.new_weights.path()
    }

    /// Stops the load, and checks that no response was wrong.
    pub(super) async fn stop(self) -> LoadStats {
        let stats = self.load.stop().await;
        println!("{} right, refused {:?}, longest call {:.1?}", stats.correct, stats.refused, stats.longest);
        assert!(stats.violations.is_empty(), "{:?}", stats.violations);
        let refused: usize = stats.refused.values().sum();
        assert!(
            refused * 50 < stats.correct,
            "too much was refused: {:?} beside {} scores",
            stats.refused,
            stats.correct
        );
        stats
    }
}

/// Scores a file with both generations, and compares the scores with each other and with those in a file.
async fn assert_verify_compares_generations(rig: &VersionedCluster) {
    let folder = tempfile::tempdir().unwrap();
    let rows = folder.path().join("rows.jsonl");
    let scored = folder.path().join("scored.jsonl");
    let row = r#"{"prompt": "Is it so?", "responses": ["Yes.", "No, and this is why."]}"#;
    std::fs::write(&rows, format!("{row}\n{row}\n")).unwrap();

    let line = format!(
        "score --endpoint {} --input {} --output {} --with-input",
        rig.cluster.endpoint(0),
        rows.display(),
        scored.display()
    );
    let scoring = move || assay(&line.split_whitespace().collect::<Vec<_>>(), b"");
    let output = tokio::task::spawn_blocking(scoring).await.unwrap();
    assert_eq!(output.status, Some(0), "{}", output.stderr);

    for (generation, file, status, expected) in [
        (1, &rows, 2, ""),
        (2, &rows, 1, "generation 2, compared with generation 1"),
        (1, &scored, 0, "generation 1, compared with the expected scores"),
        (2, &scored, 1, "generation 2, compared with the expected scores"),
    ] {
        let verified = rig.models(1, &format!("verify {generation} {}", file.display())).await;
        let CommandOutput { stdout, stderr, .. } = &verified;
        assert!(verified.status == Some(status) && stdout.starts_with(expected), "{stdout}{stderr}");
        assert_eq!(stderr.contains("--tolerance"), status == 1, "{stderr}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_weights_are_loaded_promoted_rolled_back_and_unloaded_under_load() {
    let mut rig = VersionedCluster::start(1).await;

    let load = format!("load {}", rig.new_weights().display());
    rig.assert_change(0, &load, "generation 2 is loaded").await;

    let compared = rig.models(0, "compare 2 --share 100% --conversations 40 --json").await;
    let comparison: serde_json::Value = serde_json::from_str(&compared.stdout).unwrap();
    // the new scores are twice the old ones
    assert!(comparison["conversations"].as_u64() >= Some(40) && comparison["agreement"] == 1.0, "{comparison}");
    assert!(comparison["deviation"].as_f64() > Some(0.0) && comparison["failed"] == 0, "{comparison}");
    assert_verify_compares_generations(&rig).await;
    assert_eq!(rig.load.stats().generations.iter().copied().collect::<Vec<_>>(), [1]);

    rig.assert_change(1, "promote 2", "generation 2 is served").await;
    rig.assert_change(0, "rollback", "generation 1 is served again").await;
    rig.assert_change(1, "promote 2", "generation 2 is served").await;

    let refused = rig.models(0, "unload 2").await;
    assert!(refused.status == Some(2) && refused.stderr.contains("is served"), "{}", refused.stderr);
    rig.assert_change(0, "unload 1", "generation 1 is unloaded").await;

    // a replica and a gateway that restart take the promoted version
    rig.cluster.replicas[0][0].signal("KILL");
    rig.cluster.replicas[0][0].restart();
    rig.cluster.gateways[0].signal("KILL");
    rig.cluster.gateways[0].restart();
    rig.cluster.wait_until_complete(PROGRESS_TIMEOUT).await;
    rig.wait_for_scores().await;

    let listed = rig.models(1, "list").await.stdout;
    for part in ["2  served", "unload 1", "promote 2", &rig.new_weights().display().to_string()] {
        assert!(listed.contains(part), "no {part:?} in {listed}");
    }
    assert_eq!(rig.stop().await.generations.into_iter().collect::<Vec<_>>(), [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fault_in_any_phase_of_a_change_costs_no_answer() {
    let mut rig = VersionedCluster::start(3).await;

    // a replica dies while it loads the new weights: the one that follows it loads them as well
    let load = format!("load {}", rig.new_weights().display());
    let loading = rig.models(0, &load);
    let killed = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        rig.cluster.replicas[0][0].signal("KILL");
    };
    tokio::join!(loading, killed);
    rig.cluster.replicas[0][0].restart();
    rig.assert_change(0, &format!("{load} --generation 2"), "generation 2 is loaded").await;

    // the leader of etcd dies while gateways change to the new weights
    let leader = rig.cluster.etcd.leader().await;
    rig.cluster.etcd.kill(leader);
    rig.assert_change(0, "promote 2", "generation 2 is served").await;
    rig.cluster.etcd.restart(leader);

    // a gateway hangs during the rollback, and follows it afterwards
    rig.cluster.gateways[1].signal("STOP");
    let resumed = async {
        let start = Instant::now();
        while !rig.models(0, "list").await.stdout.contains("rollback 1") {
            assert!(start.elapsed() < PROGRESS_TIMEOUT, "the rollback was not made");
        }
        rig.cluster.gateways[1].signal("CONT");
    };
    let (rolled_back, ()) = tokio::join!(rig.models(0, "rollback"), resumed);
    assert_eq!(rolled_back.stdout, "generation 1 is served again\n", "{}", rolled_back.stderr);
    rig.cluster.wait_until_complete(PROGRESS_TIMEOUT).await;
    rig.wait_for_scores().await;

    // a replica hangs after the promotion
    rig.assert_change(1, "promote 2", "generation 2 is served").await;
    rig.cluster.replicas[1][0].signal("STOP");
    rig.wait_for_scores().await;
    rig.cluster.replicas[1][0].signal("CONT");
    rig.cluster.wait_until_complete(PROGRESS_TIMEOUT).await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_free_their_memory_while_they_sleep_and_return_with_the_same_scores() {
    let rig = VersionedCluster::start(1).await;

    let asleep = rig.models(0, "sleep").await;
    assert_eq!(asleep.status, Some(0), "{}", asleep.stderr);
    let listed = rig.models(1, "list --json").await.stdout;
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    let version = &listed["versions"][0];
    assert_eq!((&listed["asleep"], &version["generation"], &version["replicas"]), (&true.into(), &1.into(), &0.into()));

    rig.assert_change(1, "wake", "generation 1 is served again").await;
    rig.stop().await;
}
