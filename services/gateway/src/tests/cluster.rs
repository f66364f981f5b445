//! A gateway with fake replicas and a client.
//!
//! A test with a paused clock must send token ids. Texts go to the tokenizer's threads, and the clock would jump to the
//! call's deadline meanwhile.

use std::num::NonZeroUsize;
use std::path::Path;
use std::time::{Duration, Instant};

use discovery::Memory;
use dispatch::Routing;
use prompt::{Encoder, Sources};
use proto::v1;
use proto::v1::item::Input;
use proto::v1::reward_service_client::RewardServiceClient;
use runtime::axum::Router;
use runtime::server::ConnectionLimits as ServerLimits;
use runtime::{Ended, Network};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::transport::Channel;

use super::fake::{DIGEST, FakeReplica, VOCAB};
use crate::{Gateway, Observer, ServeError, ServedModel, ServiceLimits, ServiceOptions};

/// Maximum number of tokens of a conversation.
pub(super) const MAX_LENGTH: usize = 512;
/// A time that only a test that hangs reaches.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// A gateway that serves on a network in memory, and a client of it.
pub(super) struct TestCluster {
    /// The registry.
    pub(super) memory: Memory,
    pub(super) network: Network,
    pub(super) observer: Observer,
    /// The routes of the gateway, for HTTP requests without the network.
    pub(super) router: Router,
    pub(super) client: RewardServiceClient<Channel>,
    pub(super) channel: Channel,
    pub(super) shutdown: CancellationToken,
    pub(super) serving: JoinHandle<Result<Ended, ServeError>>,
}

/// Reads a file of the checkpoint whose tokenizer the tests use.
pub(super) fn golden(file: &str) -> Vec<u8> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/gemma2-v4");
    std::fs::read(folder.join(file)).unwrap()
}

pub(super) fn encoder() -> Encoder {
    let tokenizer = golden("tokenizer.json");
    let tokenizer_config = Some(golden("tokenizer_config.json"));
    Encoder::new(&Sources { tokenizer, tokenizer_config, vocab_size: Some(VOCAB), ..Sources::default() }).unwrap()
}

pub(super) fn model(name: &str) -> ServedModel {
    ServedModel {
        engine: None,
        name: name.to_owned(),
        aliases: vec![format!("/models/{name}")],
        adapters: Vec::new(),
        judge: None,
        rewards: Vec::new(),
        is_only_for_rewards: false,
        encoder: encoder(),
        architecture: "Gemma2".to_owned(),
        path: None,
        class_labels: None,
        pools_tokens: false,
        lengths: crate::LengthLimits::new(None, MAX_LENGTH, MAX_LENGTH),
        vocab: VOCAB,
        features: 4096,
        text_digest: DIGEST.to_owned(),
        equivalent_text_digest: String::new(),
        tool_template_digest: String::new(),
    }
}

pub(super) fn limits() -> ServiceLimits {
    ServiceLimits {
        queue_tokens: 100_000,
        queue_conversations: 1_000,
        // no score cache, so that repeated conversations reach the replicas
        score_cache: 0,
        timeout: TEST_TIMEOUT,
        tokenizer_threads: NonZeroUsize::MIN,
        ..ServiceLimits::default()
    }
}

pub(super) fn options() -> ServiceOptions {
    let routing = Routing {
        attempts: 3,
        stalled_after: TEST_TIMEOUT,
        overdue_after: TEST_TIMEOUT / 2,
        failures: 100,
        pause: Duration::from_millis(10),
        longest_pause: Duration::from_millis(10),
        prompts: 10,
    };
    ServiceOptions { limits: limits(), routing, ..ServiceOptions::new(vec![model("m")]) }
}

// === impl TestCluster ===

impl TestCluster {
    /// Starts a gateway and replicas with these names, and waits until all accept work.
    pub(super) async fn start(replicas: &[&str]) -> (Self, Vec<FakeReplica>) {
        Self::with(options(), replicas).await
    }

    /// Does the same with these options.
    pub(super) async fn with(options: ServiceOptions, replicas: &[&str]) -> (Self, Vec<FakeReplica>) {
        let memory = Memory::new();
        let network = Network::memory();
        let gateway = Gateway::start(options, memory.registry(), network.clone()).unwrap();
        let observer = gateway.observer();
        let router = gateway.routes(Default::default(), "gateway").unwrap();

        let listener = network.listen("gateway").await.unwrap();
        let server = network.server(ServerLimits::default());
        let shutdown = CancellationToken::new();
        let stop = shutdown.clone();
        let health = tonic::service::Routes::new(runtime::Health::with_services(crate::SERVICES).await.service());
        let serving = tokio::spawn(async move { gateway.serve(server, health, listener, stop).await });

        let channel = network.dial("gateway", TEST_TIMEOUT).await.unwrap();
        let client = RewardServiceClient::new(channel.clone()).max_encoding_message_size(usize::MAX);
        let cluster = Self { memory, network, observer, router, client, channel, shutdown, serving };

        let mut fakes = Vec::new();
        for name in replicas {
            let mut fake = cluster.fake(name).await;
            fake.announce().await;
            fakes.push(fake);
        }
        cluster.until(|_, ready| ready as usize == replicas.len()).await;
        (cluster, fakes)
    }

    /// Starts a replica without a record.
    pub(super) async fn fake(&self, name: &str) -> FakeReplica {
        FakeReplica::start(name, &self.memory.registry(), &self.network).await
    }

