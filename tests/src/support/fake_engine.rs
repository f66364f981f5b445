//! An imitation of vLLM with the tokenizer of the golden language model, and with faults on demand.
//!
//! It reads the first word of a question. For a number it gives the first label [`probability`], but only at the right
//! place. For `vague` it writes no label, for `silent` it ends inside its thinking, and for `endless` it never ends.
//! With a [`Head`], it is a reward model too.

use std::collections::{HashMap, HashSet};
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use prompt::Encoder;
use runtime::axum::extract::{ConnectInfo, State};
use runtime::axum::http::{HeaderMap, StatusCode};
use runtime::axum::response::{IntoResponse as _, Response};
use runtime::axum::routing::{get, post};
use runtime::axum::{self, Json, Router};
use serde_json::{Value, json};
use tests::golden;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::support::workdir::Workdir;

/// The critique of a number. It quotes a verdict before its own.
pub(crate) const CRITIQUE: &str = "Not Result: 0 but Result: 1";
/// Number of critiques that it writes at a time.
pub(crate) const SLOTS: usize = 4;

/// The wordings of a judge for it.
pub(crate) const WORDINGS: &str = "yes_no = { text = '{{ response }} |', labels = ['1', '0'] }\n\
                                   pair = { text = '{{ response_a }} {{ response_b }} |', labels = ['1', '0'] }";
pub(crate) const REASONING: &str = "reasoning = { max_tokens = 100, marker = 'Result: ', keep_critiques = true }";

/// A server that runs until it is killed or dropped.
pub(crate) struct FakeEngine {
    address: SocketAddr,
    shared: Arc<Shared>,
    runtime: Option<Runtime>,
}

/// The logit of a reward model for the ids of a conversation.
pub(crate) type Head = Box<dyn Fn(&[u32]) -> f64 + Send>;

/// Its behaviour, and what it has seen.
#[derive(Default)]
pub(crate) struct EngineState {
    /// Chooses a fault from the number in a question.
    pub(crate) fault: Option<Box<dyn FnMut(u32) -> Option<Fault> + Send>>,
    pub(crate) critique_time: Duration,
    /// Added to a probability once more with each call, like the rounding in another batch.
    pub(crate) drift: f64,
    pub(crate) key: Option<&'static str>,
    /// Number of calls beyond which it refuses, as with `--max-num-queued-reqs`.
    pub(crate) room: Option<usize>,
    /// Number of the ranks that its metrics list.
    pub(crate) data_parallel_size: usize,
    /// True if it computes nothing, not even a probe.
    pub(crate) is_hung: bool,
    /// Without it, there is no `/classify`.
    pub(crate) head: Option<Head>,
    /// Added to the scores of each pod. New connections go to the pods in turn.
    pub(crate) pod_shifts: [f64; 4],

    /// The number of each connection that has asked for a score.
    pub(crate) connections: HashMap<SocketAddr, usize>,
    pub(crate) salts: HashSet<String>,
    pub(crate) calls: u32,
    pub(crate) open_calls: usize,
    pub(crate) most_open_calls: usize,
    /// The first word of each critique's question, with the time for which it had a slot.
    pub(crate) written: Vec<(String, std::ops::Range<Instant>)>,
    /// The conversations that it has scored.
    pub(crate) classified: Vec<Vec<u32>>,
}

#[derive(Clone, Copy)]
pub(crate) enum Fault {
    Stall,
    Busy,
    Error,
    BadGateway,
    Nonsense,
    Oversize,
}

struct Shared {
    encoder: Encoder,
    slots: Semaphore,
    state: Mutex<EngineState>,
}

/// Counts a call until it ends or its connection closes.
struct OpenCall<'a>(&'a Shared);

pub(crate) fn probability(number: u32) -> f64 {
    f64::from(number + 1) / 20_000.0
}

