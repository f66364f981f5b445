//! Tests a running cluster whose etcd returns empty or older, is full, or is down.

use std::time::{Duration, Instant};

use proto::v1 as wire;
use tempfile::TempDir;
use tokio::time::sleep;
use tonic::{Code, Status};

use super::content::restart;
use super::processes::{ClusterShape, ExtraSettings, ProcessCluster, START_TIMEOUT, dial, run_with_key};
use super::promotion::doubled_checkpoint;
use crate::support::assay::wait_until;

/// A gateway and a replica, with keys in etcd.
struct KeyedCluster {
    cluster: ProcessCluster,
    new_weights: TempDir,
}

impl KeyedCluster {
    async fn start() -> Self {
        let shape = ClusterShape { gateways: 1, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
        let cluster = ProcessCluster::launch(1, &shape, ExtraSettings::for_gateways("[keys]\nregistry = true\n")).await;
        let mut keyed = Self { cluster, new_weights: doubled_checkpoint() };
        keyed.cluster.key = Some(keyed.at_etcd("keys create --tenant admin --manages-models").unwrap());
        keyed.cluster.wait_until_complete(START_TIMEOUT).await;
        keyed
    }

    fn key(&self) -> &str {
        self.cluster.key.as_deref().unwrap_or_default()
    }

    fn at_etcd(&self, line: &str) -> Result<String, String> {
        run_with_key("", &format!("{line} --config {}", self.cluster.config("gateway").display()))
    }

    fn at_gateway(&self, line: &str) -> Result<String, String> {
        run_with_key(self.key(), &format!("{line} --endpoint {}", self.cluster.endpoint(0)))
    }

    fn promote_weights(&self) {
        self.at_gateway(&format!("models load {} --promote", self.new_weights.path().display())).unwrap();
    }

    fn replace_weights(&self) {
        self.promote_weights();
        self.at_gateway("models unload 1").unwrap();
    }

    async fn score(&self, key: &str) -> Result<Option<f32>, Status> {
        let input = Some(wire::item::Input::TokenIds(wire::TokenIds { ids: vec![9; 50] }));
        let items = vec![wire::Item { input, ..Default::default() }];
        let mut request = tonic::Request::new(wire::ScoreRequest { items, options: None });
        request.set_timeout(START_TIMEOUT);
        request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().unwrap());
        let response = dial(self.cluster.endpoint(0)).await.unwrap().score(request).await?;
        Ok(response.into_inner().items[0].results[0].score)
    }

