//! vLLM's pooling API, as used by verl, reward-hub and others: `/classify`, `/pooling`, `/v1/embeddings`.
//!
//! Logits are raw, unless `use_activation` is true. vLLM itself returns probabilities by default.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use conversation::Truncate;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::exchange::{
    Activation, ClientProfile, DialectRequest, Inputs, OpenAiList, OtherFields, ScoreBody, ScoreParams, ScoringResult,
    TemplateFields, TextInput, openai_error, score,
};
use crate::http::Route;
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/classify", &CLIENTS, score::<Classify>).identified_by(&["input", "messages"]),
    Route::post("/pooling", &CLIENTS, score::<Pooling>).identified_by(&["messages"]),
    EMBEDDINGS,
];

pub(in crate::http) const EMBEDDINGS: Route = Route::post("/v1/embeddings", &CLIENTS, score::<Embeddings>);

/// `/pooling` with a row for every token. Clients read only the last row, so that is the only one in the response.
pub(in crate::http) const ROWS: Route =
    Route::post("/pooling", &CLIENTS, score::<TokenPooling>).identified_by(&["messages"]);

/// verl stops at the first 4xx, and has no timeout.
const CLIENTS: ClientProfile = ClientProfile { wait_timeout: Some(Duration::from_secs(300)), error_body: openai_error };

/// Fields that all requests have.
#[derive(Deserialize)]
struct Body {
    model: Option<String>,
    input: Option<TextInput>,
    messages: Option<Value>,
    #[serde(alias = "activation")]
    use_activation: Option<bool>,
    truncate_prompt_tokens: Option<i64>,
    truncation_side: Option<Truncate>,
    encoding_format: Option<Encoding>,
    task: Option<Task>,
    #[serde(flatten)]
    variables: TemplateFields,
    #[serde(flatten)]
    others: OtherFields,
}

/// The encoding of numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    #[default]
    Float,
    /// Floats in little-endian order, as base64.
    Base64,
}

/// The pooling task.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Task {
    /// One row for each conversation.
    Classify,
    /// One row for each token, of which only the last is returned. A process reward model has one for each step: the
    /// probabilities that it is wrong, and that it is right.
    #[serde(rename = "token_classify")]
    TokenClassify,
}

/// The outputs of a conversation, in the requested encoding.
#[derive(Serialize)]
#[serde(untagged)]
enum Numbers {
    Plain(Vec<f32>),
    Encoded(String),
    Row([Vec<f32>; 1]),
    Steps(Vec<[f32; 2]>),
}

/// A request to `/classify`.
#[derive(Deserialize)]
#[serde(transparent)]
struct Classify(Body);

/// A request to `/pooling`.
#[derive(Deserialize)]
#[serde(transparent)]
struct Pooling(Body);

/// A request to `/pooling` from a client that always expects rows.
#[derive(Deserialize)]
#[serde(transparent)]
struct TokenPooling(Body);

/// A request to `/v1/embeddings`.
#[derive(Deserialize)]
#[serde(transparent)]
struct Embeddings(Body);

/// An entry in the response of `/classify`. `probs` holds logits, unless the request asks for probabilities.
#[derive(Serialize)]
struct Classification {
    index: usize,
    label: String,
    probs: Vec<f32>,
    num_classes: usize,
}

/// An entry in the response of `/pooling`.
#[derive(Serialize)]
struct Pooled {
    index: usize,
    object: &'static str,
    data: Numbers,
}

/// An entry in the response of `/v1/embeddings`. The embedding holds the score.
#[derive(Serialize)]
struct Embedding {
    index: usize,
    object: &'static str,
    embedding: Numbers,
}

// === impl Body ===

