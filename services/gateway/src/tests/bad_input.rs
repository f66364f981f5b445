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
use runtime::axum::http::{Request, StatusCode};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::transport::Channel;
use tonic::{Code, Streaming};
use tonic_types::StatusExt;
use tower::ServiceExt as _;

use super::cluster::*;
use super::fake::{Conduct, FakeReplica, score};
use crate::{Gateway, ServiceLimits, ServiceOptions, StartError, TENANT_KEY};

const MODELS: [&str; 5] = ["good", "infinite", "none", "rows", "text"];
const RPCS: [&str; 4] = ["Score", "ScoreStream", "Tokenize", "ListModels"];
const TIMEOUT: &str = "grpc-timeout";

/// The gateway's limit for a message, in bytes.
const LARGEST: usize = 512 << 10;
/// The deadline for requests that no replica can compute.
const SHORT: &str = "500m";
/// The client's error if its timer fires before the response arrives. That can happen on a busy machine.
const LATE: &str = "Timeout expired";
/// Time for a request to arrive before the call is aborted.
const ARRIVES: Duration = Duration::from_millis(20);
/// A placeholder for bytes that are not valid UTF-8.
const NO_TEXT: &str = "????";

/// A test case: its name, the request, and the expected responses of the four RPCs.
struct TestCase(&'static str, TestInput, [ExpectedResponse; 4]);

/// A request.
enum TestInput {
    /// Items in the request type of each RPC. `ListModels` gets those of `Score`, as unknown fields.
    Items(Vec<v1::Item>, v1::Options),
    /// The same, with `NO_TEXT` replaced by invalid UTF-8.
    NoText(Vec<v1::Item>),
    /// A valid request with an additional metadata entry.
    With(&'static str, String),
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
    Nothing,
    /// The call returns the list of models.
    Listed,
}

use ExpectedResponse::{Each, Fails, Listed, Nothing};
use TestInput::{Frames, Items, NoText, With};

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
    let limits = ServiceLimits { message: LARGEST, ..limits() };
    let options = ServiceOptions { models: MODELS.map(model).into(), limits, ..options() };
    let (cluster, mut fakes) = TestCluster::with(options, &[]).await;
    let conducts = [Conduct::Respond, Conduct::NotFinite, Conduct::OtherRows, Conduct::Respond];
    for (name, conduct) in ["good", "infinite", "rows", "text"].into_iter().zip(conducts) {
        let mut fake = cluster.fake(name).await;
        fake.change(|it| it.model = name.to_owned());
        if name == "text" {
            fake.change(|it| it.text_digest = "other".to_owned());
        }
        fake.set(conduct);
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

// === what is sent ===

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
        With(key, value) => Some((*key, value.as_str())),
        Items(_, options) if ["none", "text"].contains(&&*options.model) => Some((TIMEOUT, SHORT)),
        _ => None,
    }
}

fn body(rpc: &str, input: &TestInput) -> Vec<u8> {
    match input {
        Items(items, options) => requests(rpc, items, options),
        With(..) => requests(rpc, &[text("hello")], &options_of("good")),
        NoText(items) => {
            let mut body = requests(rpc, items, &options_of("good"));
            let at = body.windows(NO_TEXT.len()).position(|window| window == NO_TEXT.as_bytes()).unwrap();
            body[at..at + NO_TEXT.len()].copy_from_slice(b"\xff\xfe\xc0\x80");
            body
        }
        TestInput::Message(message) => framed(message),
        Frames(body) => body.clone(),
    }
}

fn requests(rpc: &str, items: &[v1::Item], options: &v1::Options) -> Vec<u8> {
    let (owned, options) = (items.to_vec(), Some(options.clone()));
    match rpc {
        "Tokenize" => frame(&v1::TokenizeRequest { items: owned, options }),
        "ScoreStream" => {
            let request = |(id, item): (u64, &v1::Item)| {
                frame(&v1::ScoreStreamRequest { id, item: Some(item.clone()), options: options.clone() })
            };
            (0..).zip(items).flat_map(request).collect()
        }
        _ => frame(&v1::ScoreRequest { items: owned, options }),
    }
}

/// Sends a body to an RPC.
async fn call(channel: Channel, rpc: &str, metadata: Option<(&'static str, &str)>, body: Body) -> RawResponse {
    let request = Request::post(format!("/assay.v1.RewardService/{rpc}"));
    let request = request.header("content-type", "application/grpc").header("te", "trailers");
    let request = metadata.into_iter().fold(request, |request, (key, value)| request.header(key, value));
    let request = request.body(tonic::body::Body::new(body)).unwrap();
    let response = channel.oneshot(request).await.map_err(|error| tonic::Status::from_error(error.into()))?;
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
async fn ask(cluster: &TestCluster, rpc: &str, input: &TestInput) -> RawResponse {
    for _ in 0..5 {
        let body = Body::from_stream(tokio_stream::once(Ok::<_, Infallible>(body(rpc, input))));
        let answer = call(cluster.channel.clone(), rpc, metadata(input), body).await;
        if !matches!(&answer, Err(status) if status.message() == LATE) {
            return answer;
        }
    }
    panic!("{rpc} is late again and again");
}

// === what is received ===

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
                return (tokenized.map(|it| (it.status(), it.error.clone())).collect(), 0);
            }
        }
    }
    let results: Vec<v1::Result> = results.into_iter().flat_map(|item| item.results).collect();
    let scores = results.iter().filter(|result| result.score.is_some()).count();
    (results.into_iter().map(|result| (result.status(), result.error)).collect(), scores)
}

