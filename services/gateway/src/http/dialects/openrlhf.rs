//! OpenRLHF's remote reward model (`--reward.remote_url`): texts rendered with the policy's template, and their
//! rewards.
//!
//! Since version 0.11, each request has one text. Before, with several addresses, all but the first may get an empty
//! list.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::exchange::{
    ClientProfile, ConversationScore, DialectRequest, Inputs, OtherFields, ScoreBody, ScoreParams, ScoringResult,
    Strings, plain_error, score,
};
use crate::http::Route;
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[Route::post("/get_reward", &CLIENTS, score::<Queries>)];

/// Clients time out after 180 s. After five failures of any kind, the sample has no reward, which ends the run.
const CLIENTS: ClientProfile = ClientProfile { wait_timeout: Some(Duration::from_secs(180)), error_body: plain_error };

/// A request: one rendered conversation, or a list of them.
#[derive(Deserialize)]
struct Queries {
    query: Strings,
    /// The whole prompt of each conversation, whose start `query` may lack.
    #[serde(default)]
    prompts: Value,
    /// The label of each conversation in the data set.
    #[serde(default)]
    labels: Value,
    #[serde(flatten)]
    others: OtherFields,
}

#[derive(Serialize)]
struct RewardResponse {
    rewards: Vec<f32>,
    /// Numbers by which clients may filter samples.
    scores: Vec<f32>,
    extra_logs: BTreeMap<String, Vec<f32>>,
}

impl ScoreBody for Queries {
    type Response = RewardResponse;

    fn take_params(&mut self, _: &DialectRequest) -> Result<ScoreParams, Problem> {
        let texts = std::mem::replace(&mut self.query, Strings::Many(Vec::new()));
        Ok(ScoreParams {
            inputs: Inputs::from_texts("query", texts),
            policy_prompts: Some(into_list(self.prompts.take())),
            labels: into_list(self.labels.take()),
            ..ScoreParams::new(&self.others)
        })
    }

    fn into_response(self, scores: ScoringResult) -> RewardResponse {
        let rewards: Vec<_> = scores.conversations.iter().map(ConversationScore::score).collect();

        let mut extra_logs = BTreeMap::<_, Vec<_>>::new();
        for conversation in &scores.conversations {
            extra_logs.entry("reward_generation".to_owned()).or_default().push(scores.generation as f32);
            for part in &conversation.part_scores {
                // every sample needs every key, so a part without a score has the substitute
                let score = part.score.unwrap_or(conversation.score());
                extra_logs.entry(format!("part_{}", part.name)).or_default().push(score);
            }
        }
        if let Some(count) = scores.warnings {
            extra_logs.insert("reward_warnings".to_owned(), vec![count as f32; rewards.len()]);
        }
        RewardResponse { scores: rewards.clone(), rewards, extra_logs }
    }
}

fn into_list(value: Value) -> Vec<Value> {
    if let Value::Array(list) = value { list } else { vec![value] }
}
