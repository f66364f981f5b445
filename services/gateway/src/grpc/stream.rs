//! Handles a stream of items. Each item is scored like a request of its own, and all of them share the stream's lane in
//! the queue, which they enter in the order of the stream.
//!
//! A task reads items while the number of unanswered ones is below the limit. It ends with the client, with the
//! gateway, or after the last answer.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt};
use proto::v1;
use runtime::server::{BodyReservation, Permit};
use runtime::trace::STAGE;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use super::{RewardHandler, convert};
use crate::problem::Problem;
use crate::scoring::{Answered, CallOptions, Caller, Counted, StreamLane};

/// A message of the response stream.
type StreamMessage = Result<v1::ScoreStreamResponse, Status>;

struct ItemStream {
    rewards: RewardHandler,
    caller: Caller,
    lane: StreamLane,
    /// Model and options of the next item, unless it has options of its own.
    reading: Result<CallOptions, Problem>,
    /// Memory that is reserved for the last item that was read.
    admitted: BodyReservation,
    /// Ids of the unanswered items.
    open: HashSet<u64>,
}

/// Maximum number of answers that wait for a slow client.
const PENDING: usize = 64;

/// Starts a task that answers a stream.
pub(super) fn start(
    rewards: RewardHandler,
    caller: Caller,
    request: Request<Streaming<v1::ScoreStreamRequest>>,
    counted: Counted,
) -> ReceiverStream<StreamMessage> {
    let admitted = request.extensions().get::<BodyReservation>().cloned().unwrap_or_default();
    let inbound = request.into_inner();
    let (answers, outbound) = mpsc::channel(PENDING);
    let lane = rewards.0.stream_lane();
    let reading = rewards.reading(None);
    let session = ItemStream { rewards, caller, lane, reading, admitted, open: HashSet::new() };
    tokio::spawn(async move {
        let ended = session.run(inbound, &answers).await;
        counted.with(ended.as_ref().err().map_or(Code::Ok, Status::code));
        if let Err(status) = ended {
            // the client may have gone
            let _ = answers.send(Err(status)).await;
        }
    });
    ReceiverStream::new(outbound)
}

// === impl ItemStream ===

impl ItemStream {
    async fn run(
        mut self,
        mut inbound: Streaming<v1::ScoreStreamRequest>,
        answers: &mpsc::Sender<StreamMessage>,
    ) -> Result<(), Status> {
        let scoring = Arc::clone(&self.rewards.0);
        let (mut ending, mut ended) = (pin!(scoring.ending.cancelled()), pin!(scoring.ended.cancelled()));
        let timeout = self.caller.timeout.map(|timeout| self.caller.received + timeout);
        let mut late = pin!(sleep_until(timeout.unwrap_or_else(Instant::now)));
        let mut work = FuturesUnordered::new();
        let (mut reading, mut last_word) = (true, Ok(()));
        while reading || !work.is_empty() {
            tokio::select! {
                Some(answer) = work.next(), if !work.is_empty() => {
                    // the memory of the item is released after its answer was sent
                    let (answer, _held): (v1::ScoreStreamResponse, Option<Permit>) = answer?;
                    self.open.remove(&answer.id);
                    tokio::select! {
                        sent = answers.send(Ok(answer)) => sent.map_err(|_| gone())?,
                        () = &mut ended => return Err(Problem::ending().into()),
                    }
                }
                item = inbound.message(), if reading && work.len() < scoring.stream_items => match item {
                    Ok(Some(item)) => work.push(self.open(item)?),
                    Ok(None) => reading = false,
                    Err(status) if matches!(status.code(), Code::Cancelled | Code::Unknown) => return self.broken_off(),
                    Err(status) => return Err(status),
                },
                () = &mut ending, if reading => (reading, last_word) = (false, Err(Problem::ending().into())),
                () = &mut ended => return Err(Problem::ending().into()),
                () = &mut late, if timeout.is_some() => return Err(Problem::deadline().into()),
                () = answers.closed() => return self.broken_off(),
            }
        }
        last_word
    }

    /// Returns the result of a stream that its client has cancelled: success if each item was answered.
    fn broken_off(&self) -> Result<(), Status> {
        if self.open.is_empty() { Ok(()) } else { Err(gone()) }
    }

    /// Starts to score an item.
    fn open(
        &mut self,
        request: v1::ScoreStreamRequest,
    ) -> Result<impl Future<Output = Result<(v1::ScoreStreamResponse, Option<Permit>), Problem>> + use<>, Problem> {
        let held = self.admitted.take();
        let v1::ScoreStreamRequest { id, item, options } = request;
        if !self.open.insert(id) {
            return Err(Problem::bad_request("id", format!("an item with id {id} is still pending")));
        }
        if options.is_some() {
            self.reading = self.rewards.reading(options.as_ref());
        }
        let scoring = Arc::clone(&self.rewards.0);
        let caller = self.caller.item(scoring.default_timeout);
        let call_lane = self.lane.next_item(&caller);
        let reading = self.reading.clone();
        let receive = tracing::debug_span!(target: STAGE, parent: &caller.span, "receive", items = 1);
        let given = receive.in_scope(|| convert::given(item.unwrap_or_default()));
        Ok(async move {
            let conversations = given.conversations;
            let scored = match reading {
                Ok(reading) => scoring
                    .score(&caller, &reading, [given].into(), &call_lane)
                    .await
                    .map(|answered| (answered, reading.kind())),
                Err(problem) => Err(problem),
            };
            let (item, timing) = match scored {
                Ok((Answered { mut answers, times }, kind)) => {
                    (answers.pop().map(|answers| convert::result("item", kind, answers)), times.into())
                }
                // no other item would have room either
                Err(problem) if problem.is_far() => return Err(problem),
                Err(problem) => (Some(convert::refused(conversations, problem)), v1::Timing::default()),
            };
            Ok((v1::ScoreStreamResponse { id, item, timing: Some(timing) }, held))
        })
    }
}

fn gone() -> Status {
    Status::cancelled("the client disconnected")
}
