//! The bodies of text-embeddings-inference, for HTTP and gRPC. A single text is a rendered conversation, and a pair is a
//! question with its answer.

use conversation::{Input, ReadOptions, Truncate};
use reward::RewardOptions;
use serde::{Deserialize, Serialize};

use super::fields::{Documents, OtherFields, Strings, texts_to_rank};
use super::inputs::Inputs;
use super::params::{Activation, MissingSide, ScoreParams};
use super::request::{DialectRequest, ScoreBody};
use super::scores::{ConversationScore, ScoringResult};
use crate::problem::Problem;

/// Options of all requests: model, truncation and activation.
struct PredictOptions {
    model: Option<String>,
    truncate: Option<bool>,
    truncation_direction: Option<Truncate>,
    raw_scores: Option<bool>,
}

/// A request to `/predict`.
#[derive(Deserialize)]
pub(crate) struct Predict {
    pub(crate) model: Option<String>,
    pub(crate) inputs: PredictInputs,
    pub(crate) truncate: Option<bool>,
    pub(crate) truncation_direction: Option<Truncate>,
    pub(crate) raw_scores: Option<bool>,
    /// Parameters of `huggingface_hub`; empty by default.
    #[serde(default)]
    pub(crate) parameters: OtherFields,
    #[serde(flatten)]
    pub(crate) others: OtherFields,
}

/// A text or a pair of texts, or a list of lists of one or two texts.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a text, a pair of texts, or a list of lists of one or two texts")]
pub(crate) enum PredictInputs {
    One(Strings),
    Many(Vec<Strings>),
}

/// A request to `/rerank`.
#[derive(Deserialize)]
pub(crate) struct Rerank {
    pub(crate) model: Option<String>,
    pub(crate) query: String,
    pub(crate) texts: Option<Documents>,
    pub(crate) documents: Option<Documents>,
    pub(crate) return_text: Option<bool>,
    pub(crate) truncate: Option<bool>,
    pub(crate) truncation_direction: Option<Truncate>,
    pub(crate) raw_scores: Option<bool>,
    #[serde(flatten)]
    pub(crate) others: OtherFields,
}

/// The classes of a conversation. Only that of the score is listed.
pub(crate) type LabelScores = Vec<LabelScore>;

#[derive(Serialize)]
pub(crate) struct LabelScore {
    pub(crate) score: f32,
    pub(crate) label: String,
}

/// The response of `/predict`. It is a list if the request has one.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Predicted {
    One(LabelScores),
    Many(Vec<LabelScores>),
}

/// An entry in the response of `/rerank`.
#[derive(Serialize)]
pub(crate) struct RankedText {
    pub(crate) index: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) text: Option<String>,
    pub(crate) score: f32,
}

// === impl PredictOptions ===

impl PredictOptions {
    /// Creates the request. The default is raw scores. With truncation, the side is required, as the server's own
    /// default removes the response.
    fn into_params(self, inputs: Inputs, others: &OtherFields) -> Result<ScoreParams, Problem> {
        const FIELDS: MissingSide = MissingSide { truncate_field: "truncate", side_field: "truncation_direction" };

        let truncates = self.truncate.unwrap_or_default();
        let truncation = if truncates { self.truncation_direction } else { None };
        Ok(ScoreParams {
            model: self.model.unwrap_or_default(),
            options: RewardOptions { truncation, ..RewardOptions::default() },
            missing_side: (truncates && self.truncation_direction.is_none()).then_some(FIELDS),
            activation: Activation::from_field("raw_scores", self.raw_scores.map(|raw| !raw)),
            inputs,
            ..ScoreParams::new(others)
        })
    }
}

// === impl Predict ===

/// Converts a rendered text, or a question and its answer.
fn to_conversation(texts: &Strings, reading: ReadOptions) -> Result<Input, Problem> {
    match texts {
        Strings::One(text) => Ok(Input::text(text.clone())),
        Strings::Many(texts) => match &texts[..] {
            [text] => Ok(Input::text(text.clone())),
            [question, answer] => Input::from_documents(question.clone(), vec![answer.clone()], reading)
                .map_err(|error| Problem::from(&error.kind.at("inputs"))),
            _ => Err(Problem::bad_request("inputs", "expected one or two texts each")),
        },
    }
}

impl ScoreBody for Predict {
    type Response = Predicted;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        let reading = request.reading(self.model.as_deref())?;
        let inputs = match &self.inputs {
            PredictInputs::One(texts) => Inputs::single("inputs", to_conversation(texts, reading)?),
            PredictInputs::Many(entries) => {
                let list = entries.iter().map(|texts| to_conversation(texts, reading)).collect::<Result<_, _>>()?;
                Inputs { list, field: "inputs", is_list: true }.non_empty()?
            }
        };

        let Self { truncate, truncation_direction, raw_scores, parameters: OtherFields { .. }, .. } = *self;
        PredictOptions { model: self.model.take(), truncate, truncation_direction, raw_scores }
            .into_params(inputs, &self.others)
    }

    fn into_response(self, scores: ScoringResult) -> Predicted {
        let classes = |conversation: ConversationScore| {
            vec![LabelScore { score: conversation.score(), label: conversation.label().to_owned() }]
        };

        let mut results: Vec<_> = scores.conversations.into_iter().map(classes).collect();
        match self.inputs {
            PredictInputs::One(_) => Predicted::One(results.pop().unwrap_or_default()),
            PredictInputs::Many(_) => Predicted::Many(results),
        }
    }
}

// === impl Rerank ===

impl ScoreBody for Rerank {
    type Response = Vec<RankedText>;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        let reading = request.reading(self.model.as_deref())?;
        let texts = texts_to_rank(self.texts.clone(), self.documents.clone())?;
        let inputs = Inputs::from_answers("texts", std::mem::take(&mut self.query), texts, reading)?.non_empty()?;

        let Self { truncate, truncation_direction, raw_scores, .. } = *self;
        let options = PredictOptions { model: self.model.take(), truncate, truncation_direction, raw_scores };
        let unread = self.texts.iter().chain(&self.documents).map(Documents::unread).collect();
        Ok(ScoreParams { unread, ..options.into_params(inputs, &self.others)? })
    }

    fn into_response(self, scores: ScoringResult) -> Vec<RankedText> {
        let returns_text = self.return_text.unwrap_or_default();
        let texts = self.texts.or(self.documents).map_or_else(Vec::new, Vec::<String>::from);

        let mut ranked = Vec::with_capacity(texts.len());
        for (index, (conversation, text)) in scores.conversations.iter().zip(texts).enumerate() {
            ranked.push(RankedText { index, text: returns_text.then_some(text), score: conversation.score() });
        }
        ranked.sort_by(|a, b| b.score.total_cmp(&a.score));
        ranked
    }
}
