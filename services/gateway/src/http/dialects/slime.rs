//! slime's remote reward model (`--rm-url`): receives a prompt and its response, and returns a bare number.

use std::time::Duration;

use conversation::{Input, TemplateVariables, find_rubric, is_rendered, strip_turn_end};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::exchange::{
    ClientProfile, ConversationScore, Inputs, OtherFields, ScoreBody, ScoreParams, ScoringResult, plain_error, score,
};
use crate::http::Route;
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[Route::post("/reward", &CLIENTS, score::<Sample>)];

const CLIENTS: ClientProfile = ClientProfile { wait_timeout: Some(Duration::from_secs(120)), error_body: plain_error };

/// A request: a prompt and its response.
#[derive(Deserialize)]
struct Sample {
    /// Messages or a text. A text that starts like a rendered template is used as it is, and any other text is a
    /// question.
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

    fn take_params(&mut self) -> Result<ScoreParams, Problem> {
        let response = std::mem::take(&mut self.response);
        let input = match self.prompt.take() {
            Value::String(prompt) if is_rendered(&prompt) => Input::text(format!("{prompt}{response}")),
            prompt => {
                let row = json!({ "tools": self.metadata["tools"] });
                let variables = TemplateVariables::from_fields(|name| Ok(row[name].clone()));
                let input = Input::from_response("prompt", prompt, strip_turn_end(&response).to_owned());
                input.and_then(|input| Ok(input.with_variables(variables?))).map_err(|error| Problem::from(&error))?
            }
        };

        Ok(ScoreParams {
            inputs: Inputs::single("prompt", input),
            rubric: find_rubric(&self.metadata.to_string()).transpose(),
            labels: vec![self.label.take()],
            ..ScoreParams::default()
        })
    }

    fn into_response(self, scores: ScoringResult) -> f32 {
        scores.conversations.first().map_or(f32::NAN, ConversationScore::score)
    }
}
