//! The gRPC services: those of `assay.v1` over the [`ScoringService`], and those of other servers, in a file each.

mod convert;
mod infer;
mod stream;
mod tei;

use std::sync::Arc;

use proto::inference::grpc_inference_service_server::GrpcInferenceServiceServer;
use proto::tei::v1::info_server::InfoServer;
use proto::tei::v1::predict_server::PredictServer;
use proto::tei::v1::rerank_server::RerankServer;
use proto::v1;
use proto::v1::reward_service_server::{RewardService, RewardServiceServer};
use proto::v1::status_service_server::StatusServiceServer;
use proto::v1::version_service_server::VersionServiceServer;
use protocol::ReadoutKind;
use runtime::axum::http::HeaderMap;
use runtime::trace::STAGE;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::{Extensions, Request, Response, Status, Streaming};

use self::infer::Infer;
use self::tei::Tei;
use crate::headers::grpc_timeout;
use crate::http::HttpState;
use crate::problem::Problem;
use crate::scoring::{CallLane, CallOptions, Caller, Counted, Listed, Model, ScoreInput, ScoringService};

/// The reward service.
#[derive(Clone)]
struct RewardHandler(Arc<ScoringService>);

/// Adds the gateway's services to `others`.
///
/// # Errors
/// If the descriptors for reflection are invalid.
pub(crate) fn routes(state: &Arc<HttpState>, others: Routes) -> Result<Routes, tonic_reflection::server::Error> {
    let (largest, tei, infer) = (state.largest, Tei(Arc::clone(state)), Infer(Arc::clone(state)));
    let rewards = RewardServiceServer::new(RewardHandler(Arc::clone(&state.scoring)))
        .max_decoding_message_size(largest)
        .max_encoding_message_size(usize::MAX);
    let rerank =
        RerankServer::new(tei.clone()).max_decoding_message_size(largest).max_encoding_message_size(usize::MAX);
    let reflection =
        || tonic_reflection::server::Builder::configure().register_encoded_file_descriptor_set(proto::DESCRIPTORS);
    let routes = others.add_service(rewards).add_service(StatusServiceServer::new(state.observer.clone()));
    let routes = routes.add_service(VersionServiceServer::from_arc(Arc::clone(&state.versions)));
    let routes = routes.add_service(rerank).add_service(InfoServer::new(tei.clone()));
    let routes = routes.add_service(PredictServer::new(tei).max_decoding_message_size(largest));
    let routes = routes.add_service(GrpcInferenceServiceServer::new(infer).max_decoding_message_size(largest));
    Ok(routes.add_service(reflection().build_v1()?).add_service(reflection().build_v1alpha()?))
}

// === impl RewardHandler ===

impl RewardHandler {
    fn caller<T>(&self, request: &Request<T>) -> Result<Caller, Problem> {
        let headers = request.metadata().as_ref();
        self.0.caller(headers, grpc_timeout(headers)?)
    }

    /// Returns the lane of a call: that of its sequence, or one of its own.
    fn call_lane(&self, caller: &Caller, headers: &HeaderMap) -> Result<CallLane, Problem> {
        let Some(value) = headers.get(proto::SEQUENCE_KEY) else { return Ok(self.0.call_lane(false)) };
        let parse = || {
            let (id, number) = value.to_str().ok()?.split_once('-')?;
            Some((id.parse().ok()?, number.parse().ok()?))
        };
        let expected = "expected two decimal numbers: ID-NUMBER";
        let (id, number) = parse().ok_or_else(|| Problem::bad_request(proto::SEQUENCE_KEY, expected))?;
        Ok(self.0.sequence_lane(caller, id, number))
    }

    fn reading(&self, options: Option<&v1::Options>) -> Result<CallOptions, Problem> {
        let default = v1::Options::default();
        let options = options.unwrap_or(&default);
        let reading = convert::readout_kind(options).and_then(|kind| {
            let reading = self.0.reading(&options.model, convert::options(options)?)?;
            let steps = options.step_positions.clone();
            let reading = reading.with_kind(kind).with_normalization(options.normalize)?;
            let reading = reading.with_steps(&options.step_token, steps)?;
            Ok(reading.with_generations(options.min_generation, options.generation))
        });
        reading.map_err(|problem| if problem.path.is_empty() { problem } else { problem.within("options") })
    }

