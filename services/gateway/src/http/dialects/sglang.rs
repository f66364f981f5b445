//! SGLang's `/classify` and `/v1/score`.
//!
//! - `/classify` returns an `embedding` for a text or its token ids, and a list for a list. POLAR's client uses it as
//!   well.
//! - `/v1/score` joins each item to a query, and returns its score. With `label_token_ids`, the model of a judge
//!   returns the probabilities of these tokens instead.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use runtime::axum::Json;
use runtime::axum::response::{IntoResponse as _, Response};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::exchange::{
    ClientProfile, ConversationScore, DialectRequest, Inputs, OtherFields, PreparedCall, ScoreBody, ScoreParams,
    ScoringResult, TextInput, TokenUsage, parse_value, score,
};
use crate::http::{LabelParams, QueryItems, Route, label_probabilities, read_labels};
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/classify", &CLIENTS, score::<ClassifyRequest>).identified_by(&["text", "input_ids"]),
    Route::post("/v1/score", &CLIENTS, |request| Box::pin(score_items(request)))
        .identified_by(&["query", "label_token_ids"]),
    Route::get("/model_info", &CLIENTS, |request| Box::pin(async move { Ok(Json(info(&request)).into_response()) })),
    // name of the route before version 0.5.23
    Route::get("/get_model_info", &CLIENTS, |request| {
        Box::pin(async move { Ok(Json(info(&request)).into_response()) })
    }),
    Route::get("/health_generate", &CLIENTS, |request| {
        Box::pin(async move { request.check_ready().map(|()| ().into_response()) })
    }),
];

const CLIENTS: ClientProfile = ClientProfile {
    wait_timeout: Some(Duration::from_secs(300)),
    error_body: |problem, _| json!({ "error": { "message": problem.to_string() } }),
};

/// A request to `/classify`.
#[derive(Deserialize)]
struct ClassifyRequest {
    model: Option<String>,
    text: Option<TextInput>,
    input_ids: Option<TextInput>,
    /// True if the request has a list.
    #[serde(skip)]
    is_list: bool,
    #[serde(flatten)]
    others: OtherFields,
}

/// One result, or a list if the request has a list.
#[derive(Serialize)]
#[serde(untagged)]
enum ClassifyResponse {
    One(Embedded),
    Many(Vec<Embedded>),
}

/// The result of a conversation. The embedding holds its score.
#[derive(Serialize)]
struct Embedded {
    embedding: Vec<f32>,
    meta_info: MetaInfo,
}

#[derive(Serialize)]
struct MetaInfo {
    id: String,
    finish_reason: Option<()>,
    prompt_tokens: u32,
}

/// A list of items to join to the query, after it or before it.
#[derive(Deserialize)]
struct ScoreItemsRequest {
    model: Option<String>,
    query: Option<TextInput>,
    items: TextInput,
    #[serde(default)]
    item_first: bool,
    /// Rejected without labels, as the softmax of a single logit is always 1.
    #[serde(default)]
    apply_softmax: bool,
    /// One list of ids, or a list for each item. A reward model ignores it, as in SGLang.
    #[serde(default)]
    label_token_ids: Value,
    /// The temperature of the softmax over the labels. Ignored without labels.
    #[serde(default)]
    temperature: Value,
    return_token_logprobs: Option<bool>,
    #[serde(flatten)]
    others: OtherFields,
}

/// The response of `/v1/score`.
#[derive(Serialize)]
struct ItemScores {
    /// A row for each item: its score, or the probability of each label.
    scores: Vec<Vec<f32>>,
    /// For each item, the log probabilities of its labels in the whole vocabulary.
    #[serde(skip_serializing_if = "Option::is_none")]
    token_logprobs: Option<Vec<Vec<f32>>>,
    model: String,
    usage: TokenUsage,
    object: &'static str,
}

/// Describes the served model, or the first by name if there are several.
fn info(request: &DialectRequest) -> Value {
    let Some(model) = request.state.scoring.bases().next() else { return Value::Null };
    let name = &model.name;
    let architecture = &model.first_model().backend.architecture;
    json!({
        "model_path": name, "served_model_name": name, "tokenizer_path": name, "is_generation": false,
        "weight_version": model.listing().generation.to_string(),
        "model_type": architecture.to_lowercase(), "architectures": [format!("{architecture}ForSequenceClassification")],
    })
}

async fn score_items(request: DialectRequest) -> Result<Response, Problem> {
    let body: ScoreItemsRequest = request.parse_body()?;
    if !body.label_token_ids.is_null() {
        let call = request.prepare_for_model(body.model.clone().unwrap_or_default()).await?;
        if call.options.reward().require_labels().is_ok() {
            return body.read_labels(&request, call).await;
        }
    }
    request.respond(body).await
}

