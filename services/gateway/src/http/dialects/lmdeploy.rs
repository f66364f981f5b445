//! LMDeploy's `/pooling`. Its field `data` holds a number, not a list.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::exchange::{Clients, Route, ScoreBody, ScoringRequest, ScoringResult, score};
use super::fields::{Inputs, List, Others, TextInput, openai_error};
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[Route::post("/pooling", &CLIENTS, score::<PoolingRequest>)];

const CLIENTS: Clients = Clients { patience: Some(Duration::from_secs(300)), error: openai_error };

#[derive(Deserialize)]
#[expect(dead_code, reason = "there is only one encoding, so the field is never read")]
struct PoolingRequest {
    model: Option<String>,
    input: Option<TextInput>,
    encoding_format: Option<Encoding>,
    #[serde(flatten)]
    _others: Others,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    Float,
}

#[derive(Serialize)]
struct Number {
    index: usize,
    object: &'static str,
    data: f32,
}

impl ScoreBody for PoolingRequest {
    type Answer = List<Number>;

    fn request(&mut self) -> Result<ScoringRequest, Problem> {
        let input = self.input.take().ok_or_else(|| Problem::bad_request("input", "is missing"))?;
        let inputs = Inputs::given("input", input)?;
        Ok(ScoringRequest { model: self.model.take().unwrap_or_default(), inputs, ..ScoringRequest::default() })
    }

    fn answer(self, scores: ScoringResult) -> List<Number> {
        List::new("pool", scores, |index, scored| Number { index, object: "pooling", data: scored.score() })
    }
}
