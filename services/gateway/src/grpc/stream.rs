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
use runtime::server::{BodyReservation, Permit, Reconnect};
use runtime::trace::STAGE;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use super::convert;
use crate::problem::Problem;
use crate::scoring::{CallAnswers, CallCounter, CallOptions, Caller, ScoringService, StreamLane};

/// A message of the response stream.
type StreamMessage = Result<v1::ScoreStreamResponse, Status>;

/// The state of the task that answers a stream.
struct ItemStream {
    scoring: Arc<ScoringService>,
    caller: Caller,
    lane: StreamLane,
    /// Model and options of the next item, unless it has options of its own.
    options: Result<CallOptions, Problem>,
    /// Memory that is reserved for the last item that was read.
    reservation: BodyReservation,
    reconnect: Reconnect,
    /// Ids of the unanswered items.
    pending_ids: HashSet<u64>,
}

/// The response to an item.
struct AnsweredItem {
    response: v1::ScoreStreamResponse,
    /// The memory of the item. It is released after the response was sent.
    permit: Option<Permit>,
}

/// Maximum number of responses that wait for a slow client.
const MAX_BUFFERED_RESPONSES: usize = 64;

/// Starts a task that answers a stream.
pub(super) fn start(
    scoring: Arc<ScoringService>,
    caller: Caller,
    request: Request<Streaming<v1::ScoreStreamRequest>>,
    counter: CallCounter,
) -> ReceiverStream<StreamMessage> {
    let reservation = request.extensions().get::<BodyReservation>().cloned().unwrap_or_default();
    let reconnect = request.extensions().get::<Reconnect>().cloned().unwrap_or_default();
    let requests = request.into_inner();
    let lane = scoring.stream_lane();
    let options = convert::call_options(&scoring, None);
    let stream = ItemStream { scoring, caller, lane, options, reservation, reconnect, pending_ids: HashSet::new() };

    let (sender, receiver) = mpsc::channel(MAX_BUFFERED_RESPONSES);
    tokio::spawn(async move {
        let result = stream.run(requests, &sender).await;
        counter.finish(result.as_ref().err().map_or(Code::Ok, Status::code));
        if let Err(status) = result {
            // the client may have gone
            let _ = sender.send(Err(status)).await;
        }
    });
    ReceiverStream::new(receiver)
}

// === impl ItemStream ===

impl ItemStream {
    /// Answers items until the stream ends. Returns the status that it ends with.
    async fn run(
        mut self,
        mut requests: Streaming<v1::ScoreStreamRequest>,
        responses: &mpsc::Sender<StreamMessage>,
    ) -> Result<(), Status> {
        let scoring = Arc::clone(&self.scoring);
        let mut draining = pin!(scoring.draining.cancelled());
        let mut aborted = pin!(scoring.aborted.cancelled());
        let client_deadline = self.caller.stream_deadline();
        let mut expired = pin!(sleep_until(client_deadline.unwrap_or_else(Instant::now)));

        let mut in_flight = FuturesUnordered::new();
        let mut is_reading = true;
        let mut final_status = Ok(());
        while is_reading || !in_flight.is_empty() {
            let has_room = in_flight.len() < scoring.max_stream_items;
            tokio::select! {
                Some(answered) = in_flight.next(), if !in_flight.is_empty() => {
                    let AnsweredItem { response, permit: _permit } = answered?;
                    self.pending_ids.remove(&response.id);
                    tokio::select! {
                        sent = responses.send(Ok(response)) => sent.map_err(|_| disconnected())?,
                        () = &mut aborted => return Err(Problem::shutting_down().into()),
                    }
                }
                request = requests.message(), if is_reading && has_room => match request {
                    Ok(Some(request)) => in_flight.push(self.start_item(request)?),
                    Ok(None) => is_reading = false,
                    Err(status) if matches!(status.code(), Code::Cancelled | Code::Unknown) => return self.cancelled(),
                    Err(status) => return Err(status),
                },
                // the items that were read still get their answers
                () = &mut draining, if is_reading => {
                    is_reading = false;
                    final_status = Err(Problem::shutting_down().into());
                }
                () = &mut aborted => return Err(Problem::shutting_down().into()),
                () = &mut expired, if client_deadline.is_some() => return Err(Problem::deadline().into()),
                () = responses.closed() => return self.cancelled(),
            }
        }
        final_status
    }

    /// Returns the status of a stream that its client has cancelled: success if each item was answered.
    fn cancelled(&self) -> Result<(), Status> {
        if self.pending_ids.is_empty() { Ok(()) } else { Err(disconnected()) }
    }

    /// Gives an item its turn in the lane, and returns the future that scores it. An error ends the stream.
    fn start_item(
        &mut self,
        request: v1::ScoreStreamRequest,
    ) -> Result<impl Future<Output = Result<AnsweredItem, Problem>> + use<>, Problem> {
        let permit = self.reservation.take();
        let v1::ScoreStreamRequest { id, item, options } = request;
        if !self.pending_ids.insert(id) {
            return Err(Problem::bad_request("id", format!("an item with id {id} is still pending")));
        }
        if options.is_some() {
            self.options = convert::call_options(&self.scoring, options.as_ref());
        }

        let scoring = Arc::clone(&self.scoring);
        let reconnect = self.reconnect.clone();
        let caller = self.caller.for_stream_item(scoring.default_timeout);
        let lane = self.lane.next_item(&caller);
        let item = item.unwrap_or_default();
        let conversations = item.conversations();
        let receive = tracing::debug_span!(target: STAGE, parent: &caller.span, "receive", items = 1);
        let call = self.options.clone().map(|options| {
            let input = receive.in_scope(|| convert::score_input(item, &options.reward().fields, options.messages()));
            (options, input)
        });

        Ok(async move {
            let result = match call {
                Ok((options, input)) => {
                    let result = scoring.score(&caller, &options, [input].into(), &lane).await;
                    result.map(|answers| (answers, options.kind()))
                }
                Err(problem) => Err(problem),
            };

            let (item, timing) = match result {
                Ok((CallAnswers { mut answers, times, .. }, kind)) => {
                    (answers.pop().map(|answers| convert::item_result("item", kind, answers)), times.into())
                }
                // no other item would have room either
                Err(problem) if problem.has_long_retry_delay() => return Err(problem),
                Err(problem) => (Some(convert::rejected_item(conversations, problem)), v1::Timing::default()),
            };
            let response = v1::ScoreStreamResponse { id, item, timing: Some(timing), reconnect: reconnect.is_due() };
            Ok(AnsweredItem { response, permit })
        })
    }
}

fn disconnected() -> Status {
    Status::cancelled("the client disconnected")
}