// === impl ScoreItemsRequest ===

impl ScoreItemsRequest {
    async fn read_labels(mut self, request: &DialectRequest, call: PreparedCall) -> Result<Response, Problem> {
        let temperature = self.softmax_temperature()?;
        let inputs = self.take_inputs()?;
        let labels = self.labels(inputs.list.len()).map_err(|problem| problem.within("label_token_ids"))?;

        let params = LabelParams { inputs, labels, apply_softmax: self.apply_softmax };
        let respond = |scores| {
            let returns_logprobs = self.return_token_logprobs.unwrap_or_default();
            let response = self.into_response(scores);
            ItemScores {
                scores: response.scores.iter().map(|row| label_probabilities(row, temperature)).collect(),
                token_logprobs: returns_logprobs.then_some(response.scores),
                ..response
            }
        };
        read_labels(request, call, params, respond).await
    }

    /// Moves the items out of the body, each joined to the query.
    fn take_inputs(&mut self) -> Result<Inputs, Problem> {
        let items = mem::replace(&mut self.items, TextInput::List(Vec::new()));
        QueryItems::new(self.query.take(), items, self.item_first)?.join()
    }

    /// Returns the labels of each of this many items.
    fn labels(&self, items: usize) -> Result<Vec<Arc<[u32]>>, Problem> {
        if !self.label_token_ids[0].is_array() {
            return Ok(vec![parse_value::<Vec<u32>>(&self.label_token_ids)?.into(); items]);
        }

        let lists: Vec<Vec<u32>> = parse_value(&self.label_token_ids)?;
        if lists.len() != items {
            let message = format!("expected one list of ids, or a list for each of the {items} items");
            return Err(Problem::bad_request("", message));
        }
        Ok(lists.into_iter().map(Into::into).collect())
    }

    /// Returns the temperature of the softmax over the labels; None if there is no softmax.
    fn softmax_temperature(&self) -> Result<Option<f64>, Problem> {
        let temperature = if self.temperature.is_null() { Some(1.0) } else { self.temperature.as_f64() };
        match temperature.filter(|temperature| *temperature > 0.0) {
            None => Err(Problem::bad_request("temperature", "expected a number above 0")),
            Some(temperature) if self.apply_softmax => Ok(Some(temperature)),
            Some(1.0) => Ok(None),
            Some(_) => Err(Problem::bad_request("temperature", "has no effect unless apply_softmax is true")),
        }
    }
}

impl ScoreBody for ScoreItemsRequest {
    type Response = ItemScores;

    fn take_params(&mut self, _: &DialectRequest) -> Result<ScoreParams, Problem> {
        if self.apply_softmax {
            return Err(Problem::bad_request("apply_softmax", "the softmax of a single logit is always 1"));
        }
        if self.return_token_logprobs == Some(true) {
            let message = "only false is supported, except with label_token_ids for the model of a judge";
            return Err(Problem::bad_request("return_token_logprobs", message));
        }

        let inputs = self.take_inputs()?;
        Ok(ScoreParams { model: self.model.take().unwrap_or_default(), inputs, ..ScoreParams::new(&self.others) })
    }

    fn into_response(self, scores: ScoringResult) -> ItemScores {
        let usage = TokenUsage::new(&scores);
        let rows = scores.conversations.into_iter().map(|conversation| conversation.outputs).collect();
        ItemScores { scores: rows, token_logprobs: None, model: scores.model, usage, object: "scoring" }
    }
}

impl ScoreBody for ClassifyRequest {
    type Response = ClassifyResponse;

    fn take_params(&mut self, _: &DialectRequest) -> Result<ScoreParams, Problem> {
        let inputs = match (self.text.take(), self.input_ids.take()) {
            (Some(text), None) => Inputs::from_text_input("text", text)?,
            (None, Some(ids)) => Inputs::from_text_input("input_ids", ids)?,
            _ => return Err(Problem::bad_request("text", "give either text or input_ids")),
        };

        self.is_list = inputs.is_list;
        Ok(ScoreParams { model: self.model.take().unwrap_or_default(), inputs, ..ScoreParams::new(&self.others) })
    }

    fn into_response(self, scores: ScoringResult) -> ClassifyResponse {
        let ScoringResult { id, conversations, .. } = scores;
        let embedded = |ConversationScore { outputs, tokens, .. }| {
            let meta_info = MetaInfo { id: id.clone(), finish_reason: None, prompt_tokens: tokens };
            Embedded { embedding: outputs, meta_info }
        };

        let mut results: Vec<_> = conversations.into_iter().map(embedded).collect();
        match results.pop_if(|_| !self.is_list) {
            Some(result) => ClassifyResponse::One(result),
            None => ClassifyResponse::Many(results),
        }
    }
}
