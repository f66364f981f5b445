//! TypeSafe's `/v1/systemone`: questions about one text, the state. They are a rubric for a judge, in its wording.
//!
//! | question | criterion | answer |
//! |---|---|---|
//! | `noul` | yes or no | the probability of yes |
//! | `choice` | choice | the likeliest option, and the probability of each |
//! | `score` | rating | the expected level, and the probability of each |
//!
//! The confidence and `x_label_mass` are those of SGLang's server.

use conversation::{ErrorPath, RUBRIC_FIELD};
use judge::limits::MAX_CRITERIA;
use judge::{Criterion, CriterionKind, CriterionOption, Rubric, Verdict};
use proto::v1::ProblemCode;
use runtime::axum::Json;
use runtime::axum::http::HeaderName;
use runtime::axum::http::header::CONTENT_TYPE;
use runtime::axum::response::{IntoResponse as _, Response};
use runtime::server::REQUEST_ID;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::exchange::{ClientProfile, DialectRequest, OtherFields, parse_value, plain_error};
use crate::http::{Route, insert_mass_header};
use crate::problem::Problem;
use crate::scoring::ScoreInput;

pub(in crate::http) const ROUTES: &[Route] =
    &[Route::post("/v1/systemone", &CLIENTS, |request| Box::pin(system_one(request)))];

/// The list of models. Without the prefix, the path has OpenAI's list.
pub(in crate::http) const MODELS: Route =
    Route::get("/v1/models", &CLIENTS, |request| Box::pin(async move { Ok(models(&request)) }));

/// Clients retry after a 429 or a 5xx, as late as `Retry-After` says.
const CLIENTS: ClientProfile = ClientProfile { wait_timeout: None, error_body: plain_error };

/// Name that clients send if the user has named no model.
const DEFAULT_MODEL: &str = "jev-latest";

/// The id of the request, where TypeSafe's clients expect it.
const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-typesafe-request-id");

const NO_IMAGES: &str = "images are not supported: a judge reads only text";