fn check(case: &str, rpc: &str, answer: RawResponse, expected: ExpectedResponse) {
    let at = format!("{case}, {rpc}");
    if let Fails(code, words) = expected {
        let status = answer.expect_err(&at);
        assert_eq!(status.code(), code, "{at}: {status}");
        assert!(status.message().contains(words), "{at}: no {words:?} in {status}");
        return;
    }
    let messages = answer.unwrap_or_else(|status| panic!("{at}: {status}"));
    match expected {
        Each(status, words) => {
            let (found, scores) = results(rpc, &messages);
            assert!(!found.is_empty(), "{at}");
            let right = |(found, error): &(Status, String)| *found == status && error.contains(words);
            assert!(found.iter().all(right), "{at}: {:?}", found.iter().find(|it| !right(it)));
            assert_eq!(scores, 0, "{at}");
        }
        Listed => {
            let models = v1::ListModelsResponse::decode(&*messages[0]).unwrap().models;
            let ready: Vec<_> = models.iter().map(|it| (&*it.name, it.replicas_ready)).collect();
            assert_eq!(ready, [("good", 1), ("infinite", 1), ("none", 0), ("rows", 1), ("text", 0)], "{at}");
        }
        Nothing | Fails(..) => assert!(messages.is_empty(), "{at}"),
    }
}

// === the cases ===

/// Creates a case whose items fail separately.
fn each(name: &'static str, items: Vec<v1::Item>, status: Status, words: &'static str) -> TestCase {
    let each = Each(status, words);
    TestCase(name, Items(items, options_of("good")), [each, each, each, Listed])
}

/// Creates a case whose calls fail. Items of a stream fail separately.
fn refused(name: &'static str, item: v1::Item, options: v1::Options, code: Code, words: &'static str) -> TestCase {
    let fails = Fails(code, words);
    TestCase(name, Items(vec![item], options), [fails, Each(Status::Invalid, words), fails, Listed])
}

/// Creates a case for a model without a working replica: the items can be tokenized but not scored.
fn unscored(name: &'static str, model: &str, status: Status, words: &'static str) -> TestCase {
    let scores = Each(status, words);
    TestCase(name, Items(vec![ids(&[2, 5, 6])], options_of(model)), [scores, scores, Each(Status::Ok, ""), Listed])
}

/// Creates a case whose body cannot be parsed by any RPC.
fn unread(name: &'static str, input: TestInput, code: Code) -> TestCase {
    TestCase(name, input, [Fails(code, ""); 4])
}

