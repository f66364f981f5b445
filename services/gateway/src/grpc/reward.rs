//! `assay.v1.RewardService` over the [`ScoringService`]: scores, streams of scores, tokens, and the list of models.

use std::sync::Arc;

use proto::v1::reward_service_server::RewardService;
use proto::{Message, v1};
use runtime::axum::http::{HeaderMap, HeaderValue};
use runtime::trace::STAGE;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{convert, stream};
use crate::headers::grpc_timeout;
use crate::large_calls;
use crate::problem::Problem;
use crate::scoring::{CallAnswers, CallCounter, CallLane, CallOptions, Caller, ScoreInput, ScoringService};

/// The reward service.
pub(super) struct RewardHandler {
    pub(super) scoring: Arc<ScoringService>,
}

// === impl RewardHandler ===

#[tonic::async_trait]
impl RewardService for RewardHandler {
    type ScoreStreamStream = ReceiverStream<Result<v1::ScoreStreamResponse, Status>>;

    async fn score(&self, request: Request<v1::ScoreRequest>) -> Result<Response<v1::ScoreResponse>, Status> {
        Ok(Response::new(self.scoring.call("Score", self.score_items(request)).await?))
    }

    async fn score_stream(
        &self,
        request: Request<Streaming<v1::ScoreStreamRequest>>,
    ) -> Result<Response<Self::ScoreStreamStream>, Status> {
        let counter = CallCounter::new("ScoreStream");
        let caller =
            if self.scoring.draining.is_cancelled() { Err(Problem::shutting_down()) } else { self.caller(&request) };

        match caller {
            Ok(caller) => Ok(Response::new(stream::start(Arc::clone(&self.scoring), caller, request, counter))),
            Err(problem) => {
                counter.finish(problem.grpc_code());
                Err(problem.into())
            }
        }
    }

    async fn tokenize(&self, request: Request<v1::TokenizeRequest>) -> Result<Response<v1::TokenizeResponse>, Status> {
        Ok(Response::new(self.scoring.call("Tokenize", self.tokenize_items(request)).await?))
    }

    async fn list_models(
        &self,
        request: Request<v1::ListModelsRequest>,
    ) -> Result<Response<v1::ListModelsResponse>, Status> {
        let models = if request.get_ref().generation > 0 {
            vec![self.model_after_promotion(&request)?]
        } else {
            let rewards = self.scoring.rewards.values();
            let pinned = |model| self.scoring.pinned_version(request.metadata().as_ref(), model);
            rewards.map(|model| convert::model(model, self.scoring.is_default(model), pinned(model))).collect()
        };
        let waits = self.scoring.waits_for(request.metadata().as_ref());
        CallCounter::new("ListModels").finish(tonic::Code::Ok);
        Ok(Response::new(v1::ListModelsResponse {
            models,
            largest_message: self.scoring.max_message_bytes as u64,
            waits,
        }))
    }
}

impl RewardHandler {
    async fn score_items(&self, request: Request<v1::ScoreRequest>) -> Result<v1::ScoreResponse, Problem> {
        let caller = self.caller(&request)?;
        let lane = self.call_lane(&caller, request.metadata().as_ref())?;
        let v1::ScoreRequest { items, options } = request.into_inner();
        let call_options = convert::call_options(&self.scoring, options.as_ref())?;
        let inputs = convert_items(&caller, items, &call_options).await?;

        let CallAnswers { answers, times, .. } =
            self.scoring.score(&caller, &call_options, inputs.into(), &lane).await?;

        let kind = call_options.kind();
        let items = (0..).zip(answers).map(|(index, answers)| convert::item_result(&item_path(index), kind, answers));
        Ok(v1::ScoreResponse { items: items.collect(), timing: Some(times.into()) })
    }

    async fn tokenize_items(&self, request: Request<v1::TokenizeRequest>) -> Result<v1::TokenizeResponse, Problem> {
        let caller = self.caller(&request)?;
        let v1::TokenizeRequest { items, options } = request.into_inner();
        let call_options = convert::call_options(&self.scoring, options.as_ref())?;
        let inputs = convert_items(&caller, items, &call_options).await?;

        let tokenized = self.scoring.tokenize(&caller, &call_options, inputs).await?;

        let items = (0..).zip(tokenized).map(|(index, texts)| convert::tokenized_item(&item_path(index), texts));
        Ok(v1::TokenizeResponse { items: items.collect() })
    }

    fn model_after_promotion(&self, request: &Request<v1::ListModelsRequest>) -> Result<v1::Model, Problem> {
        let v1::ListModelsRequest { generation, model } = request.get_ref().clone();
        let options = v1::Options { model, generation, ..v1::Options::default() };
        let options = convert::call_options(&self.scoring, Some(&options))?;
        let reward = options.reward();
        let weights = reward.main_backend().map_or(&reward.name, |backend| &backend.name);
        if let Some(authenticated) = self.caller(request)?.key {
            authenticated.key.check_manages(weights)?;
        }

        let Some((version, identity)) = reward.after_promotion(generation) else {
            let message = format!(
                "generation {generation} of {weights} is not loaded for {}: `assay models list` shows those that are",
                reward.name
            );
            return Err(Problem::bad_request("generation", message));
        };
        let version = dispatch::Version { generation, ..version };
        Ok(convert::model(reward, self.scoring.is_default(reward), Some((version, Some(identity)))))
    }

    fn caller<T>(&self, request: &Request<T>) -> Result<Caller, Problem> {
        let headers = request.metadata().as_ref();
        self.scoring.caller(headers, grpc_timeout(headers)?)
    }

    /// Returns the lane of a call: that of its sequence, or one of its own.
    fn call_lane(&self, caller: &Caller, headers: &HeaderMap) -> Result<CallLane, Problem> {
        let Some(header) = headers.get(proto::SEQUENCE_KEY) else { return Ok(self.scoring.call_lane(false)) };

        match parse_sequence_header(header) {
            Some((id, number)) => Ok(self.scoring.sequence_lane(caller, id, number)),
            None => Err(Problem::bad_request(proto::SEQUENCE_KEY, "expected two decimal numbers: ID-NUMBER")),
        }
    }
}

/// Parses `ID-NUMBER`: the id of a sequence, and the number of the call in it.
fn parse_sequence_header(header: &HeaderValue) -> Option<(u64, u64)> {
    let (id, number) = header.to_str().ok()?.split_once('-')?;
    Some((id.parse().ok()?, number.parse().ok()?))
}

/// Converts the items of a request, unless there are none or too many.
async fn convert_items(
    caller: &Caller,
    items: Vec<v1::Item>,
    options: &CallOptions,
) -> Result<Vec<ScoreInput>, Problem> {
    if items.is_empty() {
        return Err(Problem::bad_request("items", "the list is empty"));
    }
    large_calls::report_size(items.iter().map(Message::encoded_len).sum()).await;

    let _call = caller.span.enter();
    let _receive = tracing::debug_span!(target: STAGE, "receive", items = items.len()).entered();
    ScoreInput::check_memory(items.iter().map(v1::Item::conversations).fold(0, usize::saturating_add))?;
    Ok(items.into_iter().map(|item| convert::score_input(item, &options.reward().fields, options.messages())).collect())
}

/// Returns the path of an item in error messages.
fn item_path(index: usize) -> String {
    format!("items[{index}]")
}
