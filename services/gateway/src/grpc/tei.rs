//! The gRPC services of text-embeddings-inference. Converts messages to the bodies of its HTTP API, and the results to
//! messages.

use std::pin::Pin;
use std::sync::Arc;

use conversation::Truncate;
use futures_util::stream::{self, Stream, StreamExt as _};
use proto::tei::v1 as wire;
use proto::tei::v1::{info_server, predict_server, rerank_server};
use runtime::axum::http::HeaderMap;
use runtime::server::BodyReservation;
use tonic::{Request, Response, Status, Streaming};

use super::response_with_headers;
use crate::exchange::tei::{LabelScore, Predict, PredictInputs, Predicted, RankedText, Rerank};
use crate::exchange::{DialectRequest, Document, Documents, GatewayState, OtherFields, ScoreBody, Strings};
use crate::problem::Problem;
use crate::scoring::saturating_u32;

/// The services of text-embeddings-inference.
#[derive(Clone)]
pub(super) struct TeiHandler {
    pub(super) state: Arc<GatewayState>,
}

/// The response of the HTTP API, and the metadata that gRPC sends with it.
struct TeiResponse<T> {
    body: T,
    metadata: wire::Metadata,
    /// The headers that describe the scores.
    headers: HeaderMap,
}

/// Responses in the order of the requests.
type PredictResponses = Pin<Box<dyn Stream<Item = Result<wire::PredictResponse, Status>> + Send>>;

const DIALECT: &str = "tei";

// === impl Tei ===

impl TeiHandler {
    /// Scores the body of a request, and counts the call under `name`.
    async fn handle<B: ScoreBody>(
        &self,
        name: &'static str,
        request: DialectRequest,
        mut body: B,
    ) -> Result<TeiResponse<B::Response>, Problem> {
        let work = async {
            let mut scores = request.score(body.take_params(&request)?).await?;

            let compute_tokens = scores.conversations.iter().map(|score| score.tokens).fold(0, u32::saturating_add);
            let headers = std::mem::take(&mut scores.headers);
            Ok(TeiResponse { body: body.into_response(scores), metadata: wire::Metadata { compute_tokens }, headers })
        };
        self.state.scoring.call(name, work).await
    }

    async fn handle_predict(
        &self,
        name: &'static str,
        request: DialectRequest,
        body: Predict,
    ) -> Result<Response<wire::PredictResponse>, Status> {
        let TeiResponse { body, metadata, headers } = self.handle(name, request, body).await?;

        let classes = match body {
            Predicted::One(classes) => classes,
            Predicted::Many(lists) => lists.into_iter().flatten().collect(),
        };
        let prediction = |LabelScore { score, label }| wire::Prediction { score, label };
        let predictions = classes.into_iter().map(prediction).collect();
        Ok(response_with_headers(wire::PredictResponse { predictions, metadata: Some(metadata) }, headers))
    }

    /// Handles a stream. No more messages are read while the limit of unanswered ones is reached.
    fn handle_stream<M: Send + 'static>(
        &self,
        name: &'static str,
        request: Request<Streaming<M>>,
        to_body: fn(M) -> Result<Predict, Problem>,
    ) -> Response<PredictResponses> {
        let reservation = request.extensions().get::<BodyReservation>().cloned().unwrap_or_default();
        let headers = request.metadata().as_ref().clone();
        let handler = self.clone();
        let draining = self.state.scoring.draining.clone();

        let messages = request.into_inner().take_until(draining.clone().cancelled_owned());
        let pending = messages.map(move |message| {
            let handler = handler.clone();
            let permit = reservation.take();
            let request = DialectRequest::from_grpc(&handler.state, DIALECT, headers.clone(), true);
            async move {
                let response = handler.handle_predict(name, request, to_body(message?)?).await;
                // the memory of the message is released only now
                drop(permit);
                response.map(Response::into_inner)
            }
        });
        let responses = pending.buffered(self.state.scoring.max_stream_items);

        // a stream that the shutdown has cut short must not look complete
        let shutdown_error =
            stream::once(async move { draining.is_cancelled().then(|| Err(Problem::shutting_down().into())) });
        Response::new(Box::pin(responses.chain(shutdown_error.filter_map(std::future::ready))))
    }

    /// Splits a gRPC request into a request of the dialect, and its message.
    fn split<M>(&self, request: Request<M>) -> (DialectRequest, M) {
        let (metadata, _, message) = request.into_parts();
        (DialectRequest::from_grpc(&self.state, DIALECT, metadata.into_headers(), false), message)
    }
}

