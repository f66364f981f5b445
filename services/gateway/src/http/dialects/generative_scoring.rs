//! vLLM's `/generative_scoring`: the probability of the first of some labels, after a query and each of its items.
//!
//! The query and the items are tokenized apart, as in vLLM. With `add_special_tokens`, a sequence starts with exactly
//! one BOS token. vLLM puts one before the query, even if that has one already or follows the item.

use std::mem;
use std::time::Duration;

use conversation::{Content, Input};
use prompt::BosRule;
use runtime::axum::response::Response;
use serde::{Deserialize, Serialize};

use crate::exchange::{ClientProfile, DialectRequest, OpenAiList, OtherFields, PreparedCall, TextInput, openai_error};
use crate::http::{LabelParams, QueryItems, Route, label_probabilities, read_labels};
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] =
    &[Route::post("/generative_scoring", &CLIENTS, |request| Box::pin(score_items(request)))];

const CLIENTS: ClientProfile = ClientProfile { wait_timeout: Some(Duration::from_secs(300)), error_body: openai_error };

#[derive(Deserialize)]
struct ScoringRequest {
    model: Option<String>,
    query: TextInput,
    items: TextInput,
    label_token_ids: Vec<u32>,
    /// True by default.
    apply_softmax: Option<bool>,
    #[serde(default)]
    item_first: bool,
    /// True by default. It has no effect if the query is token ids.
    add_special_tokens: Option<bool>,
    #[serde(flatten)]
    _others: OtherFields,
}

/// An entry in the response.
#[derive(Serialize)]
struct ItemScore {
    index: usize,
    object: &'static str,
    /// The probability of the first label.
    score: f32,
}

async fn score_items(request: DialectRequest) -> Result<Response, Problem> {
    let body: ScoringRequest = request.parse_body()?;
    let call = request.prepare_for_model(body.model.unwrap_or_default()).await?;
    call.options.reward().require_labels()?;

    let adds_bos = body.add_special_tokens.unwrap_or(true) && matches!(body.query, TextInput::Text(_));
    let mut parts = QueryItems::new(Some(body.query), body.items, body.item_first)?;
    tokenize_apart(&request, &call, &mut parts).await?;
    let mut inputs = parts.join()?;
    if adds_bos && let BosRule::One { id, .. } = call.options.reward().first_model().encoder.bos_rule() {
        inputs.list.iter_mut().for_each(|input| start_with_bos(input, *id));
    }

    let apply_softmax = body.apply_softmax.unwrap_or(true);
    let labels = vec![body.label_token_ids.into(); inputs.list.len()];
    let params = LabelParams { inputs, labels, apply_softmax };
    let respond = |scores| {
        OpenAiList::new("generative-scoring", scores, |index, item| {
            let probabilities = label_probabilities(&item.outputs, apply_softmax.then_some(1.0));
            ItemScore { index, object: "score", score: probabilities.first().copied().unwrap_or(f32::NAN) }
        })
    };
    read_labels(&request, call, params, respond).await
}

/// Replaces each text by its own token ids.
async fn tokenize_apart(request: &DialectRequest, call: &PreparedCall, parts: &mut QueryItems) -> Result<(), Problem> {
    let mut places = Vec::new();
    let mut texts = Vec::new();
    for part in parts.query.iter_mut().chain(&mut parts.items) {
        if let Content::Text(text) = &mut part.content {
            texts.push(mem::take(text));
            places.push(part);
        }
    }

    let tokenized = request.state.scoring.tokenize_texts(&call.caller, &call.options, texts).await?;
    for (place, ids) in places.into_iter().zip(tokenized) {
        *place = Input::token_ids(ids);
    }
    Ok(())
}

/// Makes token ids start with exactly one BOS token.
fn start_with_bos(input: &mut Input, bos_id: u32) {
    if let Content::TokenIds(ids) = &mut input.content {
        let written = ids.iter().take_while(|id| **id == bos_id).count();
        ids.splice(..written, [bos_id]);
    }
}
