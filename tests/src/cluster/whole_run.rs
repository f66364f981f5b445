//! Tests that each of three gateways shows a whole run, while one of them is killed and restarted.

use serde_json::{Value, json};

use super::processes::{ClusterShape, ProcessCluster, START_TIMEOUT, run_with_key};
use crate::support::assay::wait_until;
use crate::support::http::post;

/// Scores some groups, and adds their scores to those that clients have got.
fn score(cluster: &ProcessCluster, gateway: usize, scores: &mut Vec<f64>) {
    let group = |number| json!({ "prompt": format!("{number}?"), "responses": ["Yes.", "No."] });
    let body = json!({ "items": Vec::from_iter((scores.len()..).take(gateway + 2).map(group)) });
    let response = post(&format!("127.0.0.1:{}", cluster.ports[gateway]), "/assay/v1/score", &body).1;
    let results = response["items"].as_array().unwrap().iter().flat_map(|item| item["results"].as_array().unwrap());
    scores.extend(results.map(|result| result["score"].as_f64().unwrap()));
}

fn status(cluster: &ProcessCluster, gateway: usize, flags: &str) -> String {
    run_with_key("", &format!("status --endpoint {}{flags}", cluster.endpoint(gateway))).unwrap()
}

fn check_shown(cluster: &ProcessCluster, gateways: &[usize], killed: usize, scores: &[f64]) {
    let mean = scores.iter().sum::<f64>() / scores.len() as f64;
    for &gateway in gateways {
        let usage = || status(cluster, gateway, " --json").parse::<Value>().unwrap()["usage"][0].take();
        wait_until("all scores are shown", START_TIMEOUT, || usage()["run"]["spread"]["scores"] == scores.len());

        let usage = usage();
        for spread in [&usage["run"]["spread"], &usage["lately"], &usage["generations"][0]] {
            assert!(
                spread["scores"] == scores.len() && (spread["mean"].as_f64().unwrap() - mean).abs() < 1e-6,
                "{usage}"
            );
        }
        assert_eq!(usage["run"]["unreachable_gateways"].as_array().unwrap().len(), killed, "{usage}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_gateway_shows_the_count_and_the_mean_of_the_clients() {
    let shape = ClusterShape { gateways: 3, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let mut cluster = ProcessCluster::start(1, &shape).await;
    let mut scores = Vec::new();
    (0..3).for_each(|gateway| score(&cluster, gateway, &mut scores));
    check_shown(&cluster, &[0, 1, 2], 0, &scores);

    cluster.gateways[1].signal("KILL");
    let warning = format!("127.0.0.1:{} became unreachable", cluster.ports[1]);
    wait_until("it is named", START_TIMEOUT, || status(&cluster, 0, "").contains(&warning));
    cluster.gateways[1].restart();
    cluster.wait_until_complete(START_TIMEOUT).await;
    score(&cluster, 1, &mut scores);
    check_shown(&cluster, &[0, 1, 2], 1, &scores);

    // a gateway that shuts down loses nothing
    score(&cluster, 2, &mut scores);
    cluster.gateways[2].signal("TERM");
    cluster.gateways[2].wait();
    check_shown(&cluster, &[0, 1], 1, &scores);
}
