//! Measures the peak memory of a gateway with default limits whose replica grants no credits: with a million waiting
//! conversations, and with the worst messages of the allowed size.

use std::path::Path;
use std::time::{Duration, Instant};

use proto::v1 as wire;
use proto::v1::item::Input;
use proto::v1::reward_service_client::RewardServiceClient;
use proto::v1::status_service_client::StatusServiceClient;
use tokio::task::JoinSet;
use tonic::Request;

use crate::process::GatewayProcess;

/// Number of conversations to send, and of tenants that send them. A single tenant could use only half of the queue.
const OFFERED: usize = 1_000_000;
const TENANTS: usize = 20;
/// Number of conversations in a call.
const BATCH: usize = 1000;
/// Tokens of each conversation.
const TOKENS: usize = 8;
/// The size of a large message.
const MESSAGE_BYTES: usize = 4 << 20;

/// Maximum memory in bytes beyond that of an idle gateway: for a waiting conversation, and for a message.
const MAX_CONVERSATION_MEMORY: u64 = 1400;
const MAX_MESSAGE_MEMORY: u64 = 600_000_000;

/// Measures the memory, prints it, and checks it against these limits.
pub(crate) async fn bench(etcd: &str, model: &Path) {
    println!("\n{:<56} {:>9} {:>9}", "memory of the gateway, MB", "most", "idle");
    bench_waiting_conversations(&GatewayProcess::start(etcd, model).await).await;

    let single_tokens = |count: usize| wire::ScoreRequest { items: vec![item(vec![7]); count], options: None };
    let responses = |count: usize| wire::Group {
        prompt: Some(wire::group::Prompt::Text(String::new())),
        responses: vec![String::new(); count],
    };
    let group = |count: usize| wire::Item::from(Input::Group(responses(count)));

    for (label, request) in [
        ("a message of 4 MB, items of one token", largest_request(single_tokens)),
        ("about as many items as a call may have", single_tokens(160_000)),
        (
            "a message of 4 MB, items with nothing in them",
            largest_request(|count| wire::ScoreRequest { items: vec![wire::Item::default(); count], options: None }),
        ),
        (
            "a message of 4 MB, a group of empty responses",
            largest_request(|count| wire::ScoreRequest { items: vec![group(count)], options: None }),
        ),
    ] {
        bench_message(&GatewayProcess::start(etcd, model).await, label, request).await;
    }
}

fn item(ids: Vec<u32>) -> wire::Item {
    wire::Item::from(Input::TokenIds(wire::TokenIds { ids }))
}

/// Returns a distinct conversation. Equal ones of a tenant would be computed once.
fn distinct_item(number: usize) -> wire::Item {
    item((0..TOKENS).map(|position| 7 + ((number >> (4 * position)) & 15) as u32).collect())
}

/// Returns the largest of these requests that fits into a message.
fn largest_request(request: impl Fn(usize) -> wire::ScoreRequest) -> wire::ScoreRequest {
    use proto::Message as _;
    let bytes_each = (request(2000).encoded_len() - request(1000).encoded_len()).div_ceil(1000);
    request((MESSAGE_BYTES - 100) / bytes_each)
}

async fn bench_waiting_conversations(gateway: &GatewayProcess) {
    let idle = gateway.memory().current;
    let mut calls = JoinSet::new();
    for tenant in 0..TENANTS {
        let client = RewardServiceClient::new(gateway.dial().await).max_decoding_message_size(usize::MAX);
        for call in 0..OFFERED / TENANTS / BATCH {
            let items = (call * BATCH..(call + 1) * BATCH).map(distinct_item).collect();
            let mut request = Request::new(wire::ScoreRequest { items, options: None });
            request.metadata_mut().insert("x-assay-tenant", format!("tenant-{tenant}").parse().unwrap());
            let mut client = client.clone();
            calls.spawn(async move { client.score(request).await.map(drop) });
        }
    }

    let waiting = wait_for_stable_queue(gateway).await;
    let peak = gateway.memory().peak;
    let label = format!("{OFFERED} conversations of {TOKENS} tokens offered, {waiting} held");
    println!("{label:<56} {:>9.0} {:>9.0}  ({} bytes each)", megabytes(peak), megabytes(idle), (peak - idle) / waiting);
    assert!((peak - idle) / waiting <= MAX_CONVERSATION_MEMORY, "at most {MAX_CONVERSATION_MEMORY} bytes each");
    calls.shutdown().await;
}

/// Waits until the number of waiting conversations is stable.
async fn wait_for_stable_queue(gateway: &GatewayProcess) -> u64 {
    let mut status = StatusServiceClient::new(gateway.dial().await);
    let mut waiting = 0;
    let mut since = Instant::now();
    while waiting == 0 || since.elapsed() < Duration::from_secs(2) {
        let current = status.get_status(wire::GetStatusRequest {}).await.unwrap().into_inner().models[0].conversations;
        if current != waiting {
            waiting = current;
            since = Instant::now();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    waiting
}

async fn bench_message(gateway: &GatewayProcess, label: &str, request: wire::ScoreRequest) {
    let idle = gateway.memory().current;
    gateway.reset_peak();

    let client = RewardServiceClient::new(gateway.dial().await);
    let mut client = client.max_decoding_message_size(usize::MAX).max_encoding_message_size(usize::MAX);
    let mut request = Request::new(request);
    request.set_timeout(Duration::from_secs(10));
    let outcome = client.score(request).await;
    let outcome = outcome.map_or_else(|status| format!("{:?}", status.code()), |_| "answered".to_owned());

    let peak = gateway.memory().peak;
    println!("{label:<56} {:>9.0} {:>9.0}  ({outcome})", megabytes(peak), megabytes(idle));
    assert!(peak - idle <= MAX_MESSAGE_MEMORY, "at most {} MB", megabytes(MAX_MESSAGE_MEMORY));
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
