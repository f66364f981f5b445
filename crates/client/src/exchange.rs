//! Sends items to one gateway and receives the answers, without retries.
//!
//! Items go over one stream, or in a request each if they have a timeout of their own. Such requests are numbered, so
//! that the gateway computes them in order. A task runs the connection.
//! Requests reach it through one channel, and replies leave it through another.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use proto::v1;
use runtime::server::RECONNECT;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::connection::{GatewayConnection, RequestParams, SequencePlace};
use crate::error::{is_final, retry_after, status_text};

/// An event from the gateway.
#[derive(Debug)]
pub enum Reply {
    /// The answer to an item.
    ItemAnswer(v1::ScoreStreamResponse),
    /// The gateway has no room for the item of this id until the duration has passed.
    Full(u64, Duration),
    /// The connection has ended.
    Broken(Status),
}

/// A gateway that accepts items. Dropping the exchange ends it.
pub struct Exchange {
    /// Items to score. The first request of a stream carries the options.
    pub requests: mpsc::Sender<v1::ScoreStreamRequest>,
    /// Events from the gateway.
    pub replies: mpsc::Receiver<Reply>,
    _task: JoinSet<()>,
}

/// Capacity of each of the two channels.
const CHANNEL_CAPACITY: usize = 16;

// === impl Exchange ===

impl Exchange {
    /// Opens a stream, or prepares a request for each item if `terms` has a timeout.
    ///
    /// # Errors
    /// The status of the stream, if the gateway does not accept it.
    pub async fn open(gateway: &GatewayConnection, terms: &RequestParams) -> Result<Self, Status> {
        let (requests, outbound) = mpsc::channel(CHANNEL_CAPACITY);
        let (reply_sender, replies) = mpsc::channel(CHANNEL_CAPACITY);
        let mut task = JoinSet::new();

        if terms.timeout.is_some() {
            task.spawn(send_as_requests(gateway.clone(), terms.clone(), outbound, reply_sender));
            return Ok(Self { requests, replies, _task: task });
        }

        // the gateway accepts the stream before it reads any item
        let request = terms.request(ReceiverStream::new(outbound));
        let inbound = gateway.reward_client().score_stream(request).await?.into_inner();
        task.spawn(forward_replies(inbound, reply_sender));
        Ok(Self { requests, replies, _task: task })
    }
}

/// Passes on the answers of a stream, and then the reason for its end.
async fn forward_replies(mut inbound: Streaming<v1::ScoreStreamResponse>, replies: mpsc::Sender<Reply>) {
    loop {
        let reply = match inbound.message().await {
            Ok(Some(answer)) => Reply::ItemAnswer(answer),
            Ok(None) => Reply::Broken(Status::unavailable("the gateway ended the stream")),
            Err(status) => Reply::Broken(status),
        };

        let is_last = matches!(reply, Reply::Broken(_));
        if replies.send(reply).await.is_err() || is_last {
            return;
        }
    }
}

/// Sends each item in a request of its own, and passes on the replies as they arrive.
async fn send_as_requests(
    gateway: GatewayConnection,
    terms: RequestParams,
    mut outbound: mpsc::Receiver<v1::ScoreStreamRequest>,
    replies: mpsc::Sender<Reply>,
) {
    let mut requests_in_flight = JoinSet::new();
    let mut place = SequencePlace { sequence: RandomState::new().hash_one(0_u8), number: 0 };

    loop {
        let reply = tokio::select! {
            request = outbound.recv() => match request {
                Some(request) => {
                    requests_in_flight.spawn(send_request(gateway.clone(), terms.clone(), request, place));
                    place.number += 1;
                    continue;
                }
                None => return,
            },
            Some(joined) = requests_in_flight.join_next() => joined.unwrap_or_else(|error| {
                Reply::Broken(Status::internal(format!("a call failed: {error}")))
            }),
        };
        if replies.send(reply).await.is_err() {
            return;
        }
    }
}

/// Scores one item. A failure that concerns only this item becomes the result of each of its conversations.
async fn send_request(
    gateway: GatewayConnection,
    terms: RequestParams,
    request: v1::ScoreStreamRequest,
    place: SequencePlace,
) -> Reply {
    let v1::ScoreStreamRequest { id, item, .. } = request;
    let conversations = item.as_ref().map_or(1, v1::Item::conversations);
    let status = match gateway.score_in_sequence(item.into_iter().collect(), &terms, place).await {
        Ok(response) => {
            let reconnect = response.metadata().contains_key(RECONNECT.as_str());
            let v1::ScoreResponse { mut items, timing } = response.into_inner();
            return Reply::ItemAnswer(v1::ScoreStreamResponse { id, item: items.pop(), timing, reconnect });
        }
        Err(status) => status,
    };

    let outcome = match (status.code(), retry_after(&status)) {
        (Code::ResourceExhausted, Some(delay)) if !is_final(&status) => return Reply::Full(id, delay),
        (Code::ResourceExhausted, None) => v1::Status::Invalid,
        // tonic reports its own timeout as CANCELLED
        (Code::DeadlineExceeded | Code::Cancelled, _) => v1::Status::DeadlineExceeded,
        _ => return Reply::Broken(status),
    };

    let result = v1::Result { status: outcome.into(), error: status_text(&status), ..v1::Result::default() };
    let item = v1::ItemResult { results: vec![result; conversations] };
    Reply::ItemAnswer(v1::ScoreStreamResponse { id, item: Some(item), timing: None, reconnect: false })
}
