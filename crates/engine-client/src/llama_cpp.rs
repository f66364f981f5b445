//! The calls of llama.cpp. Only its own route `/completion` returns the ids of what it writes.

use std::collections::HashMap;
use std::num::NonZeroUsize;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::answer::{Completion, ModelNames, Subject};
use crate::endpoint::Endpoint;
use crate::error::Error;

/// Number of the most likely tokens whose probabilities a call returns.
const LISTED_TOKENS: usize = 128;
/// A bias that makes any token the most likely one.
const FORCING_BIAS: f32 = 1e4;

/// The answer of `/props`.
#[derive(Deserialize)]
pub(crate) struct Properties {
    pub(crate) total_slots: NonZeroUsize,
    pub(crate) default_generation_settings: SlotSettings,
}

#[derive(Deserialize)]
pub(crate) struct SlotSettings {
    pub(crate) n_ctx: usize,
}

#[derive(Deserialize)]
struct Answer {
    model: String,
    tokens_evaluated: usize,
    tokens: Vec<u32>,
    stop_type: StopType,
    #[serde(default)]
    completion_probabilities: Vec<TokenProbability>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum StopType {
    Eos,
    Limit,
}

#[derive(Deserialize)]
struct TokenProbability {
    id: u32,
    logprob: f32,
    #[serde(default)]
    top_logprobs: Vec<TokenProbability>,
}

/// Returns the path of [`Properties`]. With `--models-dir`, every call must name its model.
pub(crate) fn properties_path(model: &str) -> String {
    let escaped: String = model.bytes().map(|byte| format!("%{byte:02X}")).collect();
    format!("/props?model={escaped}")
}

pub(crate) fn tokenize_body(model: &str, text: &str) -> Value {
    json!({ "model": model, "content": text, "add_special": false })
}

pub(crate) async fn generate(
    endpoint: &Endpoint,
    model: &ModelNames,
    prompt: &[u32],
    max_tokens: usize,
) -> Result<Completion, Error> {
    let answer = complete(endpoint, model, prompt, max_tokens, json!({})).await?;
    Ok(Completion { ids: answer.tokens, is_finished: answer.stop_type == StopType::Eos })
}

/// llama.cpp reports the most likely tokens and the one that it writes, with their probabilities before any bias. So
/// each call forces a label that is still unknown. The first one usually lists all others.
pub(crate) async fn read_labels(
    endpoint: &Endpoint,
    model: &ModelNames,
    prompt: &[u32],
    labels: &[u32],
) -> Result<Vec<f32>, Error> {
    let mut known = HashMap::new();
    let mut values = Vec::with_capacity(labels.len());
    for label in labels {
        if !known.contains_key(label) {
            let body = json!({ "n_probs": LISTED_TOKENS, "logit_bias": [[label, FORCING_BIAS]] });
            let answer = complete(endpoint, model, prompt, 1, body).await?;
            if let [written] = &answer.completion_probabilities[..] {
                known.extend(written.top_logprobs.iter().chain([written]).map(|token| (token.id, token.logprob)));
            }
        }
        values.push(*known.get(label).ok_or_else(|| Error::Malformed("it lacks a label".to_owned()))?);
    }
    Ok(values)
}

/// Continues a prompt greedily, whatever samplers the server was started with.
async fn complete(
    endpoint: &Endpoint,
    model: &ModelNames,
    prompt: &[u32],
    max_tokens: usize,
    mut body: Value,
) -> Result<Answer, Error> {
    body["model"] = model.asked.as_str().into();
    body["prompt"] = prompt.into();
    body["n_predict"] = max_tokens.into();
    body["temperature"] = 0.into();
    body["samplers"] = json!(["temperature"]);
    body["return_tokens"] = true.into();
    body["response_fields"] = json!(["model", "tokens_evaluated", "tokens", "stop_type", "completion_probabilities"]);

    let answer: Answer = endpoint.post("/completion", body, max_tokens).await?;
    Subject { model: &answer.model, prompt_tokens: answer.tokens_evaluated }.check(model, prompt)?;
    Ok(answer)
}
