//! A fake gateway with configurable behaviour. It records the requests that it receives.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use proto::v1;
use proto::v1::group::Prompt;
use proto::v1::item::Input;
use proto::v1::reward_service_server::{RewardService, RewardServiceServer};
use proto::v1::status_service_server::{StatusService, StatusServiceServer};
use runtime::Network;
use runtime::server::ConnectionLimits;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use tonic_types::{ErrorDetails, StatusExt as _};

/// The behaviour of a fake gateway.
#[derive(Clone)]
pub(crate) struct Behaviour {
    /// Number of items that are collected and then answered in reverse order.
    pub(crate) reversed_batch: usize,
    /// Number of responses after which each stream breaks. Later streams do not break.
    pub(crate) break_after: VecDeque<usize>,
    /// Responds to each item first that no replica is available.
    pub(crate) first_unavailable: bool,
    /// Responds to all items that no replica is available.
    pub(crate) never_available: bool,
    /// Never responds on streams.
    pub(crate) silent: bool,
    /// Number of responses after which streams stay silent.
    pub(crate) max_responses: u64,
    /// Number of calls that are refused because the queue is full.
    pub(crate) queue_full_calls: u64,
    /// Duration of a call.
    pub(crate) delay: Duration,
    /// The status with which streams are refused.
    pub(crate) stream_refusal: Option<Status>,
    /// The status with which calls are refused.
    pub(crate) call_refusal: Option<Status>,
    /// Number of ready replicas of each model.
    pub(crate) ready_replicas: u32,
    /// The served models.
    pub(crate) models: Vec<&'static str>,
    /// Maximum message size to report; 0 to report none.
    pub(crate) max_message_bytes: u64,
    /// Number of responses after which other weights are served. After half of them, only the generation changes.
    pub(crate) upgraded_after: Option<u64>,
}

/// The recorded requests of a fake gateway.
#[derive(Default)]
pub(crate) struct RecordedRequests {
    /// The ids of each stream's items, in order.
    pub(crate) streams: Vec<Vec<u64>>,
    /// The options of each stream's first item.
    pub(crate) options: Vec<Option<v1::Options>>,
    /// The tenants of the requests.
    pub(crate) tenants: Vec<String>,
    /// The deadlines of the requests.
    pub(crate) timeouts: Vec<String>,
    /// The places of the requests in their sequence.
    pub(crate) sequence_headers: Vec<String>,
    /// Number of responses.
    pub(crate) responses: u64,
    refused: HashSet<u64>,
}

/// A fake gateway on its own threads. Dropping it breaks its connections.
pub(crate) struct FakeGateway {
    pub(crate) address: String,
    notes: Arc<Mutex<RecordedRequests>>,
    runtime: Option<Runtime>,
}

#[derive(Clone)]
struct Service {
    behaviour: Arc<Mutex<Behaviour>>,
    notes: Arc<Mutex<RecordedRequests>>,
    status_reads: Arc<AtomicU64>,
}

/// Items that arrive within this time are answered together.
const BATCH_WINDOW: Duration = Duration::from_millis(100);

// === impl Behaviour ===

impl Default for Behaviour {
    fn default() -> Self {
        Self {
            reversed_batch: 1,
            max_responses: u64::MAX,
            break_after: VecDeque::new(),
            first_unavailable: false,
            never_available: false,
            silent: false,
            queue_full_calls: 0,
            delay: Duration::ZERO,
            stream_refusal: None,
            call_refusal: None,
            ready_replicas: 1,
            models: vec!["fake"],
            max_message_bytes: 0,
            upgraded_after: None,
        }
    }
}

// === impl FakeGateway ===

impl FakeGateway {
    pub(crate) fn start(behaviour: Behaviour) -> Self {
        Self::start_at("127.0.0.1:0", behaviour)
    }

    pub(crate) fn start_at(address: &str, behaviour: Behaviour) -> Self {
        let runtime = Runtime::new().unwrap();
        let notes = Arc::<Mutex<RecordedRequests>>::default();
        let behaviour = Arc::new(Mutex::new(behaviour));
        let service = Service { behaviour, notes: Arc::clone(&notes), status_reads: Arc::default() };

        let network = Network::tcp(None, None);
        let listener = runtime.block_on(network.listen(address)).unwrap();
        let address = listener.address().to_owned();
        let routes =
            Routes::new(RewardServiceServer::new(service.clone())).add_service(StatusServiceServer::new(service));
        let server = network.server(ConnectionLimits::default());
        runtime.spawn(server.serve(listener, routes.into_axum_router(), CancellationToken::new()));
        Self { address, notes, runtime: Some(runtime) }
    }

    pub(crate) fn recorded(&self) -> MutexGuard<'_, RecordedRequests> {
        self.notes.lock()
    }
}

