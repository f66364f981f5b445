//! Tests the peak memory of a server with messages that are large, have many small parts or are never completed, and
//! that other clients are still served.

use std::fs;
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::client::SendRequest;
use proto::Message as _;
use proto::v1 as wire;
use proto::v1::item::Input;
use proto::v1::reward_service_client::RewardServiceClient;
use tests::golden;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::support::up::UpServer;

const MODEL: &str = "gemma2-v4";
const LARGE_MESSAGES: &str = "[limits]\nmessage = \"64MiB\"\n";
/// Timeout for every response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const MB: u64 = 1_000_000;

/// Starts a server with these settings. It has no prefix cache, whose pages would count as the memory of messages.
fn start_server(settings: &str) -> UpServer {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), settings).unwrap();
    UpServer::start(
        &golden(MODEL),
        &["--config", file.path().to_str().unwrap(), "--threads", "1", "--prefix-cache", "0"],
    )
}

async fn client(up: &UpServer) -> RewardServiceClient<Channel> {
    let client = RewardServiceClient::connect(format!("http://{}", up.endpoint)).await.unwrap();
    client.max_decoding_message_size(usize::MAX).max_encoding_message_size(usize::MAX)
}

fn text_item(bytes: usize) -> wire::Item {
    let words = "many words that are as good as others, ";
    wire::Item::from(Input::Text(words.repeat(bytes / words.len() + 1)))
}

fn request_with(item: wire::Item) -> wire::ScoreRequest {
    wire::ScoreRequest { items: vec![item], options: None }
}

/// Checks that another client gets a score, and returns the duration.
async fn check_serves(up: &UpServer) -> Duration {
    let start = Instant::now();
    let mut client = client(up).await;
    let mut request = Request::new(request_with(text_item(20)));
    request.metadata_mut().insert("x-assay-tenant", "bystander".parse().unwrap());

    let answer =
        timeout(RESPONSE_TIMEOUT, client.score(request)).await.expect("others are not served").unwrap().into_inner();
    assert_eq!(answer.items[0].results[0].status(), wire::Status::Ok, "{answer:?}");
    start.elapsed()
}

/// Returns the status of a request's only conversation, and the duration.
async fn timed_score(up: &UpServer, request: wire::ScoreRequest) -> (wire::Status, Duration) {
    let mut client = client(up).await;
    let start = Instant::now();
    let answer = timeout(RESPONSE_TIMEOUT, client.score(request)).await.expect("no answer").unwrap().into_inner();
    (answer.items[0].results[0].status(), start.elapsed())
}

