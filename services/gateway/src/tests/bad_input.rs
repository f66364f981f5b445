//! Tests invalid requests on every RPC. Each has its documented error code and gets no score, and a valid request right
//! after it gets the right score.
//!
//! The gateway serves the same model under several names. Only `good` has a replica without a defect.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use proto::v1::{ReplicaState, Status};
use proto::{Message, v1};
use runtime::axum::body::Body;
use runtime::axum::http::{Request, Response, StatusCode};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::transport::Channel;
use tonic::{Code, Streaming};
use tonic_types::StatusExt;
use tower::ServiceExt as _;

use super::cluster::*;
use super::fake::{FakeReplica, ReplicaBehavior, score};
use crate::{Gateway, ServiceLimits, ServiceOptions, StartError, TENANT_KEY};

const MODELS: [&str; 5] = ["good", "infinite", "none", "rows", "text"];
const RPCS: [&str; 4] = ["Score", "ScoreStream", "Tokenize", "ListModels"];
const TIMEOUT_HEADER: &str = "grpc-timeout";

/// The gateway's limit for a message, in bytes.
const MAX_MESSAGE_BYTES: usize = 512 << 10;
/// The deadline for requests that no replica can compute.
const SHORT_TIMEOUT: &str = "500m";
/// Time for a request to arrive before the call is aborted.
const ARRIVAL_TIME: Duration = Duration::from_millis(20);
/// A placeholder for bytes that are not valid UTF-8.
const NOT_UTF8: &str = "????";