impl Drop for FakeGateway {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

// === answers ===

/// Returns the score of a conversation, which depends on its last text, a number.
pub(crate) fn score_of(text: &str) -> Option<f32> {
    text.parse::<f32>().ok().map(|number| number / 10.0)
}

fn result(text: &str) -> v1::Result {
    let tokens = text.len() as u32;
    let base = v1::Result { tokens, generation: 1, fingerprint: "finger".to_owned(), ..v1::Result::default() };
    let Some(score) = score_of(text) else {
        let message = format!("{text:?} is no number");
        let error = format!("item: {message}");
        let problem = Some(v1::Problem { message, ..v1::Problem::default() });
        return v1::Result { status: v1::Status::Invalid.into(), error, problem, ..v1::Result::default() };
    };
    v1::Result { status: v1::Status::Ok.into(), score: Some(score), computed_tokens: tokens, ..base }
}

/// Returns the content of a message. A message with additional fields is in `extra` as a whole.
fn content(message: &v1::Message) -> String {
    if message.extra.is_empty() {
        return message.content.clone();
    }
    let extra: serde_json::Value = serde_json::from_str(&message.extra).unwrap();
    extra["content"].as_str().unwrap().to_owned()
}

fn results(item: &v1::Item) -> v1::ItemResult {
    let results = match item.input.as_ref().unwrap() {
        Input::Text(text) => vec![result(text)],
        Input::TokenIds(ids) => vec![result(&ids.ids[0].to_string())],
        Input::Messages(conversation) => vec![result(&content(conversation.messages.last().unwrap()))],
        Input::Group(group) => {
            assert!(matches!(&group.prompt, Some(Prompt::Messages(_) | Prompt::Text(_))));
            group.responses.iter().map(|response| result(response)).collect()
        }
    };
    v1::ItemResult { results }
}

fn timing() -> Option<v1::Timing> {
    Some(v1::Timing { queue_seconds: 0.25, compute_seconds: 0.5 })
}

fn fail_all(status: v1::Status, item: &mut v1::ItemResult) {
    let problem = Some(v1::Problem { message: "no replica".to_owned(), ..v1::Problem::default() });
    for result in &mut item.results {
        *result = v1::Result { status: status.into(), problem: problem.clone(), ..v1::Result::default() };
    }
}

// === impl Service ===

impl Service {
    fn record_metadata<T>(&self, request: &Request<T>) {
        let metadata = |key: &str| request.metadata().get(key).map(|value| value.to_str().unwrap().to_owned());
        let mut notes = self.notes.lock();
        notes.tenants.extend(metadata("x-assay-tenant"));
        notes.timeouts.extend(metadata("grpc-timeout"));
        notes.sequence_headers.extend(metadata("x-assay-sequence"));
    }

    fn answer(&self, behaviour: &Behaviour, request: v1::ScoreStreamRequest) -> v1::ScoreStreamResponse {
        let v1::ScoreStreamRequest { id, item, .. } = request;
        let mut item = results(&item.unwrap());

        let mut notes = self.notes.lock();
        if behaviour.never_available || behaviour.first_unavailable && notes.refused.insert(id) {
            fail_all(v1::Status::Unavailable, &mut item);
        }
        if behaviour.upgraded_after.is_some_and(|answers| notes.responses >= answers / 2) {
            item.results.iter_mut().for_each(|result| result.generation = 2);
        }
        if behaviour.upgraded_after.is_some_and(|answers| notes.responses >= answers) {
            item.results.iter_mut().for_each(|result| result.fingerprint = "finger-2".to_owned());
        }
        notes.responses += 1;
        v1::ScoreStreamResponse { id, item: Some(item), timing: timing(), reconnect: false }
    }

