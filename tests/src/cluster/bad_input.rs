//! A smoke test of invalid requests and defective replicas over real processes. Each RPC and the HTTP API refuse an
//! invalid request. Replicas that compute something else than the gateway's model give no score. A valid request still
//! gets the golden score.
//!
//! `services/gateway/src/tests/bad_input.rs` tests all kinds of invalid requests inside one process.

use std::path::Path;
use std::time::{Duration, Instant};

use discovery::etcd_cluster::EtcdCluster;
use proto::inference::ModelInferRequest;
use proto::inference::grpc_inference_service_client::GrpcInferenceServiceClient;
use proto::tei::v1::PredictRequest;
use proto::tei::v1::predict_client::PredictClient;
use proto::v1 as wire;
use serde_json::json;
use tempfile::TempDir;
use tests::golden;
use tonic::{Code, Request};
use wire::item::Input;
use wire::status_service_client::StatusServiceClient;
use wire::{ReplicaState, Status};

use super::processes::{MODEL, START_TIMEOUT, STEP_TOKENS, ServiceProcess, dial, free_port};
use crate::support::assay::{golden_rows, token_ids};
use crate::support::http::post;
use crate::support::{broken_model, replica};

/// A token for which one rank of `rows` has another embedding.
const DAMAGED_TOKEN: u32 = 64;
/// The deadline for requests that no replica can compute.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The test's processes. The gateway serves the same model under several names. The replicas of all names but `good`
/// have a defect.
struct BadInputCluster {
    address: String,
    shards: Vec<ServiceProcess>,
    _gateway: ServiceProcess,
    _etcd: EtcdCluster,
    _folders: Vec<TempDir>,
}

// === impl BadInputCluster ===

