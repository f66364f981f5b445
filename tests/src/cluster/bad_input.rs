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

use super::processes::{MODEL, START, STEP, ServiceProcess, dial, free_port};
use super::turn;
use crate::assay::{expected, ids};
use crate::trainers::post;
use crate::{broken_model, replica};

/// A token that no golden conversation contains and that is not in an epoch's first step. One rank of `rows` has
/// another embedding for it.
const TOKEN: u32 = 64;
/// The deadline for requests that no replica can compute.
const SHORT: Duration = Duration::from_secs(2);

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
        let (infinite, row) =
            (broken_model::overflowing(MODEL), broken_model::with_another_embedding(MODEL, TOKEN.into()));
        let (text, norm) = (broken_model::with_another_tokenizer(MODEL), broken_model::with_another_norm(MODEL));
        let right = golden(MODEL);
        let shard = |model: &str, (ranks, world_size): (&str, usize), folder_of: &Path| {
            let line = format!(
                "shard --model {} --name {model} --replica {model} --tensor-parallel {world_size} --ranks {ranks} \
                 --threads 1 --max-batch-tokens {STEP} --listen 127.0.0.1:0 --etcd {}",
                folder_of.display(),
                etcd.endpoint(0)
            );
            ServiceProcess::of_line(&format!("{model}-{}", ranks.replace("..", "-")), &line, folder.path())
        };
        let shards = vec![
            shard("good", ("0..2", 2), &right),
            shard("infinite", ("0..1", 1), infinite.path()),
            shard("rows", ("0..1", 2), &right),
            shard("rows", ("1..2", 2), row.path()),
            shard("norms", ("0..1", 2), &right),
            shard("norms", ("1..2", 2), norm.path()),
            shard("text", ("0..1", 1), text.path()),
        ];
        let config = folder.path().join("gateway.toml");
        let served = |name| format!("[[models]]\nmodel = {right:?}\nname = \"{name}\"\nmax_length = {STEP}\n");
        let models: String = ["good", "infinite", "rows", "norms", "text"].map(served).concat();
        let pauses = "[routing]\npause = \"50ms\"\nlongest_pause = \"100ms\"\n";
        std::fs::write(&config, format!("http = \"none\"\n{pauses}{models}")).unwrap();
        let address = format!("127.0.0.1:{}", free_port());
        let line = format!("gateway --config {} --listen {address} --etcd {}", config.display(), etcd.endpoint(0));
        let gateway = ServiceProcess::of_line("gateway", &line, folder.path());
        let folders = vec![folder, infinite, row, text, norm];
        let cluster = Self { address, shards, _gateway: gateway, _etcd: etcd, _folders: folders };
        cluster.settle().await;
        cluster
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Waits until every replica has reached its expected state.
    async fn settle(&self) {
        let end = Instant::now() + START;
        let ready = ["good", "infinite", "rows"].map(|name| (name, ReplicaState::Ready));
        loop {
            let replicas = self.replicas().await;
            let is = |(name, state)| replicas.iter().any(|it| it.name == name && it.state() == state);
            let refused = self.shards.iter().any(|shard| shard.log().contains("they would compute another model"));
            if refused && ready.into_iter().all(is) && is(("text", ReplicaState::Refused)) {
                return;
            }
            assert!(Instant::now() < end, "{replicas:#?}");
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
        let mut request = Request::new(wire::ScoreRequest { items: vec![token_ids(ids)], options: options(model) });
        request.set_timeout(timeout);
        let response = dial(self.url()).await.unwrap().score(request).await.unwrap().into_inner();
        response.items[0].results[0].clone()
    }

    /// Checks that valid requests get the golden score.
    async fn check_good_score(&self) {
        let sequence = ids(&expected(MODEL)[2]);
        let golden = replica::scores(&replica::load(MODEL, 2, 1), &[sequence.clone().into()])[0];
        // conversations without the other embedding have the golden score, too
        for model in ["good", "rows"] {
            let result = self.score(model, &sequence, START).await;
            assert_eq!(result.score.map(f32::to_bits), Some(golden.to_bits()), "{model}: {result:?}");
        }
    }
}

fn options(model: &str) -> Option<wire::Options> {
    Some(wire::Options { model: model.to_owned(), ..wire::Options::default() })
}

fn token_ids(ids: &[u32]) -> wire::Item {
    wire::Item::from(Input::TokenIds(wire::TokenIds { ids: ids.to_vec() }))
}

/// Returns the code of a call that must fail.
fn code<T: std::fmt::Debug>(result: Result<T, tonic::Status>) -> Code {
    result.unwrap_err().code()
}

// === tests ===

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_and_bad_replicas_get_no_score_and_the_cluster_goes_on() {
    let _turn = turn().await;
    let cluster = BadInputCluster::start().await;
    cluster.check_good_score().await;

    let mut client = dial(cluster.url()).await.unwrap();
    let none = wire::ScoreRequest { items: Vec::new(), options: options("good") };
    assert_eq!(code(client.score(none).await), Code::InvalidArgument);
    let none = wire::TokenizeRequest { items: Vec::new(), options: options("good") };
    assert_eq!(code(client.tokenize(none).await), Code::InvalidArgument);
    let empty = wire::ScoreStreamRequest { id: 1, item: None, options: options("good") };
    let mut answers = client.score_stream(tokio_stream::once(empty)).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap();
    assert_eq!(answer.item.unwrap().results[0].status(), Status::Invalid);
    let mut inference = GrpcInferenceServiceClient::connect(cluster.url()).await.unwrap();
    assert_eq!(code(inference.model_infer(ModelInferRequest::default()).await), Code::InvalidArgument);
    let mut predict = PredictClient::connect(cluster.url()).await.unwrap();
    assert_eq!(code(predict.predict(PredictRequest::default()).await), Code::InvalidArgument);
    for (path, body) in [("/assay/v1/score", json!({})), ("/get_reward", json!({ "query": 7 }))] {
        let (status, answer) = post(&cluster.address, path, &body);
        assert_eq!(status, 400, "{path}: {answer}");
    }

    for (model, status, error) in [
        ("infinite", Status::Internal, "finite"),
        ("rows", Status::Internal, "computed different rows"),
        ("norms", Status::Unavailable, "no replica of the model is"),
        ("text", Status::Unavailable, "a different config, tokenizer or template"),
    ] {
        let timeout = if status == Status::Unavailable { SHORT } else { START };
        let result = cluster.score(model, &[2, 6, TOKEN], timeout).await;
        assert_eq!((result.status(), result.score), (status, None), "{model}: {result:?}");
        assert!(result.error.contains(error), "{model}: {result:?}");
    }
    cluster.check_good_score().await;
    let models = client.list_models(wire::ListModelsRequest {}).await.unwrap().into_inner().models;
    let ready: Vec<_> = models.iter().map(|it| (&*it.name, it.replicas_ready)).collect();
    assert_eq!(ready, [("good", 1), ("infinite", 1), ("norms", 0), ("rows", 1), ("text", 0)]);
}