#[derive(Deserialize)]
struct SystemOneRequest {
    model: Option<String>,
    /// A text, or any JSON.
    state: Value,
    /// A [`Question`] for each name.
    questions: Map<String, Value>,
    /// Images; rejected.
    assets: Option<Map<String, Value>>,
    /// Rejected unless it is 1, as it would change the probabilities.
    temperature: Option<f64>,
    #[serde(flatten)]
    _others: OtherFields,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Question {
    #[serde(rename = "type")]
    kind: QuestionKind,
    /// A text, or any JSON.
    #[serde(default)]
    instructions: Value,
    /// Descriptions of the answers: [`Outcomes`], an object with the options, or a list of the levels.
    #[serde(default)]
    criteria: Value,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum QuestionKind {
    Noul,
    Choice,
    Score,
    Box,
}

/// Descriptions of the two answers to a `noul`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Outcomes {
    #[serde(rename = "true")]
    yes: Value,
    #[serde(rename = "false")]
    no: Value,
}

#[derive(Serialize)]
struct SystemOneResponse {
    model: String,
    usage: Usage,
    answers: Map<String, Value>,
}

#[derive(Serialize)]
struct Usage {
    input_tokens: u32,
    output_tokens: u32,
}

/// The answer to a question. It has the fields of its type.
#[derive(Default, Serialize)]
struct QuestionAnswer {
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    noul: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    choice: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    confidence: Option<f64>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    probabilities: Map<String, Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    legend: Map<String, Value>,
    x_label_mass: f32,
}

async fn system_one(request: DialectRequest) -> Result<Response, Problem> {
    let SystemOneRequest { model, state, questions, .. } = parse_request(&request)?;
    let scoring = &request.state.scoring;
    let model = model.filter(|name| name != DEFAULT_MODEL || scoring.reward(name).is_ok());
    let call = request.prepare_for_model(model.unwrap_or_default()).await?;
    call.options.reward().require_labels()?;

    let mut criteria = Vec::new();
    let mut parsed = Vec::new();
    for (name, question) in questions {
        let within_question = |problem: Problem| problem.within(&name).within("questions");
        let question: Question = parse_value(&question).map_err(within_question)?;
        criteria.push(question.to_criterion(&name).map_err(within_question)?);
        parsed.push((name, question));
    }

    let names: Vec<_> = parsed.iter().map(|(name, _)| name.as_str()).collect();
    let rubric = Rubric::new(criteria).map_err(|error| {
        let problem = Problem::from(&error);
        Problem { path: path_in_body(&names, &problem.path), ..problem }
    })?;
    let inputs = vec![ScoreInput::state(to_text(&state), rubric)];
    if let Some(format) = request.explain {
        return scoring.tokenize(&call.caller, &call.options, inputs).await.map(format);
    }

    let (mut results, mut headers) = request
        .score_with_retries(&call.caller, &call.options, inputs.into(), |_, path| path_in_body(&names, path))
        .await?;
    let result = results.pop().ok_or_else(Problem::internal)?;
    insert_mass_header(&mut headers, result.verdicts.iter().map(|verdict| verdict.label_mass).fold(1.0, f32::min));
    headers.extend(request.headers.get(REQUEST_ID).map(|id| (REQUEST_ID_HEADER, id.clone())));

    let answers = parsed.into_iter().zip(result.verdicts.iter());
    let response = SystemOneResponse {
        model: call.options.reward().name.clone(),
        usage: Usage { input_tokens: result.tokens, output_tokens: 0 },
        answers: answers.map(|((name, question), verdict)| (name, json!(question.into_answer(verdict)))).collect(),
    };
    Ok((headers, Json(response)).into_response())
}

/// Parses the body, and checks the fields beside the questions.
fn parse_request(request: &DialectRequest) -> Result<SystemOneRequest, Problem> {
    // clients send images as further parts of the body
    if request.headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"multipart/")) {
        return Err(Problem::bad_request("assets", NO_IMAGES));
    }

    let body: SystemOneRequest = request.parse_body()?;
    if body.assets.as_ref().is_some_and(|assets| !assets.is_empty()) {
        return Err(Problem::bad_request("assets", NO_IMAGES));
    }
    if body.temperature.is_some_and(|temperature| temperature != 1.0) {
        return Err(Problem::bad_request("temperature", "not supported here, and it would change the answers"));
    }
    if body.state.is_null() {
        return Err(Problem::bad_request("state", "expected a text, an object or a list"));
    }
    if body.questions.is_empty() {
        return Err(Problem::bad_request("questions", "expected at least one question"));
    }
    if body.questions.len() > MAX_CRITERIA {
        let message = format!("{} questions exceed the limit of {MAX_CRITERIA}", body.questions.len());
        return Err(Problem::new(ProblemCode::TooLarge, message).within("questions"));
    }
    Ok(body)
}

/// Lists the judges.
fn models(request: &DialectRequest) -> Response {
    let judges = request.state.scoring.rewards.values().filter(|model| model.require_labels().is_ok());
    let entries = judges.map(|model| json!({ "name": model.name, "description": "a judge", "release_date": "" }));
    Json(json!({ "models": entries.collect::<Vec<_>>() })).into_response()
}

/// Returns the place of an error in the body. `names` are those of the questions.
fn path_in_body(names: &[&str], path: &ErrorPath) -> ErrorPath {
    if !path.starts_with(RUBRIC_FIELD) {
        return ErrorPath::default();
    }
    let name = path.index_in(RUBRIC_FIELD).and_then(|index| names.get(index));
    name.map(ErrorPath::from).unwrap_or_default().within("questions")
}

/// Returns a text as it is, nothing for null, and other values as compact JSON.
fn to_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

// === impl Question ===

impl Question {
    fn to_criterion(&self, name: &str) -> Result<Criterion, Problem> {
        let options = self.option_texts()?;
        let (kind, default_text) = match self.kind {
            QuestionKind::Choice => (CriterionKind::Choice, "Which option applies?"),
            QuestionKind::Score => (CriterionKind::Rating, "Which level applies?"),
            _ if options.is_empty() => (CriterionKind::YesNo, ""),
            _ => (CriterionKind::YesNo, "Which answer applies?"),
        };

        let text = Some(to_text(&self.instructions)).filter(|text| !text.is_empty());
        Ok(Criterion {
            name: name.to_owned(),
            text: text.unwrap_or_else(|| default_text.to_owned()),
            // the answers have no reward
            weight: 0.0,
            kind: Some(kind),
            options: options.into_iter().map(|text| CriterionOption { text, value: None }).collect(),
            labels: Vec::new(),
        })
    }

