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

use crate::http::{
    ClientProfile, ConversationScore, DialectRequest, Inputs, OtherFields, Route, ScoreBody, ScoreParams,
    ScoringResult, TextInput, TokenUsage, score,
};
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/classify", &CLIENTS, score::<ClassifyRequest>).identified_by(&["text", "input_ids"]),
    Route::post("/v1/score", &CLIENTS, score::<ScoreItemsRequest>).identified_by(&["query"]),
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
    _others: OtherFields,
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
    _others: OtherFields,
}

/// The response of `/v1/score`.
#[derive(Serialize)]
struct ItemScores {
    /// A row of one logit for each item.
    scores: Vec<Vec<f32>>,
    model: String,
    usage: TokenUsage,
    object: &'static str,
}

/// Describes the served model, or the first by name if there are several.
fn info(request: &DialectRequest) -> Value {
    let Some(model) = request.state.scoring.bases().next() else { return Value::Null };
    let name = &model.name;
    let architecture = &model.architecture;
    json!({
        "model_path": name, "served_model_name": name, "tokenizer_path": name, "is_generation": false,
        "weight_version": model.listing().generation.to_string(),
        "model_type": architecture.to_lowercase(), "architectures": [format!("{architecture}ForSequenceClassification")],
    })
}

/// Joins an item to the query. Returns None unless there is one query, of the same type as the item.
fn join(query: &[Input], item: Input, item_first: bool) -> Option<Input> {
    Some(match (query, item) {
        ([Input::Text(query)], Input::Text(item)) if item_first => Input::Text(item + query),
        ([Input::Text(query)], Input::Text(item)) => Input::Text(format!("{query}{item}")),
        ([Input::TokenIds(query)], Input::TokenIds(item)) if item_first => {
            Input::TokenIds([&item, &query[..]].concat())
        }
        ([Input::TokenIds(query)], Input::TokenIds(item)) => Input::TokenIds([query, &item[..]].concat()),
        _ => return None,
    })
}

impl ScoreBody for ScoreItemsRequest {
    type Response = ItemScores;

    fn take_params(&mut self) -> Result<ScoreParams, Problem> {
        if self.apply_softmax {
            return Err(Problem::bad_request("apply_softmax", "the softmax of a single logit is always 1"));
        }

        let empty = || TextInput::List(Vec::new());
        let query = Inputs::from_text_input("query", std::mem::replace(&mut self.query, empty()))?.list;
        let items = Inputs::from_text_input("items", std::mem::replace(&mut self.items, empty()))?.list;

        let joined = items.into_iter().map(|item| join(&query, item, self.item_first));
        let Some(list) = joined.collect::<Option<_>>() else {
            return Err(Problem::bad_request(
                "items",
                "expected the same type as the query: both text, or both token ids",
            ));
        };
        let inputs = Inputs { list, field: "items", is_list: true };
        Ok(ScoreParams { model: self.model.take().unwrap_or_default(), inputs, ..ScoreParams::default() })
    }

    fn into_response(self, scores: ScoringResult) -> ItemScores {
        let usage = TokenUsage::new(&scores);
        let rows = scores.conversations.into_iter().map(|conversation| conversation.outputs).collect();
        ItemScores { scores: rows, model: scores.model, usage, object: "scoring" }
    }
}

impl ScoreBody for ClassifyRequest {
    type Response = ClassifyResponse;

    fn take_params(&mut self) -> Result<ScoreParams, Problem> {
        let inputs = match (self.text.take(), self.input_ids.take()) {
            (Some(text), None) => Inputs::from_text_input("text", text)?,
            (None, Some(ids)) => Inputs::from_text_input("input_ids", ids)?,
            _ => return Err(Problem::bad_request("text", "give either text or input_ids")),
        };

        self.is_list = inputs.is_list;
        Ok(ScoreParams { model: self.model.take().unwrap_or_default(), inputs, ..ScoreParams::default() })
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