impl BadInputCluster {
    async fn start() -> Self {
        let etcd = EtcdCluster::start(1).await;
        let folder = tempfile::tempdir().unwrap();

        let overflowing = broken_model::with_overflowing_head(MODEL);
        let other_embedding = broken_model::with_another_embedding(MODEL, DAMAGED_TOKEN.into());
        let other_tokenizer = broken_model::with_another_tokenizer(MODEL);
        let other_norm = broken_model::with_another_norm(MODEL);
        let intact = golden(MODEL);

        let shard = |model: &str, ranks: &str, world_size: usize, checkpoint: &Path| {
            let line = format!(
                "shard --model {} --name {model} --replica {model} --tensor-parallel {world_size} --ranks {ranks} \
                 --threads 1 --max-batch-tokens {STEP_TOKENS} --listen 127.0.0.1:0 --etcd {}",
                checkpoint.display(),
                etcd.endpoint(0)
            );
            ServiceProcess::start(&format!("{model}-{}", ranks.replace("..", "-")), &line, folder.path())
        };
        let shards = vec![
            shard("good", "0..2", 2, &intact),
            shard("infinite", "0..1", 1, overflowing.path()),
            shard("rows", "0..1", 2, &intact),
            shard("rows", "1..2", 2, other_embedding.path()),
            shard("norms", "0..1", 2, &intact),
            shard("norms", "1..2", 2, other_norm.path()),
            shard("text", "0..1", 1, other_tokenizer.path()),
        ];

        let config = folder.path().join("gateway.toml");
        let model_section =
            |name| format!("[[models]]\nmodel = {intact:?}\nname = \"{name}\"\nmax_length = {STEP_TOKENS}\n");
        let models: String = ["good", "infinite", "rows", "norms", "text"].map(model_section).concat();
        let pauses = "[routing]\npause = \"50ms\"\nlongest_pause = \"100ms\"\n";
        std::fs::write(&config, format!("http = \"none\"\n{pauses}{models}")).unwrap();
        let address = format!("127.0.0.1:{}", free_port());
        let line = format!("gateway --config {} --listen {address} --etcd {}", config.display(), etcd.endpoint(0));
        let gateway = ServiceProcess::start("gateway", &line, folder.path());

        let folders = vec![folder, overflowing, other_embedding, other_tokenizer, other_norm];
        let cluster = Self { address, shards, _gateway: gateway, _etcd: etcd, _folders: folders };
        cluster.wait_until_settled().await;
        cluster
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Waits until every replica has reached its expected state.
    async fn wait_until_settled(&self) {
        let deadline = Instant::now() + START_TIMEOUT;
        let ready = ["good", "infinite"].map(|name| (name, ReplicaState::Ready));

        loop {
            let replicas = self.replicas().await;
            let has_state =
                |(name, state)| replicas.iter().any(|replica| replica.name == name && replica.state() == state);
            let refused = self.shards.iter().filter(|shard| shard.log().contains("model.safetensors differs"));
            // both ranks of `rows` and of `norms` name the file
            if refused.count() == 4 && ready.into_iter().all(has_state) && has_state(("text", ReplicaState::Refused)) {
                return;
            }
            assert!(Instant::now() < deadline, "{replicas:#?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the state of the replicas; empty until the gateway has started.
    async fn replicas(&self) -> Vec<wire::ReplicaStatus> {
        let Ok(mut client) = StatusServiceClient::connect(self.url()).await else { return Vec::new() };
        client.get_status(wire::GetStatusRequest {}).await.unwrap().into_inner().replicas
    }

    /// Scores a conversation.
    async fn score(&self, model: &str, ids: &[u32], timeout: Duration) -> wire::Result {
        let mut request = Request::new(wire::ScoreRequest { items: vec![item_of_ids(ids)], options: options(model) });
        request.set_timeout(timeout);
        let response = dial(self.url()).await.unwrap().score(request).await.unwrap().into_inner();
        response.items[0].results[0].clone()
    }

    /// Checks that valid requests get the golden score.
    async fn assert_golden_score(&self) {
        let sequence = token_ids(&golden_rows(MODEL)[2]);
        let golden = replica::scores(&replica::load(MODEL, 2, 1), &[sequence.clone().into()])[0];

        let result = self.score("good", &sequence, START_TIMEOUT).await;
        assert_eq!(result.score.map(f32::to_bits), Some(golden.to_bits()), "{result:?}");
    }
}

fn options(model: &str) -> Option<wire::Options> {
    Some(wire::Options { model: model.to_owned(), ..wire::Options::default() })
}

fn item_of_ids(ids: &[u32]) -> wire::Item {
    wire::Item::from(Input::TokenIds(wire::TokenIds { ids: ids.to_vec() }))
}

/// Returns the code of a call that must fail.
fn error_code<T: std::fmt::Debug>(result: Result<T, tonic::Status>) -> Code {
    result.unwrap_err().code()
}

// === tests ===

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_and_bad_replicas_get_no_score_and_the_cluster_goes_on() {
    let cluster = BadInputCluster::start().await;
    cluster.assert_golden_score().await;

    // each API refuses an invalid request
    let mut client = dial(cluster.url()).await.unwrap();
    let no_items = wire::ScoreRequest { items: Vec::new(), options: options("good") };
    assert_eq!(error_code(client.score(no_items).await), Code::InvalidArgument);
    let no_items = wire::TokenizeRequest { items: Vec::new(), options: options("good") };
    assert_eq!(error_code(client.tokenize(no_items).await), Code::InvalidArgument);
    let no_item = wire::ScoreStreamRequest { id: 1, item: None, options: options("good") };
    let mut responses = client.score_stream(tokio_stream::once(no_item)).await.unwrap().into_inner();
    let answer = responses.message().await.unwrap().unwrap();
    assert_eq!(answer.item.unwrap().results[0].status(), Status::Invalid);

    let mut inference = GrpcInferenceServiceClient::connect(cluster.url()).await.unwrap();
    assert_eq!(error_code(inference.model_infer(ModelInferRequest::default()).await), Code::InvalidArgument);
    let mut predict = PredictClient::connect(cluster.url()).await.unwrap();
    assert_eq!(error_code(predict.predict(PredictRequest::default()).await), Code::InvalidArgument);
    for (path, body) in [("/assay/v1/score", json!({})), ("/get_reward", json!({ "query": 7 }))] {
        let (status, answer) = post(&cluster.address, path, &body);
        assert_eq!(status, 400, "{path}: {answer}");
    }

    // no defective replica gives a score
    for (model, status, error) in [
        ("infinite", Status::Internal, "finite"),
        ("rows", Status::Unavailable, "no replica of the model is"),
        ("norms", Status::Unavailable, "no replica of the model is"),
        ("text", Status::Unavailable, "a different config, tokenizer or template"),
    ] {
        let timeout = if status == Status::Unavailable { SHORT_TIMEOUT } else { START_TIMEOUT };
        let result = cluster.score(model, &[2, 6, DAMAGED_TOKEN], timeout).await;
        assert_eq!((result.status(), result.score), (status, None), "{model}: {result:?}");
        assert!(result.error.contains(error), "{model}: {result:?}");
    }

    cluster.assert_golden_score().await;
    let models = client.list_models(wire::ListModelsRequest::default()).await.unwrap().into_inner().models;
    let ready: Vec<_> = models.iter().map(|model| (&*model.name, model.replicas_ready)).collect();
    assert_eq!(ready, [("good", 1), ("infinite", 1), ("norms", 0), ("rows", 0), ("text", 0)]);
}
