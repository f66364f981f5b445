//! text-embeddings-inference: `/predict` and `/rerank`. A single text is a rendered conversation, and a pair is a
//! question with its answer.

use prompt::{Input, Message, Role, Truncate};
use runtime::axum::Json;
use runtime::axum::http::StatusCode;
use runtime::axum::response::IntoResponse as _;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::exchange::{
    Activation, Clients, ConversationScore, DialectRequest, Route, ScoreBody, ScoringRequest, ScoringResult, score,
};
use super::fields::{Documents, Inputs, Others, Strings, Truncation, ranked_texts};
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/predict", &CLIENTS, score::<Predict>),
    Route::post("/rerank", &CLIENTS, score::<Rerank>).identified_by(&["texts"]),
    Route::get("/info", &CLIENTS, |call| Box::pin(async move { Ok(Json(info(&call)).into_response()) })),
];

const CLIENTS: Clients = Clients {
    patience: None,
    error: |problem, status| {
        let kind = match status {
            StatusCode::SERVICE_UNAVAILABLE => "Unhealthy",
            StatusCode::TOO_MANY_REQUESTS => "Overloaded",
            status if status.is_server_error() => "Backend",
            _ => "Validation",
        };
        json!({ "error": problem.to_string(), "error_type": kind })
    },
};

/// Options of all requests: model, truncation and activation.
struct PredictOptions {
    model: Option<String>,
    truncate: Option<bool>,
    truncation_direction: Option<Truncation>,
    raw_scores: Option<bool>,
}

#[derive(Deserialize)]
pub(crate) struct Predict {
    pub(crate) model: Option<String>,
    pub(crate) inputs: PredictInputs,
    pub(crate) truncate: Option<bool>,
    pub(crate) truncation_direction: Option<Truncation>,
    pub(crate) raw_scores: Option<bool>,
    /// Parameters of `huggingface_hub`; empty by default.
    #[serde(default)]
    pub(crate) parameters: Others,
    #[serde(flatten)]
    pub(crate) others: Others,
}

/// A text or a pair of texts, or a list of lists of one or two texts.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a text, a pair of texts, or a list of lists of one or two texts")]
pub(crate) enum PredictInputs {
    One(Strings),
    Many(Vec<Strings>),
}

#[derive(Deserialize)]
pub(crate) struct Rerank {
    pub(crate) model: Option<String>,
    pub(crate) query: String,
    pub(crate) texts: Option<Documents>,
    pub(crate) documents: Option<Documents>,
    pub(crate) return_text: Option<bool>,
    pub(crate) truncate: Option<bool>,
    pub(crate) truncation_direction: Option<Truncation>,
    pub(crate) raw_scores: Option<bool>,
    #[serde(flatten)]
    pub(crate) others: Others,
}

/// The classes of a conversation, the best first.
pub(crate) type LabelScores = Vec<LabelScore>;

#[derive(Serialize)]
pub(crate) struct LabelScore {
    pub(crate) score: f32,
    pub(crate) label: String,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Predicted {
    One(LabelScores),
    Many(Vec<LabelScores>),
}

#[derive(Serialize)]
pub(crate) struct RankedText {
    pub(crate) index: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) text: Option<String>,
    pub(crate) score: f32,
}

fn info(call: &DialectRequest) -> serde_json::Value {
    let models = call.state.scoring.bases();
    let names: Vec<_> = models.clone().map(|model| &model.name).collect();
    let longest = models.map(|model| model.max_length).min();
    let label = json!({ "id2label": { "0": "LABEL_0" }, "label2id": { "LABEL_0": 0 } });
    json!({
        "model_id": names.first(), "model_type": { "classifier": label }, "max_input_length": longest,
        "auto_truncate": false, "version": env!("CARGO_PKG_VERSION"),
    })
}

// === impl PredictOptions ===

impl PredictOptions {
    /// Creates the request. The default is raw scores. With truncation, the side is required, as the server's own
    /// default removes the response.
    fn request(self, inputs: Inputs) -> Result<ScoringRequest, Problem> {
        let cuts = self.truncate.unwrap_or_default();
        let truncate = self.truncation_direction.filter(|_| cuts).map_or(Truncate::None, Into::into);
        let lacks_side = (cuts && self.truncation_direction.is_none()).then_some(("truncate", "truncation_direction"));
        let options = prompt::Options { truncate, ..prompt::Options::default() };
        let model = self.model.unwrap_or_default();
        let activation = Activation::of("raw_scores", self.raw_scores.map(|raw| !raw));
        Ok(ScoringRequest { model, options, lacks_side, activation, inputs, ..ScoringRequest::default() })
    }
}

// === what is answered ===

impl ScoreBody for Predict {
    type Answer = Predicted;

    fn request(&mut self) -> Result<ScoringRequest, Problem> {
        let expected = || Problem::bad_request("inputs", "expected one or two texts each");
        let one = |texts: &Strings| match texts {
            Strings::One(text) => Ok(Input::Text(text.clone())),
            Strings::Many(texts) => match &texts[..] {
                [text] => Ok(Input::Text(text.clone())),
                [question, answer] => Ok(Input::Messages(vec![
                    Message::new(Role::User, question.as_str()),
                    Message::new(Role::Assistant, answer.as_str()),
                ])),
                _ => Err(expected()),
            },
        };
        let (list, is_list) = match &self.inputs {
            PredictInputs::One(texts) => (vec![one(texts)?], false),
            PredictInputs::Many(all) => (all.iter().map(one).collect::<Result<_, _>>()?, true),
        };
        let inputs = Inputs { list, field: "inputs", is_list }.some()?;
        let Self { truncate, truncation_direction, raw_scores, parameters: Others, others: Others, .. } = *self;
        PredictOptions { model: self.model.take(), truncate, truncation_direction, raw_scores }.request(inputs)
    }

    fn answer(self, scores: ScoringResult) -> Predicted {
        let classes = |scored: ConversationScore| {
            let class = |(number, score)| LabelScore { score, label: format!("LABEL_{number}") };
            let mut classes: LabelScores = scored.outputs.into_iter().enumerate().map(class).collect();
            classes.sort_by(|a, b| b.score.total_cmp(&a.score));
            classes
        };
        let mut all: Vec<_> = scores.each.into_iter().map(classes).collect();
        match self.inputs {
            PredictInputs::One(_) => Predicted::One(all.pop().unwrap_or_default()),
            PredictInputs::Many(_) => Predicted::Many(all),
        }
    }
}

impl ScoreBody for Rerank {
    type Answer = Vec<RankedText>;

    fn request(&mut self) -> Result<ScoringRequest, Problem> {
        let texts = ranked_texts(self.texts.clone(), self.documents.clone())?;
        let inputs = Inputs::answers("texts", std::mem::take(&mut self.query), texts).some()?;
        let Self { truncate, truncation_direction, raw_scores, others: Others, .. } = *self;
        PredictOptions { model: self.model.take(), truncate, truncation_direction, raw_scores }.request(inputs)
    }

    fn answer(self, scores: ScoringResult) -> Vec<RankedText> {
        let returned = self.return_text.unwrap_or_default();
        let texts = self.texts.or(self.documents).map_or_else(Vec::new, Vec::<String>::from);
        let ranked = |(index, (scored, text)): (usize, (ConversationScore, String))| RankedText {
            index,
            text: returned.then_some(text),
            score: scored.score(),
        };
        let mut all: Vec<_> = scores.each.into_iter().zip(texts).enumerate().map(ranked).collect();
        all.sort_by(|a, b| b.score.total_cmp(&a.score));
        all
    }
}
