//! Clients on real sockets that send too much, too slowly, without end, or that cancel; and their effect on other
//! clients.

use std::io::Write as _;
use std::num::NonZeroUsize;

use axum::Router;
use axum::extract::Request as ServerRequest;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use flate2::Compression;
use flate2::write::GzEncoder;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, SendStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::*;
use crate::Network;
use crate::server::ConnectionLimits;

const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_MESSAGE_BYTES: usize = 1 << 20;

struct BodyServer {
    address: String,
    _shutdown: DropGuard,
}

/// Reads the whole body and returns its number of bytes, or the error.
async fn count(request: ServerRequest) -> Response {
    match request.into_body().collect().await {
        Ok(body) => body.to_bytes().len().to_string().into_response(),
        Err(error) => {
            let status = Status::from_error(error.into());
            (StatusCode::BAD_REQUEST, format!("{:?}: {}", status.code(), status.message())).into_response()
        }
    }
}

/// Responds late without reading the body.
async fn ignore_body(_request: ServerRequest) -> &'static str {
    sleep(TEST_TIMEOUT).await;
    "late"
}

async fn slow() -> &'static str {
    sleep(Duration::from_millis(500)).await;
    "slow"
}

impl BodyServer {
    async fn open() -> Self {
        let network = Network::tcp(None, None);
        let listener = network.listen("127.0.0.1:0").await.unwrap();
        let address = listener.address().to_owned();
        let shutdown = CancellationToken::new();
        let routes =
            Router::new().route("/count", post(count)).route("/deaf", post(ignore_body)).route("/slow", get(slow));

        let body_limits = BodyLimits {
            max_message_bytes: MAX_MESSAGE_BYTES,
            budget_bytes: 8 * MAX_MESSAGE_BYTES,
            setting: "a.setting",
            ..BodyLimits::default()
        };
        let limits =
            ConnectionLimits { streams: 64, most: NonZeroUsize::new(64).unwrap(), ..ConnectionLimits::default() };
        let server = network.server(limits).with_body_limits(body_limits);
        tokio::spawn(server.serve(listener, routes, shutdown.clone()));
        Self { address, _shutdown: shutdown.drop_guard() }
    }

    async fn connect(&self) -> SendRequest<Bytes> {
        let stream = TcpStream::connect(&self.address).await.unwrap();
        let (client, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        client.ready().await.unwrap()
    }

    /// Starts a request. Without a content type, it has no body.
    fn call(
        &self,
        client: &mut SendRequest<Bytes>,
        path: &str,
        content_type: Option<&str>,
    ) -> (ResponseFuture, SendStream<Bytes>) {
        let request = axum::http::Request::post(format!("http://{}{path}", self.address));
        let request = request.header(CONTENT_TYPE, content_type.unwrap_or_default()).body(()).unwrap();
        client.send_request(request, content_type.is_none()).unwrap()
    }

    /// Sends a gRPC body and returns the response.
    async fn send(&self, client: &mut SendRequest<Bytes>, body: Vec<u8>) -> String {
        let (response, mut sender) = self.call(client, "/count", Some(GRPC));
        sender.send_data(body.into(), true).unwrap();
        read_response(response).await
    }

    /// Sends a body with a content encoding, and returns the response.
    async fn send_encoded(&self, client: &SendRequest<Bytes>, encoding: &str, body: Vec<u8>) -> String {
        let request = axum::http::Request::post(format!("http://{}/count", self.address));
        let request = request.header(CONTENT_ENCODING, encoding).body(()).unwrap();
        let (response, mut sender) = client.clone().ready().await.unwrap().send_request(request, false).unwrap();
        sender.send_data(body.into(), true).unwrap();
        read_response(response).await
    }
}

fn gzip(length: usize) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(&vec![7; length]).unwrap();
    encoder.finish().unwrap()
}

fn text(length: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(1);
    (0..length).map(|_| random.alphanumeric() as u8).collect()
}

/// Compresses a text with zstd, with the decompressed size in the header.
fn frame(length: usize) -> Vec<u8> {
    zstd::bulk::compress(&text(length), 1).unwrap()
}

/// Compresses a text with zstd, without its size, as when that is unknown at the start of the body.
fn stream(length: usize) -> Vec<u8> {
    zstd::encode_all(&*text(length), 1).unwrap()
}

const GRPC: &str = "application/grpc";

