//! Tests two models on the same cores: one worker process with a replica of each, under load from two tenants.

use std::path::Path;
use std::time::Duration;

use discovery::etcd_cluster::EtcdCluster;
use proto::v1 as wire;
use tests::golden;
use tokio::task::JoinSet;

use super::flood::{tenant_request, unique_conversation};
use super::processes::{STEP_TOKENS, ServiceProcess, dial, free_port};
use crate::support::assay::{assay, golden_rows, messages, score, wait_until};
use crate::support::golden::check_scores;
use crate::support::up::get;

const MODELS: [&str; 2] = ["gemma2-v4", "qwen3"];
/// Conversations in a request: about a step.
const REQUEST_CONVERSATIONS: usize = 60;
/// Time limit for computing the measured steps.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(300);

/// The steps that a model has computed so far.
#[derive(Clone, Copy)]
struct StepTotals {
    count: f64,
    seconds: f64,
}

/// Sends requests for a model without a pause, from a number of clients.
async fn start_flood(
    clients: &mut JoinSet<()>,
    endpoint: &str,
    model: &'static str,
    tenant: &'static str,
    count: usize,
) {
    for _ in 0..count {
        let mut client = dial(endpoint.to_owned()).await.unwrap();
        clients.spawn(async move {
            loop {
                let options = Some(wire::Options { model: model.to_owned(), ..wire::Options::default() });
                let items = (0..REQUEST_CONVERSATIONS).map(|_| unique_conversation()).collect();
                let response =
                    client.score(tenant_request(tenant, wire::ScoreRequest { items, options })).await.unwrap();
                assert!(response.into_inner().items.iter().all(|item| item.results[0].status() == wire::Status::Ok));
            }
        });
    }
}

/// Reads the totals of each model from the worker's metrics.
fn step_totals(http: &str) -> [StepTotals; 2] {
    let metrics = get(http, "/metrics", "assay").1;
    let value = |model: &str, kind: &str| {
        let name = format!("assay_shard_step_seconds_{kind}{{replica=\"a:{model}\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap_or_default()
    };
    MODELS.map(|model| StepTotals { count: value(model, "count"), seconds: value(model, "sum") })
}

/// Checks the scores of both models under a flood. Returns the seconds that each has computed, until both have
/// finished this number of steps.
async fn flood_two_models(steps: f64) -> [f64; 2] {
    let etcd = EtcdCluster::start(1).await;
    let folder = tempfile::tempdir().unwrap();
    let write_config = |service: &str, model_settings: &str| {
        let models = MODELS.map(|model| format!("[[models]]\nmodel = {:?}\n{model_settings}", golden(model)));
        let file = folder.path().join(service);
        std::fs::write(&file, models.concat()).unwrap();
        file.display().to_string()
    };
    let registry = etcd.endpoint(0);
    let port = free_port();
    let http = free_port();

    let file = write_config("shard.toml", "");
    let line = format!(
        "shard --config {file} --replica a --threads 1 --max-batch-tokens {STEP_TOKENS} --listen 127.0.0.1:0 \
         --http 127.0.0.1:{http} --etcd {registry}"
    );
    let _shard = ServiceProcess::start("shard", &line, folder.path());

    let file = write_config("gateway.toml", &format!("max_length = {STEP_TOKENS}\n"));
    let line = format!("gateway --config {file} --listen 127.0.0.1:{port} --http none --etcd {registry}");
    let _gateway = ServiceProcess::start("gateway", &line, folder.path());

    let endpoint = format!("http://127.0.0.1:{port}");
    let http = format!("127.0.0.1:{http}");
    let assert_golden_scores = || {
        for model in MODELS {
            let rows = golden_rows(model);
            let scored = score(Path::new(model), &["--endpoint", &endpoint, "--retry-for", "60s"], messages(&rows));
            check_scores(model, &scored.all_scores(), &rows);
        }
    };
    tokio::task::block_in_place(assert_golden_scores);

    let mut clients = JoinSet::new();
    start_flood(&mut clients, &endpoint, MODELS[0], "many", 12).await;
    start_flood(&mut clients, &endpoint, MODELS[1], "few", 4).await;
    let wait_for_steps = |since: [StepTotals; 2], count: f64| {
        let computed = || step_totals(&http).iter().zip(since).all(|(now, since)| now.count - since.count > count);
        tokio::task::block_in_place(|| wait_until("the models compute", MEASURE_TIMEOUT, computed));
        step_totals(&http)
    };
    let before = wait_for_steps(step_totals(&http), 10.0);
    tokio::task::block_in_place(assert_golden_scores);
    let after = wait_for_steps(before, steps);

    assert!(clients.try_join_next().is_none(), "a client has failed");

    let status = tokio::task::block_in_place(|| assay(&["status", "--endpoint", &endpoint], b"").stdout);
    assert!(MODELS.iter().all(|model| status.contains(&format!("a:{model}"))), "{status}");
    [0, 1].map(|model| after[model].seconds - before[model].seconds)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_models_on_the_same_cores_give_their_scores_under_a_flood() {
    flood_two_models(10.0).await;
}

mod timed {
    #[tokio::test(flavor = "multi_thread")]
    async fn two_models_on_the_same_cores_share_the_time() {
        let [many, few] = super::flood_two_models(100.0).await;
        println!("{many:.2} s for 12 clients of one model, {few:.2} s for 4 clients of the other");
        assert!((0.6..1.6).contains(&(many / few)), "the models do not share the time: {many:.2} s and {few:.2} s");
    }
}