impl Body {
    fn take_params(&mut self, _: &DialectRequest) -> Result<ScoreParams, Problem> {
        let inputs = match (self.input.take(), self.messages.take()) {
            (Some(input), None) => Inputs::from_text_input("input", input),
            (None, Some(messages)) => Inputs::from_messages("messages", messages),
            _ => Err(Problem::bad_request("input", "give either input or messages")),
        };

        let model = self.model.take().unwrap_or_default();
        let activation = Activation::from_vllm(self.use_activation);
        let params = ScoreParams {
            model,
            activation,
            inputs: inputs?.with_variables(&mut self.variables)?,
            ..ScoreParams::new(&self.others)
        };
        params.with_vllm_truncation(self.truncate_prompt_tokens, self.truncation_side)
    }

    /// Converts the body of a request that can only return one row for each conversation.
    fn take_single_row_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        match self.task {
            Some(Task::TokenClassify) => {
                Err(Problem::bad_request("task", "token_classify is supported only at /pooling"))
            }
            _ => self.take_params(request),
        }
    }

    /// Returns the rows of a conversation's steps, if the model has scored steps and the client does not want a single
    /// row.
    fn step_rows(&self, steps: &[f32]) -> Option<Numbers> {
        if steps.is_empty() || self.task == Some(Task::Classify) {
            return None;
        }
        let rows: Vec<[f32; 2]> = steps.iter().map(|probability| [1.0 - probability, *probability]).collect();

        Some(match self.encoding_format.unwrap_or_default() {
            Encoding::Float => Numbers::Steps(rows),
            Encoding::Base64 => self.encode(rows.concat()),
        })
    }

    /// Returns numbers in the encoding that the client wants.
    fn encode(&self, outputs: Vec<f32>) -> Numbers {
        match self.encoding_format.unwrap_or_default() {
            Encoding::Float => Numbers::Plain(outputs),
            Encoding::Base64 => {
                let bytes: Vec<u8> = outputs.into_iter().flat_map(f32::to_le_bytes).collect();
                Numbers::Encoded(BASE64.encode(bytes))
            }
        }
    }
}

// === impl ScoreBody ===

impl ScoreBody for Classify {
    type Response = OpenAiList<Classification>;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        self.0.take_single_row_params(request)
    }

    fn into_response(self, scores: ScoringResult) -> OpenAiList<Classification> {
        OpenAiList::new("classify", scores, |index, score| Classification {
            index,
            label: score.label().to_owned(),
            num_classes: 1,
            probs: score.outputs,
        })
    }
}

impl ScoreBody for Pooling {
    type Response = OpenAiList<Pooled>;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        self.0.take_params(request)
    }

    fn into_response(self, scores: ScoringResult) -> OpenAiList<Pooled> {
        let wants_rows = self.0.task.map_or(scores.pools_tokens, |task| task == Task::TokenClassify);
        let last_token = |outputs| match self.0.encode(outputs) {
            Numbers::Plain(outputs) if wants_rows => Numbers::Row([outputs]),
            other => other,
        };

        OpenAiList::new("pool", scores, |index, score| {
            let data = self.0.step_rows(&score.steps).unwrap_or_else(|| last_token(score.outputs));
            Pooled { index, object: "pooling", data }
        })
    }
}

impl ScoreBody for TokenPooling {
    type Response = OpenAiList<Pooled>;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        self.0.take_params(request)
    }

    fn into_response(self, scores: ScoringResult) -> OpenAiList<Pooled> {
        OpenAiList::new("pool", scores, |index, score| {
            let data = self.0.step_rows(&score.steps).unwrap_or(Numbers::Row([score.outputs]));
            Pooled { index, object: "pooling", data }
        })
    }
}

impl ScoreBody for Embeddings {
    type Response = OpenAiList<Embedding>;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        self.0.take_single_row_params(request)
    }

    fn into_response(self, scores: ScoringResult) -> OpenAiList<Embedding> {
        OpenAiList::new("embd", scores, |index, score| Embedding {
            index,
            object: "embedding",
            embedding: self.0.encode(score.outputs),
        })
    }
}
