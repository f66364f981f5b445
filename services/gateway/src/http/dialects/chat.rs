//! Reward models behind a chat completion.
//!
//! - NVIDIA's NIM returns `reward:-3.5` as text. Most of its clients read the same number as the log probability of a
//!   token `reward`.
//! - ms-swift returns the number itself.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::exchange::{
    ClientProfile, DialectRequest, Inputs, OtherFields, ScoreBody, ScoreParams, ScoringResult, TemplateFields,
    TokenUsage, openai_error, score,
};
use crate::http::Route;
use crate::problem::Problem;

pub(in crate::http) const NIM: Route = Route::post("/v1/chat/completions", &CLIENTS, score::<NimBody>);
pub(in crate::http) const SWIFT: Route = Route::post("/v1/chat/completions", &CLIENTS, score::<SwiftBody>);

const CLIENTS: ClientProfile = ClientProfile { wait_timeout: Some(Duration::from_secs(300)), error_body: openai_error };

/// A request for a chat completion. Its messages are the conversation to score.
#[derive(Deserialize)]
struct Body {
    model: Option<String>,
    messages: Value,
    #[serde(flatten)]
    variables: TemplateFields,
    #[serde(flatten)]
    others: OtherFields,
}

/// A request to NIM, which gets its scores as text and as log probabilities.
#[derive(Deserialize)]
#[serde(transparent)]
struct NimBody(Body);

/// A request to ms-swift, which gets its score as a number.
#[derive(Deserialize)]
#[serde(transparent)]
struct SwiftBody(Body);

/// A response whose one message has content of type `C`.
#[derive(Serialize)]
struct Completion<C> {
    id: String,
    object: &'static str,
    created: u64,
    model: String,
    choices: [Choice<C>; 1],
    usage: TokenUsage,
}

#[derive(Serialize)]
struct Choice<C> {
    index: usize,
    logprobs: Option<Logprobs>,
    message: ChatMessage<C>,
    finish_reason: &'static str,
}

/// The outputs of a model, each as the log probability of a token.
#[derive(Serialize)]
struct Logprobs {
    content: Vec<OutputToken>,
}

#[derive(Serialize)]
struct OutputToken {
    token: String,
    bytes: Option<()>,
    logprob: f32,
    top_logprobs: [(); 0],
}

#[derive(Serialize)]
struct ChatMessage<C> {
    role: &'static str,
    content: C,
}

impl Body {
    fn take_params(&mut self, _: &DialectRequest) -> Result<ScoreParams, Problem> {
        let inputs = Inputs::from_messages("messages", self.messages.take())?.with_variables(&mut self.variables)?;
        Ok(ScoreParams { model: self.model.take().unwrap_or_default(), inputs, ..ScoreParams::new(&self.others) })
    }
}

impl<C> Completion<C> {
    /// Creates the response. `format` converts the outputs of the model to the content and its log probabilities.
    fn new(scores: ScoringResult, format: impl Fn(&[f32]) -> (C, Option<Logprobs>)) -> Self {
        let usage = TokenUsage::new(&scores);
        let ScoringResult { id, model, created, conversations, .. } = scores;
        let (content, logprobs) = format(conversations.first().map_or(&[], |score| &score.outputs));

        let message = ChatMessage { role: "assistant", content };
        let choices = [Choice { index: 0, logprobs, message, finish_reason: "stop" }];
        Self { id: format!("chatcmpl-{id}"), object: "chat.completion", created, model, choices, usage }
    }
}

impl ScoreBody for NimBody {
    type Response = Completion<String>;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        self.0.take_params(request)
    }

    fn into_response(self, scores: ScoringResult) -> Completion<String> {
        Completion::new(scores, |outputs| {
            let name = |index| if outputs.len() == 1 { "reward".to_owned() } else { format!("LABEL_{index}") };
            let token = |index, logprob| OutputToken { token: name(index), bytes: None, logprob, top_logprobs: [] };
            let content: Vec<_> = outputs.iter().enumerate().map(|(index, output)| token(index, *output)).collect();

            let pairs: Vec<_> =
                content.iter().map(|OutputToken { token, logprob, .. }| format!("{token}:{logprob}")).collect();
            (pairs.join(","), Some(Logprobs { content }))
        })
    }
}

impl ScoreBody for SwiftBody {
    type Response = Completion<Option<f32>>;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        self.0.take_params(request)
    }

    fn into_response(self, scores: ScoringResult) -> Completion<Option<f32>> {
        Completion::new(scores, |outputs| (outputs.first().copied(), None))
    }
}
