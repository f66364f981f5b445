//! LMDeploy's `/pooling`. Its field `data` holds a number, not a list.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::exchange::{
    ClientProfile, DialectRequest, Inputs, OpenAiList, OtherFields, ScoreBody, ScoreParams, ScoringResult, TextInput,
    openai_error, score,
};
use crate::http::Route;
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[Route::post("/pooling", &CLIENTS, score::<PoolingRequest>)];

const CLIENTS: ClientProfile = ClientProfile { wait_timeout: Some(Duration::from_secs(300)), error_body: openai_error };

#[derive(Deserialize)]
#[expect(dead_code, reason = "there is only one encoding, so the field is never read")]
struct PoolingRequest {
    model: Option<String>,
    input: Option<TextInput>,
    encoding_format: Option<Encoding>,
    #[serde(flatten)]
    others: OtherFields,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    Float,
}

/// An entry in the response.
#[derive(Serialize)]
struct PooledScore {
    index: usize,
    object: &'static str,
    data: f32,
}

impl ScoreBody for PoolingRequest {
    type Response = OpenAiList<PooledScore>;

    fn take_params(&mut self, _: &DialectRequest) -> Result<ScoreParams, Problem> {
        let input = self.input.take().ok_or_else(|| Problem::bad_request("input", "is missing"))?;
        let inputs = Inputs::from_text_input("input", input)?;
        Ok(ScoreParams { model: self.model.take().unwrap_or_default(), inputs, ..ScoreParams::new(&self.others) })
    }

    fn into_response(self, scores: ScoringResult) -> OpenAiList<PooledScore> {
        OpenAiList::new("pool", scores, |index, conversation| PooledScore {
            index,
            object: "pooling",
            data: conversation.score(),
        })
    }
}
