//! The gRPC services of text-embeddings-inference. Converts messages to the bodies of its HTTP API, and the results to
//! messages.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::{self, Stream, StreamExt as _};
use proto::tei::v1 as wire;
use proto::tei::v1::{info_server, predict_server, rerank_server};
use runtime::axum::http::HeaderMap;
use runtime::server::BodyReservation;
use tonic::{Request, Response, Status, Streaming};

use super::response;
use crate::http::dialects::tei::{LabelScore, Predict, PredictInputs, Predicted, RankedText, Rerank};
use crate::http::{DialectRequest, Document, Documents, HttpState, Others, ScoreBody, Strings, Truncation};
use crate::problem::Problem;

/// The services of text-embeddings-inference.
#[derive(Clone)]
pub(super) struct Tei(pub(super) Arc<HttpState>);

/// Responses in the order of the requests.
type PredictResponses = Pin<Box<dyn Stream<Item = Result<wire::PredictResponse, Status>> + Send>>;

const DIALECT: &str = "tei";

// === impl Tei ===

impl Tei {
    /// Handles a request. Returns the response, its metadata, and the headers that describe the scores.
    async fn answer<A: ScoreBody>(
        &self,
        name: &'static str,
        call: DialectRequest,
        mut body: A,
    ) -> Result<(A::Answer, wire::Metadata, HeaderMap), Problem> {
        let work = async {
            let mut scores = call.scores(body.request()?).await?;
            let compute_tokens = scores.each.iter().fold(0, |sum: u32, scored| sum.saturating_add(scored.tokens));
            let headers = std::mem::take(&mut scores.headers);
            Ok((body.answer(scores), wire::Metadata { compute_tokens }, headers))
        };
        self.0.scoring.call(name, work).await
    }

    async fn predicted(
        &self,
        name: &'static str,
        call: DialectRequest,
        body: Predict,
    ) -> Result<Response<wire::PredictResponse>, Status> {
        let (answer, metadata, headers) = self.answer(name, call, body).await?;
        let classes = match answer {
            Predicted::One(classes) => classes,
            Predicted::Many(all) => all.into_iter().flatten().collect(),
        };
        let prediction = |LabelScore { score, label }| wire::Prediction { score, label };
        let predictions = classes.into_iter().map(prediction).collect();
        Ok(response(wire::PredictResponse { predictions, metadata: Some(metadata) }, headers))
    }

    /// Handles a stream. At most as many messages are read as may be open.
    fn stream<M: Send + 'static>(
        &self,
        name: &'static str,
        request: Request<Streaming<M>>,
        read: fn(M) -> Result<Predict, Problem>,
    ) -> Response<PredictResponses> {
        let admitted = request.extensions().get::<BodyReservation>().cloned().unwrap_or_default();
        let headers = request.metadata().as_ref().clone();
        let (tei, ending) = (self.clone(), self.0.scoring.ending.clone());
        let request = request.into_inner().take_until(ending.clone().cancelled_owned());
        let answers = request.map(move |message| {
            // released after the response
            let (tei, held) = (tei.clone(), admitted.take());
            let call = DialectRequest::of_message(&tei.0, DIALECT, headers.clone(), true);
            async move {
                let answer = tei.predicted(name, call, read(message?)?).await;
                drop(held);
                answer.map(Response::into_inner)
            }
        });
        let last = stream::once(async move { ending.is_cancelled().then(|| Err(Problem::ending().into())) });
        let answers = answers.buffered(self.0.scoring.stream_items).chain(last.filter_map(std::future::ready));
        Response::new(Box::pin(answers))
    }
}

fn call<M>(tei: &Tei, request: Request<M>) -> (DialectRequest, M) {
    let (metadata, _, message) = request.into_parts();
    (DialectRequest::of_message(&tei.0, DIALECT, metadata.into_headers(), false), message)
}

fn text(message: wire::PredictRequest) -> Result<Predict, Problem> {
    let wire::PredictRequest { inputs, truncate, raw_scores, truncation_direction } = message;
    body(Strings::One(inputs), truncate, truncation_direction, raw_scores)
}