fn of_items() -> Vec<TestCase> {
    let invalid = Status::Invalid;
    let none = Fails(Code::InvalidArgument, "items: the list is empty");
    let too_long = "513 tokens exceed the limit of 512";
    vec![
        TestCase("no items", Items(Vec::new(), options_of("good")), [none, Nothing, none, Listed]),
        each("an empty item", vec![v1::Item::default()], invalid, "the item is empty"),
        each("no messages", vec![messages(&[])], invalid, "empty"),
        each("no text", vec![text("")], invalid, "text is empty"),
        each("no token ids", vec![ids(&[])], invalid, "token_ids: the list is empty"),
        each("no responses", vec![group("p", &[])], invalid, ""),
        each("another role", vec![messages(&[("user", "a"), ("robot", "b")])], invalid, "unknown role"),
        each("nobody answers", vec![messages(&[("user", "a")])], invalid, "the last turn must be the assistant's"),
        each("wrong token ids", vec![ids(&[2, 768]), ids(&[u32::MAX])], invalid, "outside the vocabulary"),
        each("too many tokens", vec![ids(&[5; LONGEST + 1])], Status::TooLong, too_long),
        each("many empty items", vec![v1::Item::default(); 5000], invalid, "the item is empty"),
    ]
}

fn of_options() -> Vec<TestCase> {
    let (good, bad) = (|| options_of("good"), Code::InvalidArgument);
    let unnamed = "options.model: name one of good, infinite, none, rows, text";
    let unknown = "the model \"large\" is not served; served models: good, infinite, none, rows, text";
    let most = "options.max_length: 513 exceeds the model's limit of 512 tokens";
    let long = v1::Options { max_length: 513, ..good() };
    let truncated = v1::Options { truncation: 9, ..good() };
    let many = group(&"x".repeat(400_000), &[""; 800]);
    let room = "bytes of conversations exceed";
    vec![
        refused("no model", text("a"), options_of(""), bad, unnamed),
        refused("unknown model", text("a"), options_of("large"), Code::NotFound, unknown),
        refused("a limit above the model's", text("a"), long, bad, most),
        refused("unknown truncation", text("a"), truncated, bad, "options.truncation: unknown value 9"),
        refused("a prompt for each of many", many, good(), Code::ResourceExhausted, room),
    ]
}

fn of_bytes() -> Vec<TestCase> {
    let no_text = |name, item| {
        let fails = Fails(Code::Internal, "");
        // unknown fields are skipped without a check for UTF-8
        TestCase(name, NoText(vec![item]), [fails, fails, fails, Listed])
    };
    let half = &framed(&[0x0a, 0x05, 0x1a, 0x03, b'a', b'b', b'c'])[..9];
    vec![
        no_text("a text that is no UTF-8", text(NO_TEXT)),
        no_text("a role that is no UTF-8", messages(&[(NO_TEXT, "a")])),
        no_text("a content that is no UTF-8", messages(&[("user", "a"), ("assistant", NO_TEXT)])),
        unread("bytes that are no message", TestInput::Message(b"\xff\xff\xff".to_vec()), Code::Internal),
        unread("a message that ends early", TestInput::Message(vec![0x0a, 0x7f, 1, 2]), Code::Internal),
        unread("a frame that ends early", Frames(half.to_vec()), Code::Internal),
        unread("a huge message", TestInput::Message(frame(&text(&"x".repeat(LARGEST)))), Code::OutOfRange),
        unread("a message said to be huge", Frames(vec![0, 0xff, 0xff, 0xff, 0xff, 1, 2, 3]), Code::OutOfRange),
        unread("a message said to be compressed", Frames(vec![1, 0, 0, 0, 0]), Code::Internal),
        unread("a frame of no kind", Frames(vec![7, 0, 0, 0, 0]), Code::Internal),
    ]
}