/// Returns a folder with the rows, the judge `thinks.toml`, and `reward.toml` with these further keys.
pub(crate) fn workdir(engines: &[&FakeEngine], keys: &str, rows: impl IntoIterator<Item = Value>) -> Workdir {
    let workdir = Workdir::with_rows(rows);
    let urls: Vec<_> = engines.iter().map(|engine| engine.url()).collect();
    workdir.write("thinks.toml", &format!("{WORDINGS}\n{REASONING}"));
    workdir.write("reward.toml", &format!("model = 'judge'\njudge = 'thinks.toml'\nengine.urls = {urls:?}\n{keys}"));
    workdir
}

impl FakeEngine {
    pub(crate) fn start() -> Self {
        let files = checkpoint::locate(golden("language-model").to_str().unwrap(), &Default::default()).unwrap();
        let encoder = Encoder::new(&assembly::text_files(&files).unwrap()).unwrap();
        let shared = Arc::new(Shared { encoder, slots: Semaphore::new(SLOTS), state: Mutex::default() });

        let mut engine = Self { address: ([127, 0, 0, 1], 0).into(), shared, runtime: None };
        engine.restart();
        engine
    }

    pub(crate) fn restart(&mut self) {
        let models = json!({ "data": [{ "id": "judge", "owned_by": "vllm", "max_model_len": 131_072 }] });
        let routes = Router::new()
            .route("/v1/models", get(Json(models)))
            .route("/metrics", get(metrics))
            .route("/tokenize", post(tokenize))
            .route("/v1/completions", post(complete))
            .route("/classify", post(classify))
            .with_state(Arc::clone(&self.shared));

        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind(self.address)).unwrap();
        self.address = listener.local_addr().unwrap();
        runtime
            .spawn(async { axum::serve(listener, routes.into_make_service_with_connect_info::<SocketAddr>()).await });
        self.runtime = Some(runtime);
    }

    /// Closes its port and all connections.
    pub(crate) fn kill(&mut self) {
        self.runtime = None;
    }

    /// Takes all slots, so that no critique is written until the result is dropped.
    pub(crate) fn occupy_slots(&self) -> SemaphorePermit<'_> {
        self.runtime.as_ref().unwrap().block_on(self.shared.slots.acquire_many(SLOTS as u32)).unwrap()
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, EngineState> {
        self.shared.state()
    }

    /// Returns the number of tokens that it writes about a number.
    pub(crate) fn critique_tokens(&self) -> u64 {
        self.shared.encode(CRITIQUE).len() as u64 + 1
    }
}

async fn metrics(State(shared): State<Arc<Shared>>) -> String {
    let samples = (0..shared.state().data_parallel_size)
        .map(|rank| format!("vllm:num_requests_running{{engine=\"{rank}\"}} 0.0\n"));
    Vec::from_iter(samples).concat()
}

