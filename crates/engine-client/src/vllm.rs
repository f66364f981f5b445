//! The calls of vLLM: OpenAI's completions, with its extensions for token ids, `/classify` and `/metrics`.

use std::collections::{HashMap, HashSet};

use hyper::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::answer::{Completion, ModelNames, Subject};
use crate::endpoint::Endpoint;
use crate::error::Error;

/// The number of sequences that vLLM computes at a time by default. It does not tell its setting.
pub(crate) const DEFAULT_SLOTS: usize = 256;
/// Maximum size of `/metrics`, which repeats all its histograms for each data-parallel rank.
const MAX_METRICS_BYTES: usize = 32 << 20;

#[derive(Deserialize)]
struct Answer<Choice> {
    model: String,
    choices: [Choice; 1],
    usage: Usage,
}

#[derive(Deserialize)]
struct Usage {
    prompt_tokens: usize,
}

#[derive(Deserialize)]
struct WrittenChoice {
    token_ids: Vec<u32>,
    finish_reason: FinishReason,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum FinishReason {
    Stop,
    Length,
}

#[derive(Deserialize)]
struct ReadChoice {
    logprobs: LogProbabilities,
}

#[derive(Deserialize)]
struct LogProbabilities {
    top_logprobs: [HashMap<String, f32>; 1],
}

#[derive(Deserialize)]
struct Classified {
    model: String,
    data: [Logits; 1],
    usage: Usage,
}

#[derive(Deserialize)]
struct Logits {
    probs: Vec<f32>,
}

pub(crate) fn tokenize_body(model: &str, text: &str) -> Value {
    json!({ "model": model, "prompt": text, "add_special_tokens": false })
}

/// Counts the values of the label `engine`, as in `vllm:num_requests_running{engine="0",model_name="m"} 0.0`.
pub(crate) async fn data_parallel_size(endpoint: &Endpoint) -> Option<usize> {
    let metrics = endpoint.get_bytes("/metrics", MAX_METRICS_BYTES).await.ok()?;
    let samples = str::from_utf8(&metrics).ok()?.lines().filter(|line| line.starts_with("vllm:"));
    let labels = samples.flat_map(|sample| sample.split(['{', ',', '}']));
    let ranks: HashSet<_> = labels.filter(|label| label.starts_with("engine=")).collect();
    (!ranks.is_empty()).then_some(ranks.len())
}

pub(crate) async fn generate(
    endpoint: &Endpoint,
    model: &ModelNames,
    prompt: &[u32],
    max_tokens: usize,
    mut body: Value,
) -> Result<Completion, Error> {
    body["return_token_ids"] = true.into();
    let choice: WrittenChoice = complete(endpoint, model, prompt, max_tokens, body).await?;
    Ok(Completion { ids: choice.token_ids, is_finished: choice.finish_reason == FinishReason::Stop })
}

pub(crate) async fn read_labels(
    endpoint: &Endpoint,
    model: &ModelNames,
    prompt: &[u32],
    labels: &[u32],
    mut body: Value,
) -> Result<Vec<f32>, Error> {
    body["logprobs"] = 1.into();
    body["logprob_token_ids"] = labels.into();
    body["return_tokens_as_token_ids"] = true.into();
    let choice: ReadChoice = complete(endpoint, model, prompt, 1, body).await?;

    let [known] = choice.logprobs.top_logprobs;
    let values: Option<_> = labels.iter().map(|label| known.get(&format!("token_id:{label}")).copied()).collect();
    values.ok_or_else(|| Error::Malformed("it lacks a label: use a version of vLLM with logprob_token_ids".to_owned()))
}

/// Scores one conversation. In a call with several, an invalid one would fail the others.
pub(crate) async fn classify(
    endpoint: &Endpoint,
    model: &ModelNames,
    conversation: &[u32],
    mut body: Value,
) -> Result<f32, Error> {
    body["input"] = conversation.into();
    body["use_activation"] = false.into();
    body["add_special_tokens"] = false.into();
    let answer: Classified = match endpoint.post("/classify", body, 0).await {
        Err(Error::Status { status: StatusCode::NOT_FOUND, .. }) => {
            return Err(Error::Mismatch("has no /classify for this model: serve the reward model there".to_owned()));
        }
        answer => answer?,
    };
    Subject { model: &answer.model, prompt_tokens: answer.usage.prompt_tokens }.check(model, conversation)?;

    let [Logits { probs: logits }] = answer.data;
    match logits[..] {
        [score] if score.is_finite() => Ok(score),
        [score] => Err(Error::Malformed(format!("the score is {score}"))),
        _ => Err(Error::Mismatch(format!(
            "returns {} scores for a conversation, and not one: serve a reward model with its own head",
            logits.len()
        ))),
    }
}

/// Continues a prompt greedily, whatever the model's generation_config.json says.
async fn complete<Choice: DeserializeOwned>(
    endpoint: &Endpoint,
    model: &ModelNames,
    prompt: &[u32],
    max_tokens: usize,
    mut body: Value,
) -> Result<Choice, Error> {
    body["prompt"] = prompt.into();
    body["max_tokens"] = max_tokens.into();
    body["temperature"] = 0.into();
    body["repetition_penalty"] = 1.into();
    body["presence_penalty"] = 0.into();
    body["frequency_penalty"] = 0.into();

    let answer: Answer<Choice> = endpoint.post("/v1/completions", body, prompt.len() + max_tokens).await?;
    Subject { model: &answer.model, prompt_tokens: answer.usage.prompt_tokens }.check(model, prompt)?;
    let [choice] = answer.choices;
    Ok(choice)
}