/// Returns the header of a gRPC message.
fn grpc_header(length: usize) -> Vec<u8> {
    [&[0][..], &u32::try_from(length).unwrap().to_be_bytes()].concat()
}

fn message(length: usize) -> Vec<u8> {
    [grpc_header(length), vec![7; length]].concat()
}

async fn read_response(response: ResponseFuture) -> String {
    let read = async {
        let mut body = response.await.unwrap().into_body();
        let mut bytes = Vec::new();
        while let Some(part) = body.data().await {
            bytes.extend_from_slice(&part.unwrap());
        }
        String::from_utf8(bytes).unwrap()
    };
    timeout(TEST_TIMEOUT, read).await.expect("no answer")
}

/// Sends as much as the server accepts for now.
async fn fill(sender: &mut SendStream<Bytes>) {
    let mut remaining = MAX_MESSAGE_BYTES - 1;
    sender.reserve_capacity(remaining);
    while let Ok(Some(Ok(capacity))) =
        timeout(Duration::from_millis(50), std::future::poll_fn(|context| sender.poll_capacity(context))).await
    {
        let part = capacity.min(remaining);
        sender.send_data(vec![7; part].into(), false).unwrap();
        remaining -= part;
        if remaining == 0 {
            return;
        }
        sender.reserve_capacity(remaining);
    }
}

#[tokio::test]
async fn messages_arrive_intact_in_any_chunk_size() {
    let server = BodyServer::open().await;
    let mut client = server.connect().await;
    let body = [message(0), message(1), message(100_000), message(3), message(MAX_MESSAGE_BYTES)].concat();

    for size in [1, 4, 5, 6, 7001, 100_007, body.len()] {
        // very small parts are tested with the first messages only
        let body = if size < 100 { &body[..1000 * size] } else { &body[..] };
        let (response, mut sender) = server.call(&mut client, "/count", Some(GRPC));
        for part in body.chunks(size) {
            sender.send_data(part.to_vec().into(), false).unwrap();
        }
        sender.send_data(Bytes::new(), true).unwrap();
        assert_eq!(read_response(response).await, body.len().to_string(), "in parts of {size}");
    }
    assert_eq!(server.send(&mut client, vec![0, 0, 0]).await, "3");
}