async fn tokenize(State(shared): State<Arc<Shared>>, headers: HeaderMap, Json(body): Json<Value>) -> Response {
    let key = headers.get("authorization").and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    if key != shared.state().key {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    Json(json!({ "tokens": shared.encode(body["prompt"].as_str().unwrap()) })).into_response()
}

async fn complete(State(shared): State<Arc<Shared>>, Json(body): Json<Value>) -> Response {
    let _open = OpenCall::new(&shared);
    shared.state().salts.extend(body["cache_salt"].as_str().map(str::to_owned));
    let ids: Vec<u32> = serde_json::from_value(body["prompt"].clone()).unwrap();
    let text = shared.encoder.decode(&ids[1..]).unwrap();
    let word = text.split(' ').next().unwrap();

    if shared.state().is_hung {
        return pending().await;
    }
    if shared.state().is_full() {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    let fault = word.parse().ok().and_then(|number| shared.state().fault.as_mut()?(number));
    let choice = match fault {
        Some(Fault::Stall) => pending().await,
        Some(Fault::Busy) => return StatusCode::SERVICE_UNAVAILABLE.into_response(),
        Some(Fault::Error) => return (StatusCode::INTERNAL_SERVER_ERROR, format!("about {text}")).into_response(),
        Some(Fault::BadGateway) => return StatusCode::BAD_GATEWAY.into_response(),
        Some(Fault::Oversize) => return " ".repeat(1 << 20).into_response(),
        Some(Fault::Nonsense) => {
            json!({ "token_ids": [u32::MAX, 4], "finish_reason": "stop", "logprobs": { "top_logprobs": [{}] } })
        }
        None if body["logprobs"].is_null() => shared.write(word, body["max_tokens"].as_u64().unwrap() as usize).await,
        None => shared.read_labels(word, &text, &body["logprob_token_ids"]),
    };
    Json(json!({ "model": "judge", "usage": { "prompt_tokens": ids.len() }, "choices": [choice] })).into_response()
}

async fn classify(
    State(shared): State<Arc<Shared>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    Json(body): Json<Value>,
) -> Response {
    shared.state().salts.extend(body["cache_salt"].as_str().map(str::to_owned));
    let ids: Vec<u32> = serde_json::from_value(body["input"].clone()).unwrap();
    let mut state = shared.state();
    let next_connection = state.connections.len();
    let pod = *state.connections.entry(peer).or_insert(next_connection) % state.pod_shifts.len();
    let Some(head) = &state.head else { return StatusCode::NOT_FOUND.into_response() };

    let logit = head(&ids) + state.pod_shifts[pod];
    let score = if body["use_activation"] == false { logit } else { 1.0 / (1.0 + (-logit).exp()) };
    let answer = json!({ "model": "judge", "usage": { "prompt_tokens": ids.len() }, "data": [{ "probs": [score] }] });
    state.classified.push(ids);
    Json(answer).into_response()
}

impl EngineState {
    fn is_full(&self) -> bool {
        self.room.is_some_and(|room| self.open_calls > room)
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, EngineState> {
        self.state.lock()
    }

    fn encode(&self, text: &str) -> Vec<u32> {
        self.encoder.encode_as_written(text, usize::MAX, &|| true).unwrap()
    }

    async fn write(&self, word: &str, max_tokens: usize) -> Value {
        let slot = self.slots.acquire().await;
        let start = Instant::now();
        let time = self.state().critique_time;
        tokio::time::sleep(time).await;
        self.state().written.push((word.to_owned(), start..Instant::now()));
        drop(slot);

        let text = match word {
            "silent" => "<think><b>1</b>".to_owned(),
            "vague" => "Result: maybe".to_owned(),
            "endless" => "Result: 1 ".repeat(max_tokens),
            _ => CRITIQUE.to_owned(),
        };
        let ids = self.encode(&(text + "<|eot_id|>"));
        let reason = if ids.len() > max_tokens { "length" } else { "stop" };
        json!({ "token_ids": ids[..ids.len().min(max_tokens)], "finish_reason": reason })
    }

    fn read_labels(&self, word: &str, text: &str, labels: &Value) -> Value {
        let state = self.state();
        let is_right_place = text.ends_with('|') || text.trim_end().ends_with("|Not Result: 0 but Result:");
        let first = match word.parse() {
            Ok(number) if is_right_place => probability(number) + state.drift * f64::from(state.calls),
            _ => 0.99,
        };
        let [yes, no] = [0, 1].map(|index| format!("token_id:{}", labels[index]));
        json!({ "logprobs": { "top_logprobs": [{ yes: first.ln(), no: (1.0 - first).ln() }] } })
    }
}

impl<'a> OpenCall<'a> {
    fn new(shared: &'a Shared) -> Self {
        let mut state = shared.state();
        state.calls += 1;
        state.open_calls += 1;
        state.most_open_calls = state.most_open_calls.max(state.open_calls);
        Self(shared)
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.0.state().open_calls -= 1;
    }
}