    /// Returns the description of each answer; none for a `noul` that has no criteria.
    fn option_texts(&self) -> Result<Vec<String>, Problem> {
        let expected = |what: &str| Err(Problem::bad_request("criteria", format!("expected {what}")));
        match (self.kind, &self.criteria) {
            (QuestionKind::Noul, criteria) => {
                let outcomes: Option<Outcomes> = parse_value(criteria).map_err(|problem| problem.within("criteria"))?;
                let described = outcomes.filter(|outcomes| !outcomes.yes.is_null() || !outcomes.no.is_null());
                Ok(described.map(|Outcomes { yes, no }| vec![to_text(&yes), to_text(&no)]).unwrap_or_default())
            }
            (QuestionKind::Choice, Value::Object(options)) if options.len() > 1 => {
                let texts = options.iter().map(|(name, description)| match to_text(description) {
                    description if description.is_empty() => name.clone(),
                    description => format!("{name}: {description}"),
                });
                Ok(texts.collect())
            }
            (QuestionKind::Score, Value::Array(levels)) if levels.len() > 1 => Ok(levels.iter().map(to_text).collect()),
            (QuestionKind::Choice, _) => expected("an object with two or more options"),
            (QuestionKind::Score, _) => expected("a list of two or more levels"),
            (QuestionKind::Box, _) => Err(Problem::bad_request("type", NO_IMAGES)),
        }
    }

    /// Creates the answer to a question that has become a criterion.
    fn into_answer(self, verdict: &Verdict) -> QuestionAnswer {
        let probabilities: Vec<f64> = verdict.probabilities.iter().copied().map(f64::from).collect();
        let values = probabilities.iter().copied().map(Value::from);
        let answer = QuestionAnswer { x_label_mass: verdict.label_mass, ..QuestionAnswer::default() };

        match (self.kind, self.criteria) {
            (QuestionKind::Choice, Value::Object(options)) => QuestionAnswer {
                kind: "choice",
                choice: options.keys().nth(likeliest(&probabilities)).cloned(),
                confidence: Some(choice_confidence(&probabilities)),
                probabilities: options.keys().cloned().zip(values).collect(),
                ..answer
            },
            (QuestionKind::Score, Value::Array(levels)) => {
                let numbers = (0..levels.len()).map(|level| level.to_string());
                QuestionAnswer {
                    kind: "score",
                    score: Some(mean_distance(&probabilities, 0.0)),
                    confidence: Some(score_confidence(&probabilities)),
                    probabilities: numbers.clone().zip(values).collect(),
                    legend: numbers.zip(levels).collect(),
                    ..answer
                }
            }
            _ => QuestionAnswer { kind: "noul", noul: probabilities.first().copied(), ..answer },
        }
    }
}

// === confidence ===

/// Returns the index of the highest probability; the first of equal ones.
fn likeliest(probabilities: &[f64]) -> usize {
    probabilities.iter().enumerate().min_by(|(_, a), (_, b)| b.total_cmp(a)).map_or(0, |(index, _)| index)
}

/// Returns the expected distance of the level from `origin`.
fn mean_distance(probabilities: &[f64], origin: f64) -> f64 {
    probabilities.iter().enumerate().map(|(level, probability)| probability * (level as f64 - origin).abs()).sum()
}

/// Returns 0 if all of two or more options are equally likely, and 1 if one is certain.
fn choice_confidence(probabilities: &[f64]) -> f64 {
    let count = probabilities.len() as f64;
    let highest = probabilities.iter().copied().fold(0.0, f64::max);
    ((count * highest - 1.0) / (count - 1.0)).clamp(0.0, 1.0)
}

/// Compares the spread around the likeliest of two or more levels with that of equally likely levels.
fn score_confidence(probabilities: &[f64]) -> f64 {
    let count = probabilities.len() as f64;
    let spread = mean_distance(probabilities, likeliest(probabilities) as f64);
    let uniform_spread = mean_distance(&vec![1.0 / count; probabilities.len()], (count - 1.0) / 2.0);
    (1.0 - spread / uniform_spread).max(0.0)
}

#[cfg(test)]
mod tests;