#[tokio::test]
async fn oversized_messages_are_refused_by_their_declared_length() {
    let server = BodyServer::open().await;
    let mut client = server.connect().await;
    let (response, mut sender) = server.call(&mut client, "/count", Some(GRPC));
    sender.send_data(grpc_header(MAX_MESSAGE_BYTES + 1).into(), false).unwrap();
    let response = read_response(response).await;
    assert!(
        response.starts_with("OutOfRange: a message of 1048577 bytes") && response.contains("(a.setting)"),
        "{response}"
    );

    // a body with a `content-length`
    let mut stream = TcpStream::connect(&server.address).await.unwrap();
    let head = format!(
        "POST /count HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        MAX_MESSAGE_BYTES + 1
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = String::new();
    timeout(TEST_TIMEOUT, stream.read_to_string(&mut response)).await.unwrap().unwrap();
    assert!(response.contains("(a.setting)"), "{response}");
}

#[tokio::test]
async fn stalled_messages_lose_their_memory_to_waiting_clients() {
    let server = BodyServer::open().await;
    let mut stalling = server.connect().await;
    let mut unfinished = Vec::new();
    for _ in 0..50 {
        let (response, mut sender) = server.call(&mut stalling, "/count", Some(GRPC));
        sender.send_data(grpc_header(MAX_MESSAGE_BYTES).into(), false).unwrap();
        fill(&mut sender).await;
        unfinished.push((response, sender));
    }

    // another connection without a tenant shares the same limit
    let mut client = server.connect().await;
    for _ in 0..3 {
        assert_eq!(
            server.send(&mut client, message(MAX_MESSAGE_BYTES)).await,
            message(MAX_MESSAGE_BYTES).len().to_string()
        );
    }

    // one of the slow clients receives the reason
    let (response, _sender) = unfinished.swap_remove(0);
    let response = read_response(response).await;
    assert!(response.starts_with("Unavailable: the message arrived at less than"), "{response}");
}

#[tokio::test]
async fn a_slow_body_is_tolerated_without_contention() {
    let server = BodyServer::open().await;
    let mut client = server.connect().await;
    let (response, mut sender) = server.call(&mut client, "/count", Some(GRPC));
    sender.send_data(grpc_header(3).into(), false).unwrap();
    for _ in 0..3 {
        sleep(CHECK_INTERVAL * 2 / 3).await;
        sender.send_data(vec![7].into(), false).unwrap();
    }
    sender.send_data(Bytes::new(), true).unwrap();
    assert_eq!(read_response(response).await, "8");
}

#[tokio::test]
async fn streams_that_nobody_reads_do_not_stop_calls_of_the_same_connection() {
    let server = BodyServer::open().await;
    let mut client = server.connect().await;
    let mut unread = Vec::new();
    for _ in 0..60 {
        let (response, mut sender) = server.call(&mut client, "/deaf", Some(GRPC));
        fill(&mut sender).await;
        unread.push((response, sender));
    }
    assert_eq!(server.send(&mut client, message(50_000)).await, "50005");
}

#[tokio::test]
async fn a_burst_of_cancels_does_not_end_other_calls_of_the_connection() {
    let server = BodyServer::open().await;
    let mut client = server.connect().await;
    let request = axum::http::Request::get(format!("http://{}/slow", server.address)).body(()).unwrap();
    let (slow_response, _) = client.send_request(request, true).unwrap();
    for _ in 0..10 {
        for _ in 0..50 {
            client = client.ready().await.unwrap();
            let (_, mut sender) = server.call(&mut client, "/count", Some(GRPC));
            sender.send_reset(Reason::CANCEL);
        }
        tokio::task::yield_now().await;
    }
    assert_eq!(read_response(slow_response).await, "slow");
    assert_eq!(server.send(&mut client, message(9)).await, "14");
}

#[tokio::test]
async fn compressed_bodies_are_accepted_up_to_the_size_limit() {
    let server = BodyServer::open().await;
    let client = server.connect().await;
    let send = async |encoding, body| server.send_encoded(&client, encoding, body).await;

    for length in [0, 1, 100_000, MAX_MESSAGE_BYTES] {
        for (encoding, body) in [("gzip", gzip(length)), ("zstd", frame(length)), ("ZSTD", stream(length))] {
            assert_eq!(send(encoding, body).await, length.to_string(), "{encoding}");
        }
    }
    assert_eq!(send("identity", vec![7; 9]).await, "9");

    let repeated = zstd::bulk::compress(&vec![7; MAX_MESSAGE_BYTES], 1).unwrap();
    assert!(repeated.len() < 100);
    assert_eq!(send("zstd", repeated).await, MAX_MESSAGE_BYTES.to_string());

    for (encoding, body) in [
        ("gzip", gzip(MAX_MESSAGE_BYTES + 1)),
        ("zstd", frame(MAX_MESSAGE_BYTES + 1)),
        ("zstd", stream(MAX_MESSAGE_BYTES + 1)),
    ] {
        let large = send(encoding, body).await;
        assert!(large.contains("1048577 bytes") && large.contains("(a.setting)"), "{encoding}: {large}");
    }
}

#[tokio::test]
async fn bodies_that_cannot_be_decompressed_are_refused() {
    let server = BodyServer::open().await;
    let client = server.connect().await;
    let send = async |encoding, body| server.send_encoded(&client, encoding, body).await;

    let whole = gzip(1000);
    let mut damaged = gzip(1000);
    let mut understated = gzip(1000);
    damaged[12] ^= 1;
    let size_start = understated.len() - 4;
    understated[size_start..].copy_from_slice(&10_u32.to_le_bytes());
    let half = whole[..whole.len() / 2].to_vec();

    let mut cut = GzEncoder::new(Vec::new(), Compression::fast());
    cut.write_all(&text(MAX_MESSAGE_BYTES)).unwrap();
    let mut cut = cut.finish().unwrap();
    cut.truncate(cut.len() / 2);
    cut.extend([0xff; 4]);

    for (encoding, body) in [
        ("br", whole.clone()),
        ("gzip", damaged),
        ("gzip", understated),
        ("gzip", half),
        ("gzip", [gzip(1000), gzip(1000)].concat()),
        ("gzip", b"{}".to_vec()),
        ("zstd", frame(1000)[..50].to_vec()),
        ("zstd", [frame(1000), frame(1000)].concat()),
        ("zstd", b"{}".to_vec()),
        // its last bytes, read as a size, exceed both the possible size and the limit
        ("gzip", cut),
    ] {
        let response = send(encoding, body).await;
        assert!(response.contains("content-encoding: the body cannot be decompressed"), "{encoding}: {response}");
    }
}
