//! SGLang's `/classify` and `/v1/score`.
//!
//! - `/classify` returns an `embedding` for a text or its token ids, and a list for a list. POLAR's client uses it as
//!   well.
//! - `/v1/score` joins each item to a query, and returns the raw logits.

use std::time::Duration;

use prompt::Input;
use runtime::axum::Json;
use runtime::axum::response::IntoResponse as _;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::exchange::{
    Clients, ConversationScore, DialectRequest, Route, ScoreBody, ScoringRequest, ScoringResult, score,
};
use super::fields::{Inputs, Others, TextInput, TokenUsage};
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/classify", &CLIENTS, score::<ClassifyRequest>).identified_by(&["text", "input_ids"]),
    Route::post("/v1/score", &CLIENTS, score::<ScoreItemsRequest>).identified_by(&["query"]),
    Route::get("/model_info", &CLIENTS, |call| Box::pin(async move { Ok(Json(info(&call)).into_response()) })),
    // name of the route before version 0.5.23
    Route::get("/get_model_info", &CLIENTS, |call| Box::pin(async move { Ok(Json(info(&call)).into_response()) })),
    Route::get("/health_generate", &CLIENTS, |call| {
        Box::pin(async move { call.is_ready().map(|()| ().into_response()) })
    }),
];

const CLIENTS: Clients = Clients {
    patience: Some(Duration::from_secs(300)),
    error: |problem, _| json!({ "error": { "message": problem.to_string() } }),
};

#[derive(Deserialize)]
struct ClassifyRequest {
    model: Option<String>,
    text: Option<TextInput>,
    input_ids: Option<TextInput>,
    /// True if the request has a list.
    #[serde(skip)]
    is_list: bool,
    #[serde(flatten)]
    _others: Others,
}

/// One result, or a list if the request has a list.
#[derive(Serialize)]
#[serde(untagged)]
enum ClassifyResponse {
    One(Embedded),
    Many(Vec<Embedded>),
}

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
    query: TextInput,
    items: TextInput,
    #[serde(default)]
    item_first: bool,
    /// Rejected, as the softmax of a single logit is always 1.
    #[serde(default)]
    apply_softmax: bool,
    /// Ignored, as only models that generate text use it.
    #[serde(rename = "label_token_ids")]
    _label_token_ids: Option<IgnoredAny>,
    #[serde(flatten)]
    _others: Others,
}

#[derive(Serialize)]
struct Scoring {
    /// A row of one logit for each item.
    scores: Vec<Vec<f32>>,
    model: String,
    usage: TokenUsage,
    object: &'static str,
}

/// Describes the served model, or the first by name if there are several.
fn info(call: &DialectRequest) -> Value {
    let Some(model) = call.state.scoring.bases().next() else { return Value::Null };
    let (name, architecture) = (&model.name, &model.architecture);
    json!({
        "model_path": name, "served_model_name": name, "tokenizer_path": name, "is_generation": false,
        "weight_version": model.listed().generation.to_string(),
        "model_type": architecture.to_lowercase(), "architectures": [format!("{architecture}ForSequenceClassification")],
    })
}

impl ScoreBody for ScoreItemsRequest {
    type Answer = Scoring;

    fn request(&mut self) -> Result<ScoringRequest, Problem> {
        if self.apply_softmax {
            return Err(Problem::bad_request("apply_softmax", "the softmax of a single logit is always 1"));
        }
        let one = Inputs::given("query", std::mem::replace(&mut self.query, TextInput::List(Vec::new())))?.list;
        let items = Inputs::given("items", std::mem::replace(&mut self.items, TextInput::List(Vec::new())))?;
        let join = |item| match (&one[..], item) {
            ([Input::Text(query)], Input::Text(item)) => {
                Some(Input::Text(if self.item_first { item + query } else { format!("{query}{item}") }))
            }
            ([Input::TokenIds(query)], Input::TokenIds(item)) => Some(Input::TokenIds(if self.item_first {
                [&item, &query[..]].concat()
            } else {
                [query, &item[..]].concat()
            })),
            _ => None,
        };
        let list = items.list.into_iter().map(join).collect::<Option<_>>();
        let expected =
            || Problem::bad_request("items", "expected the same type as the query: both text, or both token ids");
        let inputs = Inputs { list: list.ok_or_else(expected)?, field: "items", is_list: true };
        Ok(ScoringRequest { model: self.model.take().unwrap_or_default(), inputs, ..ScoringRequest::default() })
    }

    fn answer(self, scores: ScoringResult) -> Scoring {
        let usage = TokenUsage::of(&scores);
        let rows = scores.each.into_iter().map(|scored| scored.outputs).collect();
        Scoring { scores: rows, model: scores.model, usage, object: "scoring" }
    }
}

impl ScoreBody for ClassifyRequest {
    type Answer = ClassifyResponse;

    fn request(&mut self) -> Result<ScoringRequest, Problem> {
        let inputs = match (self.text.take(), self.input_ids.take()) {
            (Some(text), None) => Inputs::given("text", text)?,
            (None, Some(ids)) => Inputs::given("input_ids", ids)?,
            _ => return Err(Problem::bad_request("text", "give either text or input_ids")),
        };
        self.is_list = inputs.is_list;
        Ok(ScoringRequest { model: self.model.take().unwrap_or_default(), inputs, ..ScoringRequest::default() })
    }

    fn answer(self, ScoringResult { id, each, .. }: ScoringResult) -> ClassifyResponse {
        let embedded = |ConversationScore { outputs, tokens, .. }| {
            let meta_info = MetaInfo { id: id.clone(), finish_reason: None, prompt_tokens: tokens };
            Embedded { embedding: outputs, meta_info }
        };
        let mut all: Vec<_> = each.into_iter().map(embedded).collect();
        match all.pop_if(|_| !self.is_list) {
            Some(one) => ClassifyResponse::One(one),
            None => ClassifyResponse::Many(all),
        }
    }
}
