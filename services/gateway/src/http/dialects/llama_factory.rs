//! LLaMA-Factory's reward server (`--reward_model_type api`). Its field `messages` holds rendered texts. Its trainers
//! accept any address.

use std::time::Duration;

use reward::RewardOptions;
use serde::{Deserialize, Serialize};

use crate::exchange::{
    ClientProfile, ConversationScore, DialectRequest, Inputs, OtherFields, ScoreBody, ScoreParams, ScoringResult,
    Strings, openai_error, score,
};
use crate::http::Route;
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] =
    &[Route::post("/v1/score/evaluation", &CLIENTS, score::<EvaluationRequest>)];

/// Clients send a request once, ignore the status, and stop without scores. So a long wait is better than an error.
const CLIENTS: ClientProfile =
    ClientProfile { wait_timeout: Some(Duration::from_secs(3600)), error_body: openai_error };

/// Name that its trainers use for any model.
const ANY_MODEL: &str = "model";

#[derive(Deserialize)]
struct EvaluationRequest {
    #[serde(default)]
    model: String,
    messages: Vec<String>,
    max_length: Option<usize>,
    #[serde(flatten)]
    others: OtherFields,
}

#[derive(Serialize)]
struct EvaluationResponse {
    id: String,
    object: &'static str,
    model: String,
    scores: Vec<f32>,
}

impl ScoreBody for EvaluationRequest {
    type Response = EvaluationResponse;

    fn take_params(&mut self, _: &DialectRequest) -> Result<ScoreParams, Problem> {
        let model = std::mem::take(&mut self.model);
        let options = RewardOptions { max_length: self.max_length, ..RewardOptions::default() };
        let texts = Strings::Many(std::mem::take(&mut self.messages));
        let inputs = Inputs::from_texts("messages", texts).non_empty()?;

        Ok(ScoreParams {
            model: if model == ANY_MODEL { String::new() } else { model },
            options,
            inputs,
            policy_prompts: Some(Vec::new()),
            ..ScoreParams::new(&self.others)
        })
    }

    fn into_response(self, scores: ScoringResult) -> EvaluationResponse {
        let ScoringResult { id, model, conversations, .. } = scores;
        let scores = conversations.iter().map(ConversationScore::score).collect();
        EvaluationResponse { id: format!("scoreval-{id}"), object: "score.evaluation", model, scores }
    }
}