    async fn score_items(&self, request: Request<v1::ScoreRequest>) -> Result<v1::ScoreResponse, Problem> {
        let caller = self.caller(&request)?;
        let call_lane = self.call_lane(&caller, request.metadata().as_ref())?;
        let v1::ScoreRequest { items, options } = request.into_inner();
        let reading = self.reading(options.as_ref())?;
        let given = read(&caller, items)?;
        let scored = self.0.score(&caller, &reading, given.into(), &call_lane).await?;
        let items =
            (0..).zip(scored.answers).map(|(number, answers)| convert::result(&item(number), reading.kind(), answers));
        Ok(v1::ScoreResponse { items: items.collect(), timing: Some(scored.times.into()) })
    }

    async fn tokenize_items(&self, request: Request<v1::TokenizeRequest>) -> Result<v1::TokenizeResponse, Problem> {
        let caller = self.caller(&request)?;
        let v1::TokenizeRequest { items, options } = request.into_inner();
        let reading = self.reading(options.as_ref())?;
        let given = read(&caller, items)?;
        let shown = self.0.tokenize(&caller, &reading, given).await?;
        let items = (0..).zip(shown).map(|(number, shown)| convert::tokenized(&item(number), shown));
        Ok(v1::TokenizeResponse { items: items.collect() })
    }
}

/// Returns the name of an item in messages.
fn item(number: usize) -> String {
    format!("items[{number}]")
}

/// Converts the items of a request.
fn read(caller: &Caller, items: Vec<v1::Item>) -> Result<Vec<ScoreInput>, Problem> {
    if items.is_empty() {
        return Err(Problem::bad_request("items", "the list is empty"));
    }
    let _call = caller.span.enter();
    let _receive = tracing::debug_span!(target: STAGE, "receive", items = items.len()).entered();
    ScoreInput::check_room(items.iter().map(v1::Item::conversations).fold(0, usize::saturating_add))?;
    Ok(items.into_iter().map(convert::given).collect())
}

/// Creates a response with HTTP headers as its metadata.
fn response<M>(message: M, headers: HeaderMap) -> Response<M> {
    Response::from_parts(MetadataMap::from_headers(headers), message, Extensions::default())
}

#[tonic::async_trait]
impl RewardService for RewardHandler {
    type ScoreStreamStream = ReceiverStream<Result<v1::ScoreStreamResponse, Status>>;

    async fn score(&self, request: Request<v1::ScoreRequest>) -> Result<Response<v1::ScoreResponse>, Status> {
        Ok(Response::new(self.0.call("Score", self.score_items(request)).await?))
    }

    async fn score_stream(
        &self,
        request: Request<Streaming<v1::ScoreStreamRequest>>,
    ) -> Result<Response<Self::ScoreStreamStream>, Status> {
        let counted = Counted::new("ScoreStream");
        let caller = match self.0.ending.is_cancelled() {
            true => Err(Problem::ending()),
            false => self.caller(&request),
        };
        match caller {
            Ok(caller) => Ok(Response::new(stream::start(self.clone(), caller, request, counted))),
            Err(problem) => {
                counted.with(problem.call());
                Err(problem.into())
            }
        }
    }

    async fn tokenize(&self, request: Request<v1::TokenizeRequest>) -> Result<Response<v1::TokenizeResponse>, Status> {
        Ok(Response::new(self.0.call("Tokenize", self.tokenize_items(request)).await?))
    }

    async fn list_models(
        &self,
        _request: Request<v1::ListModelsRequest>,
    ) -> Result<Response<v1::ListModelsResponse>, Status> {
        let models = self.0.models.values().map(|model| listed(model)).collect();
        Counted::new("ListModels").with(tonic::Code::Ok);
        Ok(Response::new(v1::ListModelsResponse { models, largest_message: self.0.largest as u64 }))
    }
}

fn listed(model: &Model) -> v1::Model {
    let Listed { name, generation, fingerprint, max_length, replicas_ready } = model.listed();
    let small = |count| u32::try_from(count).unwrap_or(u32::MAX);
    let output = match model.offered_kinds().first() {
        None => v1::Output::Unspecified,
        Some(ReadoutKind::Score) => v1::Output::Score,
        Some(ReadoutKind::Features) => v1::Output::Features,
    };
    let (max_length, replicas_ready, output) = (small(max_length), small(replicas_ready), output.into());
    let base = if model.adapter.is_empty() { String::new() } else { model.base.clone() };
    let has_normalization = model.normalization.is_some();
    let earlier_fingerprints = model.earlier_fingerprints(&fingerprint);
    v1::Model {
        name,
        generation,
        fingerprint,
        max_length,
        replicas_ready,
        output,
        has_normalization,
        base,
        has_steps: true,
        earlier_fingerprints,
    }
}