fn text_body(message: wire::PredictRequest) -> Result<Predict, Problem> {
    let wire::PredictRequest { inputs, truncate, raw_scores, truncation_direction } = message;
    predict_body(Strings::One(inputs), truncate, truncation_direction, raw_scores)
}

fn pair_body(message: wire::PredictPairRequest) -> Result<Predict, Problem> {
    let wire::PredictPairRequest { inputs, truncate, raw_scores, truncation_direction } = message;
    if inputs.len() != 2 {
        return Err(Problem::bad_request("inputs", "expected a question and its answer"));
    }
    predict_body(Strings::Many(inputs), truncate, truncation_direction, raw_scores)
}

fn predict_body(
    inputs: Strings,
    truncate: bool,
    direction: Option<i32>,
    raw_scores: Option<bool>,
) -> Result<Predict, Problem> {
    Ok(Predict {
        model: None,
        inputs: PredictInputs::One(inputs),
        truncate: Some(truncate),
        truncation_direction: convert_direction(direction)?,
        raw_scores,
        parameters: OtherFields::default(),
        others: OtherFields::default(),
    })
}

fn convert_direction(direction: Option<i32>) -> Result<Option<Truncate>, Problem> {
    let Some(value) = direction else { return Ok(None) };
    match wire::TruncationDirection::try_from(value) {
        Ok(wire::TruncationDirection::Left) => Ok(Some(Truncate::Left)),
        Ok(wire::TruncationDirection::Right) => Ok(Some(Truncate::Right)),
        Err(_) => Err(Problem::bad_request("truncation_direction", format!("unknown value {value}"))),
    }
}

// === services ===

#[tonic::async_trait]
impl predict_server::Predict for TeiHandler {
    type PredictStreamStream = PredictResponses;
    type PredictPairStreamStream = PredictResponses;

    async fn predict(&self, request: Request<wire::PredictRequest>) -> Result<Response<wire::PredictResponse>, Status> {
        let (request, message) = self.split(request);
        self.handle_predict("tei.v1/Predict", request, text_body(message)?).await
    }

    async fn predict_pair(
        &self,
        request: Request<wire::PredictPairRequest>,
    ) -> Result<Response<wire::PredictResponse>, Status> {
        let (request, message) = self.split(request);
        self.handle_predict("tei.v1/PredictPair", request, pair_body(message)?).await
    }

    async fn predict_stream(
        &self,
        request: Request<Streaming<wire::PredictRequest>>,
    ) -> Result<Response<PredictResponses>, Status> {
        Ok(self.handle_stream("tei.v1/PredictStream", request, text_body))
    }

    async fn predict_pair_stream(
        &self,
        request: Request<Streaming<wire::PredictPairRequest>>,
    ) -> Result<Response<PredictResponses>, Status> {
        Ok(self.handle_stream("tei.v1/PredictPairStream", request, pair_body))
    }
}

#[tonic::async_trait]
impl rerank_server::Rerank for TeiHandler {
    async fn rerank(&self, request: Request<wire::RerankRequest>) -> Result<Response<wire::RerankResponse>, Status> {
        let (request, message) = self.split(request);
        let wire::RerankRequest { query, texts, truncate, raw_scores, return_text, truncation_direction } = message;
        let body = Rerank {
            model: None,
            query,
            texts: Some(Documents::Many(texts.into_iter().map(Document::Text).collect())),
            documents: None,
            return_text: Some(return_text),
            truncate: Some(truncate),
            truncation_direction: convert_direction(truncation_direction)?,
            raw_scores,
            others: OtherFields::default(),
        };

        let TeiResponse { body: ranked, metadata, headers } = self.handle("tei.v1/Rerank", request, body).await?;

        let rank = |RankedText { index, text, score }| wire::Rank { index: saturating_u32(index), text, score };
        let ranks = ranked.into_iter().map(rank).collect();
        Ok(response_with_headers(wire::RerankResponse { ranks, metadata: Some(metadata) }, headers))
    }
}

#[tonic::async_trait]
impl info_server::Info for TeiHandler {
    async fn info(&self, _request: Request<wire::InfoRequest>) -> Result<Response<wire::InfoResponse>, Status> {
        let models: Vec<_> = self.state.scoring.bases().map(|model| model.listing()).collect();
        let max_length = models.iter().map(|model| model.max_length).min().unwrap_or_default();
        let first = models.into_iter().next().ok_or_else(|| Status::from(Problem::internal()))?;

        Ok(Response::new(wire::InfoResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            model_id: first.name,
            model_sha: Some(first.fingerprint).filter(|fingerprint| !fingerprint.is_empty()),
            model_type: wire::ModelType::Classifier.into(),
            max_input_length: saturating_u32(max_length),
        }))
    }
}
