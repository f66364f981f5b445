//! slime's remote reward model (`--rm-url`): receives a prompt and its response, and returns a bare number.

use std::time::Duration;

use conversation::{Input, TemplateVariables, find_rubric};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::exchange::{
    ClientProfile, ConversationScore, DialectRequest, Inputs, OtherFields, ScoreBody, ScoreParams, ScoringResult,
    plain_error, score,
};
use crate::http::Route;
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[Route::post("/reward", &CLIENTS, score::<Sample>)];

const CLIENTS: ClientProfile = ClientProfile { wait_timeout: Some(Duration::from_secs(120)), error_body: plain_error };

/// A request: a prompt and its response.
#[derive(Deserialize)]
struct Sample {
    /// Messages or a text. For a rendered text, the address decides whether it is rendered again.
    prompt: Value,
    response: String,
    /// The column of the data set that `--label-key` names.
    #[serde(default)]
    label: Value,
    /// Other columns, which a function of the user may send. Only the rubric and the tools are read.
    #[serde(default)]
    metadata: Value,
    #[serde(flatten)]
    _others: OtherFields,
}

impl ScoreBody for Sample {
    type Response = f32;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        let response = std::mem::take(&mut self.response);
        let input = match &self.prompt {
            Value::String(prompt) if request.is_rendered(prompt)? => Input::text(format!("{prompt}{response}")),
            _ => {
                let row = json!({ "tools": self.metadata["tools"] });
                let variables = TemplateVariables::from_fields(|name| Ok(row[name].clone()));
                let input = Input::from_response(self.prompt.take(), response, request.reading(None)?);
                input.and_then(|input| Ok(input.with_variables(variables?))).map_err(|error| Problem::from(&error))?
            }
        };

        Ok(ScoreParams {
            inputs: Inputs::single("prompt", input),
            policy_prompts: Some(vec![self.prompt.take()]),
            rubric: find_rubric(&self.metadata.to_string()).transpose(),
            labels: vec![self.label.take()],
            ..ScoreParams::default()
        })
    }

    fn into_response(self, scores: ScoringResult) -> f32 {
        scores.conversations.first().map_or(f32::NAN, ConversationScore::score)
    }
}