    async fn wait_for_score(&self, key: &str, expected: Result<f32, Code>) {
        let start = Instant::now();
        while self.score(key).await.map_err(|status| status.code()) != expected.map(Some) {
            assert!(start.elapsed() < START_TIMEOUT, "expected {expected:?}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until the log and `assay check` name a fault.
    fn wait_for_fault(&self, words: &str) {
        wait_until(words, START_TIMEOUT, || self.cluster.gateways[0].log().contains(words));
        wait_until(words, START_TIMEOUT, || self.at_gateway("check").is_err_and(|text| text.contains(words)));
    }

    /// Waits until the shard has noticed this number of losses, and the gateway reports one.
    fn wait_for_loss(&self, count: usize) {
        let shard = &self.cluster.replicas[0][0];
        wait_until("the shard warns", START_TIMEOUT, || shard.log().matches("etcd has lost data").count() == count);
        self.wait_for_fault("etcd has lost data");
        // each folder has its own watch, and they reconnect up to a second apart
        std::thread::sleep(Duration::from_secs(1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn weights_keys_and_revocations_outlast_an_older_and_an_empty_etcd() {
    let mut keyed = KeyedCluster::start().await;
    let promoted = 2.0 * keyed.score(keyed.key()).await.unwrap().unwrap();
    let revoked = keyed.at_etcd("keys create --tenant old --id old").unwrap();
    keyed.cluster.etcd.back_up().await;

    keyed.at_etcd("keys revoke old").unwrap();
    let created = keyed.at_etcd("keys create --tenant new --id new").unwrap();
    keyed.replace_weights();
    keyed.wait_for_score(&created, Ok(promoted)).await;
    let check_state = async |keyed: &KeyedCluster| {
        assert_eq!(keyed.score(&created).await.unwrap(), Some(promoted));
        assert_eq!(keyed.score(&revoked).await.unwrap_err().code(), Code::Unauthenticated);
    };

    keyed.cluster.etcd.return_to_backup().await;
    keyed.wait_for_loss(1);
    check_state(&keyed).await;
    assert!(keyed.at_gateway("status").unwrap().contains("assay settle"));
    assert!(keyed.at_gateway("models sleep").unwrap_err().contains("assay settle"));
    assert!(keyed.at_etcd("keys revoke new").unwrap_err().contains("assay settle"));
    assert!(keyed.at_etcd("settle").unwrap().contains("replicas/=models, tenants/keys"));
    check_state(&keyed).await;

    keyed.cluster.etcd.return_empty().await;
    keyed.wait_for_loss(2);
    check_state(&keyed).await;
    keyed.at_etcd("settle").unwrap();

    // new processes know only what etcd has
    keyed.cluster.processes().for_each(restart);
    keyed.cluster.wait_until_complete(START_TIMEOUT).await;
    keyed.wait_for_score(&created, Ok(promoted)).await;
    check_state(&keyed).await;
    keyed.at_etcd("keys revoke new").unwrap();
    keyed.wait_for_score(&created, Err(Code::Unauthenticated)).await;

    // the only gateway restarts during a loss, and the shard keeps only the weights
    keyed.cluster.gateways[0].signal("KILL");
    keyed.cluster.etcd.return_empty().await;
    keyed.cluster.gateways[0].restart();
    let error = run_with_key("", &format!("settle --etcd {}", keyed.cluster.etcd.endpoint(0))).unwrap_err();
    assert!(error.contains("the API keys are gone"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_that_starts_during_a_loss_serves_only_after_the_settlement() {
    let mut keyed = KeyedCluster::start().await;
    let promoted = 2.0 * keyed.score(keyed.key()).await.unwrap().unwrap();
    keyed.cluster.etcd.back_up().await;
    keyed.promote_weights();

    // it finds the older weights in etcd, and nobody has reported the loss yet
    keyed.cluster.gateways[0].signal("KILL");
    keyed.cluster.replicas[0][0].signal("STOP");
    keyed.cluster.etcd.return_to_backup().await;
    keyed.cluster.gateways[0].restart();
    wait_until("it has read etcd", START_TIMEOUT, || keyed.at_gateway("models list").is_ok());

    let settle = async {
        sleep(Duration::from_millis(200)).await;
        keyed.cluster.replicas[0][0].signal("CONT");
        wait_until("it waits", START_TIMEOUT, || keyed.cluster.gateways[0].log().contains("not serving yet"));
        keyed.at_etcd("settle").unwrap();
    };
    let (score, ()) = tokio::join!(keyed.score(keyed.key()), settle);
    assert_eq!(score.unwrap(), Some(promoted));

    // it starts while etcd is down
    keyed.cluster.etcd.kill(0);
    keyed.cluster.gateways[0].signal("KILL");
    keyed.cluster.gateways[0].restart();
    keyed.cluster.etcd.return_empty().await;
    wait_until("it waits", START_TIMEOUT, || keyed.cluster.gateways[0].log().contains("not serving yet"));
    assert!(keyed.score(keyed.key()).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_loss_also_reaches_a_gateway_that_was_away() {
    let mut keyed = KeyedCluster::start().await;
    let original = keyed.score(keyed.key()).await.unwrap().unwrap();
    keyed.cluster.etcd.back_up().await;
    keyed.replace_weights();

    keyed.cluster.gateways[0].signal("STOP");
    keyed.cluster.etcd.return_to_backup().await;
    wait_until("it is settled", START_TIMEOUT, || {
        keyed.at_etcd("settle --accept-loss").unwrap().contains("have taken")
    });

    // the revision alone no longer shows the loss
    let mut client = keyed.cluster.etcd.client(0).await;
    for _ in 0..100 {
        client.put("other", "", None).await.unwrap();
    }
    keyed.cluster.gateways[0].signal("CONT");
    keyed.wait_for_score(keyed.key(), Ok(original)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_and_a_dead_etcd_are_named() {
    let mut keyed = KeyedCluster::start().await;
    let score = keyed.score(keyed.key()).await.unwrap().unwrap();
    let limited = keyed.at_etcd("keys create --tenant run --budget 4000/day").unwrap();
    keyed.wait_for_score(&limited, Ok(score)).await;

    keyed.cluster.etcd.set_full(true).await;
    keyed.wait_for_fault("etcd is full");
    let refusal = loop {
        if let Err(status) = keyed.score(&limited).await {
            break status;
        }
    };
    assert!(refusal.message().contains("because etcd is full"), "{refusal}");

    keyed.cluster.etcd.set_full(false).await;
    keyed.wait_for_score(&limited, Ok(score)).await;

    keyed.cluster.etcd.kill(0);
    keyed.wait_for_fault("etcd cannot be reached");
    assert_eq!(keyed.score(keyed.key()).await.unwrap(), Some(score));
}