/// Checks the memory for 10 MB of text, and the times in which it is refused and truncated.
async fn check_ten_megabytes(max_refusal: Duration, max_truncation: Duration) {
    for settings in [LARGE_MESSAGES, "[limits]\nmessage = \"16MiB\"\n"] {
        let up = start_server(settings);
        check_serves(&up).await;
        let before = up.peak_memory();

        for item in [text_item(10_000_000), wire::Item::from(Input::Text("a".repeat(10_000_000)))] {
            let (status, elapsed) = timed_score(&up, request_with(item)).await;
            let grown = up.peak_memory() - before;
            println!("10 MB of text: {elapsed:.1?}, {} MB more", grown / MB);
            assert_eq!(status, wire::Status::TooLong);
            assert!(grown < 150 * MB, "{} MB more", grown / MB);
            assert!(elapsed < max_refusal, "{elapsed:?}");
        }

        // with truncation, only the remaining side is tokenized
        for truncation in [wire::Truncation::Left, wire::Truncation::Right] {
            let options = Some(wire::Options { truncation: truncation.into(), ..wire::Options::default() });
            let (status, elapsed) =
                timed_score(&up, wire::ScoreRequest { options, ..request_with(text_item(10_000_000)) }).await;
            assert_eq!(status, wire::Status::Truncated);
            assert!(elapsed < max_truncation && up.peak_memory() - before < 200 * MB, "{elapsed:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_megabytes_of_text_take_little_memory() {
    check_ten_megabytes(RESPONSE_TIMEOUT, RESPONSE_TIMEOUT).await;
}

mod timed {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn ten_megabytes_of_text_take_no_time() {
        check_ten_megabytes(Duration::from_secs(5), RESPONSE_TIMEOUT / 2).await;
    }
}

/// A text without blanks needs the most memory for its size. It must not exceed the memory that is reserved for it.
#[tokio::test(flavor = "multi_thread")]
async fn tokenizing_takes_no_more_than_is_charged_for_it() {
    let up = start_server(LARGE_MESSAGES);
    check_serves(&up).await;
    let before = up.peak_memory();

    let bytes = 130_000;
    let word = wire::Item::from(Input::Text("\u{1f642}".repeat(bytes / 4)));
    // with truncation, it is not refused for its length
    let options = Some(wire::Options { truncation: wire::Truncation::Right.into(), ..wire::Options::default() });
    let (status, elapsed) = timed_score(&up, wire::ScoreRequest { options, ..request_with(word) }).await;

    let ratio = (up.peak_memory() - before) / bytes as u64;
    println!("a word of {bytes} bytes: {elapsed:.1?}, {ratio} bytes of memory each");
    assert_eq!(status, wire::Status::Truncated);
    assert!(ratio > 20, "{ratio}: it was not tokenized as a whole");
    assert!(ratio < 200 + 40, "{ratio} bytes of memory for each byte, and some for all else");
}

#[tokio::test(flavor = "multi_thread")]
async fn many_large_items_of_one_stream_take_little_memory() {
    let up = start_server("");
    check_serves(&up).await;

    // even the fewer are twice the permitted memory
    let count = fuzz::by_depth(150, 1000);
    let item = text_item(4_000_000);
    let requests = tokio_stream::iter((0..count).map(move |id| {
        let item = Some(item.clone());
        wire::ScoreStreamRequest { id, item, options: None }
    }));

    let mut answers = client(&up).await.score_stream(requests).await.unwrap().into_inner();
    let start = Instant::now();
    for number in 0..count {
        let answer = timeout(RESPONSE_TIMEOUT, answers.message()).await.expect("no answer").unwrap().unwrap();
        assert_eq!(answer.item.unwrap().results[0].status(), wire::Status::TooLong);
        if number % (count / 4) == 0 {
            check_serves(&up).await;
        }
    }

    println!("{count} items of 4 MB: {:.1?}, {} MB at most", start.elapsed(), up.peak_memory() / MB);
    assert!(up.peak_memory() < 300 * MB, "{} MB", up.peak_memory() / MB);
}

/// A message of two-byte responses is two hundred times as large when it is decoded.
#[tokio::test(flavor = "multi_thread")]
async fn messages_of_small_parts_take_little_memory() {
    let up = start_server("");
    check_serves(&up).await;

    let group = wire::Group {
        prompt: Some(wire::group::Prompt::Text("p".to_owned())),
        responses: vec![String::new(); 2_000_000],
    };
    let item = wire::Item::from(Input::Group(group));

    for _ in 0..fuzz::by_depth(2, 10) {
        let mut client = client(&up).await;
        let call = client.score(request_with(item.clone())).await.unwrap_err();
        assert_eq!(call.code(), Code::ResourceExhausted, "{call}");

        let item = Some(item.clone());
        let stream = tokio_stream::once(wire::ScoreStreamRequest { id: 1, item, options: None });
        let stream = client.score_stream(stream).await.unwrap().into_inner().message().await.unwrap_err();
        assert_eq!(stream.code(), Code::ResourceExhausted, "{stream}");
    }

    check_serves(&up).await;
    println!("messages of 2,000,000 responses: {} MB at most", up.peak_memory() / MB);
    assert!(up.peak_memory() < 300 * MB, "{} MB", up.peak_memory() / MB);
}

/// Starts a message that is never completed, and sends as much of it as the server accepts.
async fn send_unfinished(client: &mut SendRequest<Bytes>, address: &str, bytes: usize) -> h2::SendStream<Bytes> {
    let head = tonic::codegen::http::Request::post(format!("http://{address}/assay.v1.RewardService/Score"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap();
    let (answer, mut sender) = client.send_request(head, false).unwrap();
    tokio::spawn(answer);

    let prefix = [&[0][..], &u32::try_from(bytes).unwrap().to_be_bytes()].concat();
    sender.send_data(prefix.into(), false).unwrap();

    let mut remaining = bytes - 1;
    while remaining > 0 {
        sender.reserve_capacity(remaining.min(1 << 20));
        let capacity =
            timeout(Duration::from_millis(100), std::future::poll_fn(|context| sender.poll_capacity(context))).await;
        let Ok(Some(Ok(capacity))) = capacity else { break };
        let part = capacity.min(remaining);
        if sender.send_data(vec![b'x'; part].into(), false).is_err() {
            break;
        }
        remaining -= part;
    }
    sender
}

#[tokio::test(flavor = "multi_thread")]
async fn fifty_unfinished_messages_take_little_memory_and_do_not_block_others() {
    for connections in [1, 50] {
        let up = start_server(LARGE_MESSAGES);
        check_serves(&up).await;

        let mut open_streams = Vec::new();
        let mut clients = Vec::new();
        for _ in 0..connections {
            let stream = TcpStream::connect(&up.endpoint).await.unwrap();
            let (client, connection) = h2::client::handshake(stream).await.unwrap();
            tokio::spawn(connection);
            clients.push(client.ready().await.unwrap());
        }

        for number in 0..50 {
            let client = &mut clients[number % connections];
            open_streams.push(send_unfinished(client, &up.endpoint, 50_000_000).await);
        }

        let elapsed = check_serves(&up).await;
        sleep(Duration::from_secs(2)).await;
        println!(
            "50 unfinished messages on {connections} connections: {} MB at most, others wait {elapsed:.1?}",
            up.peak_memory() / MB
        );
        assert!(up.peak_memory() < 300 * MB, "{} MB", up.peak_memory() / MB);
        assert!(elapsed < Duration::from_secs(20), "{elapsed:?}");

        // the same client can still send requests
        let mut request = Request::new(request_with(text_item(20)));
        request.set_timeout(RESPONSE_TIMEOUT);
        client(&up).await.score(request).await.unwrap();
    }
}

/// Checks the sizes of the test messages.
#[test]
fn fixture_messages_have_the_expected_sizes() {
    let sizes = [text_item(4_000_000), text_item(10_000_000)].map(|item| request_with(item).encoded_len());
    assert!(sizes[0] < 8 << 20 && sizes[0] >= 4_000_000 && sizes[1] >= 10_000_000);
}