fn of_metadata() -> Vec<TestCase> {
    let refused = |name, key, value: &str, code| {
        let fails = Fails(code, if key == TENANT_KEY { TENANT_KEY } else { "" });
        TestCase(name, With(key, value.to_owned()), [fails, fails, fails, Listed])
    };
    vec![
        refused("a deadline that has passed", TIMEOUT, "0S", Code::DeadlineExceeded),
        refused("a deadline that passes at once", TIMEOUT, "1n", Code::DeadlineExceeded),
        refused("a deadline that is none", TIMEOUT, "soon", Code::InvalidArgument),
        refused("a tenant without a name", TENANT_KEY, "", Code::InvalidArgument),
        refused("a tenant with a long name", TENANT_KEY, &"x".repeat(65), Code::InvalidArgument),
    ]
}

fn of_replicas() -> Vec<TestCase> {
    vec![
        unscored("a score that is not finite", "infinite", Status::Internal, "finite"),
        unscored("another row on one rank", "rows", Status::Internal, "computed different rows"),
        unscored("no replica", "none", Status::Unavailable, "no replica of the model is registered"),
        unscored("another tokenizer at the replica", "text", Status::Unavailable, "another tokenizer"),
    ]
}

// === tests ===

#[tokio::test]
async fn bad_input_has_its_code_on_every_rpc_and_the_gateway_goes_on() {
    let (cluster, _fakes) = start().await;
    let cases = [of_items(), of_options(), of_bytes(), of_metadata(), of_replicas()].into_iter().flatten();
    for TestCase(name, input, expected) in cases {
        let answers = join_all(RPCS.map(|rpc| ask(&cluster, rpc, &input))).await;
        for ((rpc, answer), expected) in RPCS.into_iter().zip(answers).zip(expected) {
            check(name, rpc, answer, expected);
        }
        check_good_score(&cluster, name).await;
    }
    let unknown = ask(&cluster, "Guess", &Frames(Vec::new())).await;
    assert_eq!(code(unknown).0, Code::Unimplemented);
}

/// Aborts calls in the middle of a message and after it, by a reset of the stream and by the end of the connection.
#[tokio::test]
async fn a_call_that_is_aborted_leaves_nothing_behind() {
    let (cluster, fakes) = start().await;
    fakes[0].set(Conduct::Hold);
    for (rpc, hangs_up) in RPCS.into_iter().flat_map(|rpc| [(rpc, false), (rpc, true)]) {
        let whole = requests(rpc, &vec![ids(&[5; 50]); 10], &options_of("good"));
        for length in [whole.len(), whole.len() - 7, 3] {
            let channel = match hangs_up {
                true => cluster.network.dial("gateway", Duration::from_secs(1)).await.unwrap(),
                false => cluster.channel.clone(),
            };
            let (sends, sent) = mpsc::channel(2);
            sends.send(Ok(whole[..length].to_vec())).await.unwrap();
            let ended = timeout(ARRIVES, call(channel, rpc, None, Body::from_stream(ReceiverStream::new(sent)))).await;
            assert!(ended.is_err(), "{rpc}: {ended:?}");
            // the client resets the stream once its body fails; it may be gone already
            let _ = sends.send(Err(io::Error::from(io::ErrorKind::ConnectionAborted))).await;
        }
    }
    cluster.until_held(0).await;
    fakes[0].set(Conduct::Respond);
    check_good_score(&cluster, "aborted calls").await;
}

#[tokio::test]
async fn a_full_queue_refuses_calls_with_a_retry_delay() {
    let mut options = options();
    options.limits.queue_conversations = 4;
    let (cluster, fakes) = TestCluster::with(options, &["a"]).await;
    let (found, why) = code(cluster.score(vec![text("a"); 3]).await);
    assert_eq!(found, Code::ResourceExhausted, "{why}");
    fakes[0].set(Conduct::Hold);
    let mut client = cluster.client.clone();
    let request = v1::ScoreRequest { items: vec![text("a"); 2], options: None };
    let held = tokio::spawn(async move { client.score(request).await });
    cluster.until_held(2).await;
    let status = cluster.score(vec![text("a")]).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(status.message().starts_with("the tenant's share of the queue is full, retry in"), "{status}");
    let delay = status.get_details_retry_info().unwrap().retry_delay.unwrap();
    assert!(delay > Duration::ZERO);
    held.abort();
    cluster.until_held(0).await;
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