    /// Handles one stream until it ends or has to break.
    async fn run(
        self,
        mut inbound: Streaming<v1::ScoreStreamRequest>,
        responses: mpsc::Sender<Result<v1::ScoreStreamResponse, Status>>,
    ) {
        let (behaviour, mut until_break, stream_index) = {
            let mut behaviour = self.behaviour.lock();
            let mut notes = self.notes.lock();
            notes.streams.push(Vec::new());
            let until_break = behaviour.break_after.pop_front();
            (behaviour.clone(), until_break, notes.streams.len() - 1)
        };
        let mut is_open = true;
        let mut waiting = Vec::new();

        while is_open {
            match tokio::time::timeout(BATCH_WINDOW, inbound.message()).await {
                Ok(Ok(Some(request))) => {
                    let mut notes = self.notes.lock();
                    if notes.streams[stream_index].is_empty() {
                        notes.options.push(request.options.clone());
                    }
                    notes.streams[stream_index].push(request.id);
                    waiting.push(request);
                    if waiting.len() < behaviour.reversed_batch {
                        continue;
                    }
                }
                Ok(_) => is_open = false,
                // tests rely on the order of the first batch, however slowly it arrives
                Err(_) if self.notes.lock().responses == 0 => continue,
                Err(_) => {}
            }

            if behaviour.silent || self.notes.lock().responses >= behaviour.max_responses {
                continue;
            }
            while let Some(request) = waiting.pop() {
                if until_break == Some(0) {
                    // streams break in two ways: with a status, and without one
                    if stream_index % 2 == 0 {
                        let _ = responses.send(Err(Status::unavailable("about to end"))).await;
                    }
                    return;
                }
                until_break = until_break.map(|until_break| until_break - 1);
                tokio::time::sleep(behaviour.delay).await;
                if responses.send(Ok(self.answer(&behaviour, request))).await.is_err() {
                    return;
                }
            }
        }
    }
}

#[tonic::async_trait]
impl RewardService for Service {
    type ScoreStreamStream = ReceiverStream<Result<v1::ScoreStreamResponse, Status>>;

    async fn score(&self, request: Request<v1::ScoreRequest>) -> Result<Response<v1::ScoreResponse>, Status> {
        self.record_metadata(&request);
        let behaviour = {
            let mut behaviour = self.behaviour.lock();
            if behaviour.queue_full_calls > 0 {
                behaviour.queue_full_calls -= 1;
                let details = ErrorDetails::with_retry_info(Some(Duration::from_millis(150)));
                return Err(Status::with_error_details(tonic::Code::ResourceExhausted, "full", details));
            }
            behaviour.clone()
        };

        if let Some(status) = behaviour.call_refusal {
            return Err(status);
        }

        tokio::time::sleep(behaviour.delay).await;
        let items = request.into_inner().items.iter().map(results).collect();
        self.notes.lock().responses += 1;
        Ok(Response::new(v1::ScoreResponse { items, timing: timing() }))
    }

    async fn score_stream(
        &self,
        request: Request<Streaming<v1::ScoreStreamRequest>>,
    ) -> Result<Response<Self::ScoreStreamStream>, Status> {
        self.record_metadata(&request);
        if let Some(status) = self.behaviour.lock().stream_refusal.clone() {
            return Err(status);
        }

        let (responses, outbound) = mpsc::channel(16);
        tokio::spawn(self.clone().run(request.into_inner(), responses));
        Ok(Response::new(ReceiverStream::new(outbound)))
    }

    async fn tokenize(&self, _: Request<v1::TokenizeRequest>) -> Result<Response<v1::TokenizeResponse>, Status> {
        Err(Status::unimplemented("nobody asks for it here"))
    }

    async fn list_models(&self, _: Request<v1::ListModelsRequest>) -> Result<Response<v1::ListModelsResponse>, Status> {
        let behaviour = self.behaviour.lock();
        let model = |name: &&str| v1::Model {
            name: (*name).to_owned(),
            max_length: 100,
            max_accepted_length: 100,
            replicas_ready: behaviour.ready_replicas,
            is_default: behaviour.models.len() == 1,
            reads_rubrics: Some(false),
            ..v1::Model::default()
        };
        let models = behaviour.models.iter().map(model).collect();
        Ok(Response::new(v1::ListModelsResponse {
            models,
            largest_message: behaviour.max_message_bytes,
            waits: Vec::new(),
        }))
    }
}

#[tonic::async_trait]
impl StatusService for Service {
    async fn get_usage(&self, _: Request<v1::GetUsageRequest>) -> Result<Response<v1::GetUsageResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn get_status(&self, _: Request<v1::GetStatusRequest>) -> Result<Response<v1::GetStatusResponse>, Status> {
        let behaviour = self.behaviour.lock();
        let reads = self.status_reads.fetch_add(1, Ordering::Relaxed);
        let model = |name: &&str| v1::ModelStatus {
            name: (*name).to_owned(),
            replicas_ready: behaviour.ready_replicas,
            tokens_per_second: 7.0,
            scored_tokens: 1000 * reads,
            ..v1::ModelStatus::default()
        };
        let replica = v1::ReplicaStatus {
            name: "replica-0".to_owned(),
            model: "fake".to_owned(),
            state: v1::ReplicaState::Ready.into(),
            world_size: 1,
            ranks: vec![v1::RankStatus { rank: 0, progress: v1::RankProgress::Serving.into() }],
            ..v1::ReplicaStatus::default()
        };
        let models = behaviour.models.iter().map(model).collect();
        let gateway = "fake-0".to_owned();
        Ok(Response::new(v1::GetStatusResponse { gateway, models, replicas: vec![replica], ..Default::default() }))
    }
}
