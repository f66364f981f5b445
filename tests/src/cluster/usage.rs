//! Tests that monthly usage and budgets hold over two gateways, their restarts, and a loss of etcd's data.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tonic::Code;

use super::processes::{ClusterShape, ExtraSettings, MODEL, ProcessCluster, START_TIMEOUT, run_with_key};
use super::tenants::{KEYS_IN_REGISTRY, create_key, hundreds, score_call};
use crate::support::assay::{assay, wait_until};

/// Starts two gateways and a replica. The cluster's own key sees all tenants.
async fn start_with_keys<const N: usize>(lines: [&str; N]) -> (ProcessCluster, [String; N]) {
    let shape = ClusterShape { gateways: 2, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let mut cluster = ProcessCluster::launch(1, &shape, ExtraSettings::for_gateways(KEYS_IN_REGISTRY)).await;
    let keys = lines.map(|line| create_key(&cluster, line));
    cluster.key = Some(create_key(&cluster, "--tenant admin --sees-all"));
    cluster.wait_until_complete(START_TIMEOUT).await;
    (cluster, keys)
}

async fn restart_gateways(cluster: &mut ProcessCluster, signal: &str) {
    for gateway in 0..2 {
        cluster.gateways[gateway].signal(signal);
        cluster.gateways[gateway].restart();
        cluster.wait_until_complete(START_TIMEOUT).await;
    }
}

fn at_etcd(cluster: &ProcessCluster, line: &str) -> String {
    run_with_key("", &format!("{line} --config {}", cluster.config("gateway").display())).unwrap()
}

/// Scores this many hundreds of tokens, and retries while the gateway lacks a lease. Returns the tokens.
async fn spend(cluster: &ProcessCluster, gateway: usize, key: &str, count: usize) -> u64 {
    let start = Instant::now();
    loop {
        match score_call(&cluster.endpoint(gateway), key, hundreds(count)).await {
            Ok(tokens) => return tokens,
            Err(status) => assert!(start.elapsed() < START_TIMEOUT, "{status}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the tenant, key, model and tokens of each total that a key sees.
fn report(cluster: &ProcessCluster, gateway: usize, key: &str) -> Vec<Value> {
    let month = gateway::tenants::current_time().month();
    let line = format!("usage --month {month} --json --endpoint {}", cluster.endpoint(gateway));
    wait_until("the usage is loaded", START_TIMEOUT, || run_with_key(key, &line).is_ok());

    let report: Value = run_with_key(key, &line).unwrap().parse().unwrap();
    let totals = report["usage"].as_array().unwrap().iter();
    totals.map(|total| json!([total["tenant"], total["key"], total["model"], total["tokens"]])).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_report_of_the_month_equals_the_tokens_that_clients_counted() {
    let (mut cluster, keys) = start_with_keys(["--tenant a --id a1", "--tenant a --id a2", "--tenant b --id b1"]).await;
    let mut counted = [0; 3];
    let mut score_everywhere = async |cluster: &ProcessCluster| {
        for (index, key) in keys.iter().enumerate() {
            counted[index] += spend(cluster, 0, key, index + 1).await + spend(cluster, 1, key, 1).await;
        }
    };

    score_everywhere(&cluster).await;
    restart_gateways(&mut cluster, "TERM").await;
    score_everywhere(&cluster).await;

    cluster.etcd.return_empty().await;
    // each gateway reports the keys and the usage
    for gateway in &cluster.gateways {
        wait_until("the loss is noticed", START_TIMEOUT, || {
            ["tenants/keys", "tenants/usage"].iter().all(|folder| gateway.log().contains(folder))
        });
    }
    score_everywhere(&cluster).await;
    let list = ["keys", "list", "--etcd", &cluster.etcd.endpoints()[0]];
    wait_until("the list warns", START_TIMEOUT, || assay(&list, b"").stderr.contains("etcd has lost data"));
    let settle = format!("settle --config {}", cluster.config("gateway").display());
    wait_until("it is settled", 2 * START_TIMEOUT, || run_with_key("", &settle).is_ok());

    restart_gateways(&mut cluster, "TERM").await;
    restart_gateways(&mut cluster, "KILL").await;
    let expected = [
        json!(["a", "a1", MODEL, counted[0]]),
        json!(["a", "a2", MODEL, counted[1]]),
        json!(["b", "b1", MODEL, counted[2]]),
    ];
    assert_eq!(report(&cluster, 0, cluster.key.as_ref().unwrap()), expected);
    assert_eq!(report(&cluster, 1, &keys[0]), expected[..2]);
}

/// `make test-upgrade` starts the first gateways from the released program.
#[tokio::test(flavor = "multi_thread")]
async fn budgets_outlast_a_rolling_restart_and_can_be_raised() {
    let lines = ["--tenant solo --id solo --budget 1000/month", "--tenant r&d", "--tenant r&d"];
    let (mut cluster, [solo, first, second]) = start_with_keys(lines).await;
    at_etcd(&cluster, "keys update --tenant r&d --budget 1000/month");
    tokio::join!(spend(&cluster, 0, &solo, 5), spend(&cluster, 1, &solo, 2));
    restart_gateways(&mut cluster, "TERM").await;
    spend(&cluster, 0, &first, 8).await;

    for (key, owner) in [(&solo, "the key solo"), (&second, "the tenant r&d")] {
        let refused = score_call(&cluster.endpoint(1), key, hundreds(9)).await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert!(refused.message().starts_with(&format!("{owner} is limited to 1000 tokens a month")), "{refused}");
    }
    let status = run_with_key(&solo, &format!("status --endpoint {}", cluster.endpoint(1))).unwrap();
    assert!(status.contains("exhausted"), "{status}");
    let check = format!("check --endpoint {}", cluster.endpoint(0));
    wait_until("the other gateway knows it", START_TIMEOUT, || {
        run_with_key(&solo, &check)
            .unwrap_or_else(|printed| printed)
            .contains("the budget of the key solo has too few tokens for a call")
    });

    at_etcd(&cluster, "keys update solo --budget 2000/month");
    at_etcd(&cluster, "keys update --tenant r&d --budget 2000/month");
    tokio::join!(spend(&cluster, 1, &solo, 9), spend(&cluster, 1, &second, 9));

    // gateways also return their leases of a budget that is lifted for a while
    at_etcd(&cluster, "keys update solo --unset budget");
    for gateway in &mut cluster.gateways {
        gateway.signal("TERM");
        gateway.wait();
    }
    at_etcd(&cluster, "keys update solo --budget 2000/month");
    let listed: Value = at_etcd(&cluster, "keys list --json").parse().unwrap();
    let balances = [0, 1].map(|index| ["spent", "remaining"].map(|field| &listed["budgets"][index][field]));
    assert_eq!(json!(balances), json!([[1600, 400], [1700, 300]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_gateways_hold_little_of_a_budget_and_the_status_shows_it() {
    let (mut cluster, [key]) = start_with_keys(["--tenant lab --budget 100000/month"]).await;
    tokio::join!(spend(&cluster, 0, &key, 1), spend(&cluster, 1, &key, 1));
    restart_gateways(&mut cluster, "KILL").await;

    let status = format!("status --endpoint {}", cluster.endpoint(0));
    wait_until("the status shows the reserves", START_TIMEOUT, || {
        run_with_key(&key, &status).is_ok_and(|printed| printed.contains("absent gateways hold"))
    });
    let listed: Value = at_etcd(&cluster, "keys list --json").parse().unwrap();
    let [spent, held, remaining] =
        ["spent", "held_by_absent", "remaining"].map(|field| listed["budgets"][0][field].as_u64().unwrap());
    assert!((1..=2_000).contains(&held) && spent + held + remaining == 100_000, "{listed}");
}