fn pair(message: wire::PredictPairRequest) -> Result<Predict, Problem> {
    let wire::PredictPairRequest { inputs, truncate, raw_scores, truncation_direction } = message;
    if inputs.len() != 2 {
        return Err(Problem::bad_request("inputs", "expected a question and its answer"));
    }
    body(Strings::Many(inputs), truncate, truncation_direction, raw_scores)
}

fn body(inputs: Strings, truncate: bool, side: Option<i32>, raw_scores: Option<bool>) -> Result<Predict, Problem> {
    let (inputs, truncate, truncation_direction) = (PredictInputs::One(inputs), Some(truncate), direction(side)?);
    let (parameters, others) = (Others, Others);
    Ok(Predict { model: None, inputs, truncate, truncation_direction, raw_scores, parameters, others })
}

fn direction(said: Option<i32>) -> Result<Option<Truncation>, Problem> {
    let direction = |said| match wire::TruncationDirection::try_from(said) {
        Ok(wire::TruncationDirection::Left) => Ok(Truncation::Left),
        Ok(wire::TruncationDirection::Right) => Ok(Truncation::Right),
        Err(_) => Err(Problem::bad_request("truncation_direction", format!("unknown value {said}"))),
    };
    said.map(direction).transpose()
}

// === what is served ===

#[tonic::async_trait]
impl predict_server::Predict for Tei {
    type PredictStreamStream = PredictResponses;
    type PredictPairStreamStream = PredictResponses;

    async fn predict(&self, request: Request<wire::PredictRequest>) -> Result<Response<wire::PredictResponse>, Status> {
        let (call, message) = call(self, request);
        self.predicted("tei.v1/Predict", call, text(message)?).await
    }

    async fn predict_pair(
        &self,
        request: Request<wire::PredictPairRequest>,
    ) -> Result<Response<wire::PredictResponse>, Status> {
        let (call, message) = call(self, request);
        self.predicted("tei.v1/PredictPair", call, pair(message)?).await
    }

    async fn predict_stream(
        &self,
        request: Request<Streaming<wire::PredictRequest>>,
    ) -> Result<Response<PredictResponses>, Status> {
        Ok(self.stream("tei.v1/PredictStream", request, text))
    }

    async fn predict_pair_stream(
        &self,
        request: Request<Streaming<wire::PredictPairRequest>>,
    ) -> Result<Response<PredictResponses>, Status> {
        Ok(self.stream("tei.v1/PredictPairStream", request, pair))
    }
}

#[tonic::async_trait]
impl rerank_server::Rerank for Tei {
    async fn rerank(&self, request: Request<wire::RerankRequest>) -> Result<Response<wire::RerankResponse>, Status> {
        let (call, message) = call(self, request);
        let wire::RerankRequest { query, texts, truncate, raw_scores, return_text, truncation_direction } = message;
        let (truncate, truncation_direction) = (Some(truncate), direction(truncation_direction)?);
        let texts = Some(Documents::Many(texts.into_iter().map(Document::Text).collect()));
        let body = Rerank {
            model: None,
            query,
            texts,
            documents: None,
            return_text: Some(return_text),
            truncate,
            truncation_direction,
            raw_scores,
            others: Others,
        };
        let (ranked, metadata, headers) = self.answer("tei.v1/Rerank", call, body).await?;
        let rank = |RankedText { index, text, score }| {
            let index = u32::try_from(index).unwrap_or(u32::MAX);
            wire::Rank { index, text, score }
        };
        let ranks = ranked.into_iter().map(rank).collect();
        Ok(response(wire::RerankResponse { ranks, metadata: Some(metadata) }, headers))
    }
}

#[tonic::async_trait]
impl info_server::Info for Tei {
    async fn info(&self, _request: Request<wire::InfoRequest>) -> Result<Response<wire::InfoResponse>, Status> {
        let models: Vec<_> = self.0.scoring.bases().map(|model| model.listed()).collect();
        let longest = models.iter().map(|model| model.max_length).min().unwrap_or_default();
        let first = models.into_iter().next().ok_or_else(|| Status::from(Problem::internal()))?;
        Ok(Response::new(wire::InfoResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            model_id: first.name,
            model_sha: Some(first.fingerprint).filter(|fingerprint| !fingerprint.is_empty()),
            model_type: wire::ModelType::Classifier.into(),
            max_input_length: u32::try_from(longest).unwrap_or(u32::MAX),
        }))
    }
}