/// A test case: its name, the request, and the expected responses of the four RPCs.
struct TestCase(&'static str, TestInput, [ExpectedResponse; 4]);

/// A request.
enum TestInput {
    /// Items in the request type of each RPC. `ListModels` gets those of `Score`, as unknown fields.
    Items(Vec<v1::Item>, v1::Options),
    /// The same, with `NOT_UTF8` replaced by invalid UTF-8.
    NotUtf8(Vec<v1::Item>),
    /// A valid request with an additional metadata entry.
    WithMetadata(&'static str, String),
    /// A message of these bytes, the same for all RPCs.
    Message(Vec<u8>),
    /// A raw request body, with or without valid frames.
    Frames(Vec<u8>),
}

/// An expected response.
#[derive(Debug, Clone, Copy)]
enum ExpectedResponse {
    /// The call fails with this code and a message that contains this text.
    Fails(Code, &'static str),
    /// The call succeeds. Every conversation has this status and an error that contains this text.
    Each(Status, &'static str),
    /// The call succeeds without a message.
    NoMessage,
    /// The call returns the list of models.
    ModelList,
}

use ExpectedResponse::{Each, Fails, ModelList, NoMessage};
use TestInput::{Frames, Items, NotUtf8, WithMetadata};

/// The encoded messages of a response, or its error.
type RawResponse = Result<Vec<Vec<u8>>, tonic::Status>;

/// A decoder that returns messages as they are.
struct RawDecoder;

impl Decoder for RawDecoder {
    type Item = Vec<u8>;
    type Error = tonic::Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, tonic::Status> {
        let mut message = vec![0; bytes::Buf::remaining(buf)];
        bytes::Buf::copy_to_slice(buf, &mut message);
        Ok(Some(message))
    }
}

/// Starts the gateway and its replicas. The first one is that of `good`.
async fn start() -> (TestCluster, Vec<FakeReplica>) {
    let limits = ServiceLimits { message: MAX_MESSAGE_BYTES, ..limits() };
    let options = ServiceOptions { models: MODELS.map(model).into(), limits, ..options() };
    let (cluster, mut fakes) = TestCluster::with(options, &[]).await;

    let behaviors =
        [ReplicaBehavior::Respond, ReplicaBehavior::NotFinite, ReplicaBehavior::OtherRows, ReplicaBehavior::Respond];
    for (name, behavior) in ["good", "infinite", "rows", "text"].into_iter().zip(behaviors) {
        let mut fake = cluster.fake(name).await;
        fake.configure(|served| served.model = name.to_owned());
        if name == "text" {
            fake.configure(|served| served.text_digest = "other".to_owned());
        }
        fake.set_behavior(behavior);
        fake.announce().await;
        fakes.push(fake);
    }

    cluster.until(|_, ready| ready == 3).await;
    cluster.until_state("text", ReplicaState::Refused).await;
    (cluster, fakes)
}

/// Checks that a valid request gets the right score.
async fn check_good_score(cluster: &TestCluster, after: &str) {
    let request = v1::ScoreRequest { items: vec![ids(&[2, 5, 6])], options: Some(options_of("good")) };
    let response = cluster.client.clone().score(request).await;
    let response = response.unwrap_or_else(|status| panic!("after {after}: {status}")).into_inner();
    assert_eq!(response.items[0].results[0].score, Some(score(&[2, 5, 6])), "after {after}: {response:?}");
}

// === requests ===

fn options_of(model: &str) -> v1::Options {
    v1::Options { model: model.to_owned(), ..v1::Options::default() }
}

fn messages(messages: &[(&str, &str)]) -> v1::Item {
    item(v1::item::Input::Messages(turns(messages)))
}

/// Frames a serialised message.
fn framed(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[0], &length[..], message].concat()
}

/// Serialises and frames a message.
fn frame(message: &impl Message) -> Vec<u8> {
    framed(&message.encode_to_vec())
}

fn metadata(input: &TestInput) -> Option<(&'static str, &str)> {
    match input {
        WithMetadata(key, value) => Some((*key, value.as_str())),
        Items(_, options) if ["none", "text"].contains(&&*options.model) => Some((TIMEOUT_HEADER, SHORT_TIMEOUT)),
        _ => None,
    }
}

fn body(rpc: &str, input: &TestInput) -> Vec<u8> {
    match input {
        Items(items, options) => requests(rpc, items, options),
        WithMetadata(..) => requests(rpc, &[text("hello")], &options_of("good")),
        NotUtf8(items) => {
            let mut body = requests(rpc, items, &options_of("good"));
            let start = body.windows(NOT_UTF8.len()).position(|window| window == NOT_UTF8.as_bytes()).unwrap();
            body[start..start + NOT_UTF8.len()].copy_from_slice(b"\xff\xfe\xc0\x80");
            body
        }
        TestInput::Message(message) => framed(message),
        Frames(body) => body.clone(),
    }
}

fn requests(rpc: &str, items: &[v1::Item], options: &v1::Options) -> Vec<u8> {
    let owned = items.to_vec();
    let options = Some(options.clone());
    match rpc {
        "Tokenize" => frame(&v1::TokenizeRequest { items: owned, options }),
        "ScoreStream" => {
            let request =
                |id, item: &v1::Item| v1::ScoreStreamRequest { id, item: Some(item.clone()), options: options.clone() };
            (0..).zip(items).flat_map(|(id, item)| frame(&request(id, item))).collect()
        }
        _ => frame(&v1::ScoreRequest { items: owned, options }),
    }
}

fn grpc_request(rpc: &str, metadata: Option<(&'static str, &str)>, body: Body) -> Request<tonic::body::Body> {
    let request = Request::post(format!("/assay.v1.RewardService/{rpc}"));
    let request = request.header("content-type", "application/grpc").header("te", "trailers");
    let request = metadata.into_iter().fold(request, |request, (key, value)| request.header(key, value));
    request.body(tonic::body::Body::new(body)).unwrap()
}

/// Sends a body to an RPC.
async fn call(channel: Channel, rpc: &str, metadata: Option<(&'static str, &str)>, body: Body) -> RawResponse {
    let request = grpc_request(rpc, metadata, body);
    let response = channel.oneshot(request).await.map_err(|error| tonic::Status::from_error(error.into()))?;
    read_response(response.map(Body::new)).await
}

async fn read_response(response: Response<Body>) -> RawResponse {
    // the header of a response without messages has the status
    if let Some(status) = tonic::Status::from_header_map(response.headers())
        && status.code() != Code::Ok
    {
        return Err(status);
    }

    let mut answers = Streaming::new_response(RawDecoder, response.into_body(), StatusCode::OK, None, None);
    let mut messages = Vec::new();
    while let Some(message) = answers.message().await? {
        messages.push(message);
    }
    Ok(messages)
}

/// Sends a request to an RPC.
async fn send_input(cluster: &TestCluster, rpc: &str, input: &TestInput) -> RawResponse {
    let body = Body::from_stream(tokio_stream::once(Ok::<_, Infallible>(body(rpc, input))));
    if matches!(input, WithMetadata(key, _) if *key == TIMEOUT_HEADER) {
        // a channel would end the call itself, because its deadline has passed
        let request = grpc_request(rpc, metadata(input), body);
        return read_response(cluster.router.clone().oneshot(request).await.unwrap()).await;
    }
    call(cluster.channel.clone(), rpc, metadata(input), body).await
}

// === responses ===

/// Returns the status and the error of all conversations, and the number of scores.
fn results(rpc: &str, messages: &[Vec<u8>]) -> (Vec<(Status, String)>, usize) {
    let mut results = Vec::new();
    for message in messages {
        match rpc {
            "Score" => results.extend(v1::ScoreResponse::decode(&**message).unwrap().items),
            "ScoreStream" => results.extend(v1::ScoreStreamResponse::decode(&**message).unwrap().item),
            _ => {
                let items = v1::TokenizeResponse::decode(&**message).unwrap().items;
                let tokenized = items.into_iter().flat_map(|item| item.conversations);
                return (tokenized.map(|result| (result.status(), result.error.clone())).collect(), 0);
            }
        }
    }

    let results: Vec<v1::Result> = results.into_iter().flat_map(|item| item.results).collect();
    let scores = results.iter().filter(|result| result.score.is_some()).count();
    (results.into_iter().map(|result| (result.status(), result.error)).collect(), scores)
}

fn check(case: &str, rpc: &str, answer: RawResponse, expected: ExpectedResponse) {
    let context = format!("{case}, {rpc}");
    if let Fails(code, message_part) = expected {
        let status = answer.expect_err(&context);
        assert_eq!(status.code(), code, "{context}: {status}");
        assert!(status.message().contains(message_part), "{context}: no {message_part:?} in {status}");
        return;
    }

    let messages = answer.unwrap_or_else(|status| panic!("{context}: {status}"));
    match expected {
        Each(status, message_part) => {
            let (found, scores) = results(rpc, &messages);
            assert!(!found.is_empty(), "{context}");
            let is_expected = |(found, error): &(Status, String)| *found == status && error.contains(message_part);
            assert!(found.iter().all(is_expected), "{context}: {:?}", found.iter().find(|result| !is_expected(result)));
            assert_eq!(scores, 0, "{context}");
        }
        ModelList => {
            let models = v1::ListModelsResponse::decode(&*messages[0]).unwrap().models;
            let ready: Vec<_> = models.iter().map(|model| (&*model.name, model.replicas_ready)).collect();
            assert_eq!(ready, [("good", 1), ("infinite", 1), ("none", 0), ("rows", 1), ("text", 0)], "{context}");
        }
        NoMessage | Fails(..) => assert!(messages.is_empty(), "{context}"),
    }
}

// === the cases ===

/// Creates a case whose items fail separately.
fn failing_items(name: &'static str, items: Vec<v1::Item>, status: Status, message_part: &'static str) -> TestCase {
    let each = Each(status, message_part);
    TestCase(name, Items(items, options_of("good")), [each, each, each, ModelList])
}

/// Creates a case whose calls fail. Items of a stream fail separately.
fn refused(
    name: &'static str,
    item: v1::Item,
    options: v1::Options,
    code: Code,
    message_part: &'static str,
) -> TestCase {
    let fails = Fails(code, message_part);
    TestCase(name, Items(vec![item], options), [fails, Each(Status::Invalid, message_part), fails, ModelList])
}

/// Creates a case for a model without a working replica: the items can be tokenized but not scored.
fn unscored(name: &'static str, model: &str, status: Status, message_part: &'static str) -> TestCase {
    let scores = Each(status, message_part);
    TestCase(name, Items(vec![ids(&[2, 5, 6])], options_of(model)), [scores, scores, Each(Status::Ok, ""), ModelList])
}

/// Creates a case whose body cannot be parsed by any RPC.
fn unparsable(name: &'static str, input: TestInput, code: Code) -> TestCase {
    TestCase(name, input, [Fails(code, ""); 4])
}

fn item_cases() -> Vec<TestCase> {
    let invalid = Status::Invalid;
    let none = Fails(Code::InvalidArgument, "items: the list is empty");
    let too_long = "513 tokens exceed the limit of 512";
    vec![
        TestCase("no items", Items(Vec::new(), options_of("good")), [none, NoMessage, none, ModelList]),
        failing_items("an empty item", vec![v1::Item::default()], invalid, "the item is empty"),
        failing_items("no messages", vec![messages(&[])], invalid, "empty"),
        failing_items("no text", vec![text("")], invalid, "text is empty"),
        failing_items("no token ids", vec![ids(&[])], invalid, "token_ids: the list is empty"),
        failing_items("no responses", vec![group("p", &[])], invalid, ""),
        failing_items("another role", vec![messages(&[("user", "a"), ("robot", "b")])], invalid, "unknown role"),
        failing_items(
            "nobody answers",
            vec![messages(&[("user", "a")])],
            invalid,
            "the last turn must be the assistant's",
        ),
        failing_items("wrong token ids", vec![ids(&[2, 768]), ids(&[u32::MAX])], invalid, "outside the vocabulary"),
        failing_items("too many tokens", vec![ids(&[5; MAX_LENGTH + 1])], Status::TooLong, too_long),
        failing_items("many empty items", vec![v1::Item::default(); 5000], invalid, "the item is empty"),
    ]
}

fn option_cases() -> Vec<TestCase> {
    let good = || options_of("good");
    let bad = Code::InvalidArgument;
    let unnamed = "options.model: name one of good, infinite, none, rows, text";
    let unknown = "the model \"large\" is not served; served models: good, infinite, none, rows, text";
    let above_limit = "options.max_length: 513 exceeds the model's limit of 512 tokens";
    let long = v1::Options { max_length: 513, ..good() };
    let truncated = v1::Options { truncation: 9, ..good() };
    let many = group(&"x".repeat(400_000), &[""; 1600]);
    vec![
        refused("no model", text("a"), options_of(""), bad, unnamed),
        refused("unknown model", text("a"), options_of("large"), Code::NotFound, unknown),
        refused("a limit above the model's", text("a"), long, bad, above_limit),
        refused("unknown truncation", text("a"), truncated, bad, "options.truncation: unknown value 9"),
        failing_items("a prompt for each of many", vec![many], Status::Invalid, "and the limit is 512 MiB"),
    ]
}

fn encoding_cases() -> Vec<TestCase> {
    let not_utf8 = |name, item| {
        let fails = Fails(Code::Internal, "");
        // unknown fields are skipped without a check for UTF-8
        TestCase(name, NotUtf8(vec![item]), [fails, fails, fails, ModelList])
    };
    let half = &framed(&[0x0a, 0x05, 0x1a, 0x03, b'a', b'b', b'c'])[..9];
    vec![
        not_utf8("a text that is no UTF-8", text(NOT_UTF8)),
        not_utf8("a role that is no UTF-8", messages(&[(NOT_UTF8, "a")])),
        not_utf8("a content that is no UTF-8", messages(&[("user", "a"), ("assistant", NOT_UTF8)])),
        unparsable("bytes that are no message", TestInput::Message(b"\xff\xff\xff".to_vec()), Code::Internal),
        unparsable("a message that ends early", TestInput::Message(vec![0x0a, 0x7f, 1, 2]), Code::Internal),
        unparsable("a frame that ends early", Frames(half.to_vec()), Code::Internal),
        unparsable(
            "a huge message",
            TestInput::Message(frame(&text(&"x".repeat(MAX_MESSAGE_BYTES)))),
            Code::OutOfRange,
        ),
        unparsable("a message said to be huge", Frames(vec![0, 0xff, 0xff, 0xff, 0xff, 1, 2, 3]), Code::OutOfRange),
        unparsable("a message said to be compressed", Frames(vec![1, 0, 0, 0, 0]), Code::Internal),
        unparsable("a frame of no kind", Frames(vec![7, 0, 0, 0, 0]), Code::Internal),
    ]
}

fn metadata_cases() -> Vec<TestCase> {
    let refused = |name, key, value: &str, code| {
        let fails = Fails(code, if key == TENANT_KEY { TENANT_KEY } else { "" });
        TestCase(name, WithMetadata(key, value.to_owned()), [fails, fails, fails, ModelList])
    };
    vec![
        refused("a deadline that has passed", TIMEOUT_HEADER, "0S", Code::DeadlineExceeded),
        refused("a deadline that passes at once", TIMEOUT_HEADER, "1n", Code::DeadlineExceeded),
        refused("a deadline that is none", TIMEOUT_HEADER, "soon", Code::InvalidArgument),
        refused("a tenant without a name", TENANT_KEY, "", Code::InvalidArgument),
        refused("a tenant with a long name", TENANT_KEY, &"x".repeat(65), Code::InvalidArgument),
    ]
}

fn replica_cases() -> Vec<TestCase> {
    vec![
        unscored("a score that is not finite", "infinite", Status::Internal, "finite"),
        unscored("another row on one rank", "rows", Status::Internal, "computed different rows"),
        unscored("no replica", "none", Status::Unavailable, "no replica of the model is registered"),
        unscored("another tokenizer at the replica", "text", Status::Unavailable, "another tokenizer"),
    ]
}

// === tests ===

async fn check_cases(cluster: &TestCluster, cases: Vec<TestCase>) {
    for TestCase(name, input, expected) in cases {
        let answers = join_all(RPCS.map(|rpc| send_input(cluster, rpc, &input))).await;
        for ((rpc, answer), expected) in RPCS.into_iter().zip(answers).zip(expected) {
            check(name, rpc, answer, expected);
        }
        check_good_score(cluster, name).await;
    }
}

#[tokio::test]
async fn bad_input_has_its_code_on_every_rpc_and_the_gateway_goes_on() {
    let (cluster, _fakes) = start().await;
    for cases in [item_cases(), option_cases(), encoding_cases(), metadata_cases()] {
        check_cases(&cluster, cases).await;
    }
    with_paused_clock(check_cases(&cluster, replica_cases())).await;

    let unknown = send_input(&cluster, "Guess", &Frames(Vec::new())).await;
    assert_eq!(code(unknown).0, Code::Unimplemented);
}

/// Aborts calls in the middle of a message and after it, by a reset of the stream and by the end of the connection.
#[tokio::test(start_paused = true)]
async fn a_call_that_is_aborted_leaves_nothing_behind() {
    let (cluster, fakes) = start().await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);

    for (rpc, closes_connection) in RPCS.into_iter().flat_map(|rpc| [(rpc, false), (rpc, true)]) {
        let body = requests(rpc, &vec![ids(&[5; 50]); 10], &options_of("good"));
        for length in [body.len(), body.len() - 7, 3] {
            let channel = if closes_connection {
                cluster.network.dial("gateway", Duration::from_secs(1)).await.unwrap()
            } else {
                cluster.channel.clone()
            };

            let (sender, receiver) = mpsc::channel(2);
            sender.send(Ok(body[..length].to_vec())).await.unwrap();
            let ended =
                timeout(ARRIVAL_TIME, call(channel, rpc, None, Body::from_stream(ReceiverStream::new(receiver)))).await;
            assert!(ended.is_err(), "{rpc}: {ended:?}");
            // the client resets the stream once its body fails; it may be gone already
            let _ = sender.send(Err(io::Error::from(io::ErrorKind::ConnectionAborted))).await;
        }
    }

    cluster.until_unanswered(0).await;
    fakes[0].set_behavior(ReplicaBehavior::Respond);
    check_good_score(&cluster, "aborted calls").await;
}

#[tokio::test]
async fn a_full_queue_refuses_calls_with_a_retry_delay() {
    let mut options = options();
    options.limits.queue_conversations = 4;
    let (cluster, fakes) = TestCluster::with(options, &["a"]).await;

    let (found, why) = code(cluster.score(vec![text("a"); 3]).await);
    assert_eq!(found, Code::ResourceExhausted, "{why}");

    fakes[0].set_behavior(ReplicaBehavior::Hold);
    let mut client = cluster.client.clone();
    let request = v1::ScoreRequest { items: vec![text("a"); 2], options: None };
    let held = tokio::spawn(async move { client.score(request).await });
    cluster.until_unanswered(2).await;

    let status = cluster.score(vec![text("a")]).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(status.message().starts_with("the tenant's share of the queue is full, retry in"), "{status}");

    let delay = status.get_details_retry_info().unwrap().retry_delay.unwrap();
    assert!(delay > Duration::ZERO);
    held.abort();
    cluster.until_unanswered(0).await;
}

#[tokio::test]
async fn a_gateway_that_could_serve_nothing_does_not_start() {
    let start = |models| {
        let options = ServiceOptions { models, ..options() };
        let network = runtime::Network::memory();
        Gateway::start(options, discovery::Registry::memory(), network).map(drop).unwrap_err()
    };

    assert!(matches!(start(vec![]), StartError::NoModels));
    assert!(matches!(start(vec![model("m"), model("m")]), StartError::SameName(name) if name == "m"));
    assert!(matches!(start(vec![model("")]), StartError::Model(_)));
}