    /// Waits until the replicas, and the number of those that accept work, satisfy a condition.
    #[track_caller]
    pub(super) fn until(&self, condition: impl Fn(&[v1::ReplicaStatus], u32) -> bool) -> impl Future<Output = ()> {
        let observer = self.observer.clone();
        let location = std::panic::Location::caller();
        async move {
            let start = Instant::now();
            loop {
                let status = observer.status().await;
                let ready = status.models.iter().map(|model| model.replicas_ready).sum();
                if condition(&status.replicas, ready) {
                    return;
                }
                assert!(start.elapsed() < TEST_TIMEOUT, "{location}: {status:#?}");
                sleep(Duration::from_millis(2)).await;
            }
        }
    }

    /// Waits until a replica has this state for the gateway.
    #[track_caller]
    pub(super) fn until_state(&self, name: &'static str, state: v1::ReplicaState) -> impl Future<Output = ()> {
        self.until(move |replicas, _| replicas.iter().any(|replica| replica.name == name && replica.state() == state))
    }

    /// Waits until a replica has a reason that starts with this text.
    #[track_caller]
    pub(super) fn until_reason(&self, name: &'static str, reason: &'static str) -> impl Future<Output = ()> {
        let condition = move |replica: &v1::ReplicaStatus| {
            replica.name == name && !replica.reason.is_empty() && replica.reason.starts_with(reason)
        };
        self.until(move |replicas, _| replicas.iter().any(condition))
    }

    /// Returns the number of conversations without an answer.
    pub(super) async fn unanswered(&self) -> u64 {
        self.observer.status().await.models[0].conversations
    }

    /// Waits until this many conversations have no answer.
    pub(super) async fn until_unanswered(&self, conversations: u64) {
        let start = Instant::now();
        while self.unanswered().await != conversations {
            assert!(start.elapsed() < TEST_TIMEOUT, "{} are held", self.unanswered().await);
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// Scores items over gRPC. Returns the result of each conversation.
    pub(super) async fn score(&self, items: Vec<v1::Item>) -> Result<Vec<v1::Result>, tonic::Status> {
        let response = self.client.clone().score(v1::ScoreRequest { items, options: None }).await?;
        Ok(response.into_inner().items.into_iter().flat_map(|item| item.results).collect())
    }

    /// Returns the score of an item with one conversation, over gRPC.
    pub(super) async fn score_of(&self, item: v1::Item) -> f32 {
        self.score(vec![item]).await.unwrap()[0].score.unwrap()
    }

    /// Scores a conversation that must fail. Returns its status and error.
    #[track_caller]
    pub(super) fn score_failure(&self, timeout: Duration) -> impl Future<Output = (v1::Status, String)> {
        let mut client = self.client.clone();
        async move {
            let mut request = tonic::Request::new(v1::ScoreRequest { items: vec![ids(&[1, 2])], options: None });
            request.set_timeout(timeout);
            let response = client.score(request).await.unwrap().into_inner();

            let result = &response.items[0].results[0];
            assert_eq!(result.score, None);
            (result.status(), result.error.clone())
        }
    }
}

/// Waits until a condition is true.
#[track_caller]
pub(super) fn until(mut condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
    let location = std::panic::Location::caller();
    async move {
        let start = Instant::now();
        while !condition() {
            assert!(start.elapsed() < TEST_TIMEOUT, "{location}: never");
            sleep(Duration::from_millis(2)).await;
        }
    }
}

/// Waits for a future with the clock paused. Timers then fire in order, and only when no task has work.
pub(super) async fn with_paused_clock<T>(future: impl Future<Output = T>) -> T {
    tokio::time::pause();
    let output = future.await;
    tokio::time::resume();
    output
}

/// Lets all other tasks run until they wait, in a test whose clock is not paused.
pub(super) async fn until_idle() {
    with_paused_clock(async { sleep(Duration::from_millis(50)).await }).await;
}

/// Returns the code and the message of a call that has failed.
#[track_caller]
pub(super) fn code<T: std::fmt::Debug>(result: Result<T, tonic::Status>) -> (Code, String) {
    let status = result.unwrap_err();
    (status.code(), status.message().to_owned())
}

// === items ===

pub(super) fn item(input: Input) -> v1::Item {
    input.into()
}

pub(super) fn text(text: &str) -> v1::Item {
    item(Input::Text(text.to_owned()))
}

pub(super) fn ids(ids: &[u32]) -> v1::Item {
    item(Input::TokenIds(v1::TokenIds { ids: ids.to_vec() }))
}

pub(super) fn turns(turns: &[(&str, &str)]) -> v1::Messages {
    let message = |role: &str, content: &str| v1::Message {
        role: role.to_owned(),
        content: content.to_owned(),
        ..v1::Message::default()
    };
    v1::Messages { messages: turns.iter().map(|(role, content)| message(role, content)).collect() }
}

pub(super) fn conversation(prompt: &str, response: &str) -> v1::Item {
    item(Input::Messages(turns(&[("user", prompt), ("assistant", response)])))
}

pub(super) fn group(prompt: &str, responses: &[&str]) -> v1::Item {
    let prompt = Some(v1::group::Prompt::Text(prompt.to_owned()));
    item(Input::Group(v1::Group {
        prompt,
        responses: responses.iter().map(|response| (*response).to_owned()).collect(),
    }))
}
