//! The parts of request handling that dialects share: reads the body, calls the scoring, and adds headers to the
//! response.
//!
//! A request fails unless each conversation has a score. So no dialect can return a number where there is no score.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use prompt::{Input, ItemErrorKind, Message};
use proto::v1::ProblemCode;
use runtime::axum::Json;
use runtime::axum::body::Bytes;
use runtime::axum::extract::Query;
use runtime::axum::http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use runtime::axum::http::{StatusCode, Uri};
use runtime::axum::response::{IntoResponse as _, Response};
use runtime::axum::routing::MethodFilter;
use runtime::server::REQUEST_ID;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use super::HttpState;
use super::fields::{Inputs, Truncation, without_nan};
use crate::headers::grpc_timeout;
use crate::problem::Problem;
use crate::scoring::{Answer, CallOptions, Caller, ScoreInput, Shown, Times};

/// A route of a dialect.
#[derive(Clone, Copy)]
pub(super) struct Route {
    pub(super) method: MethodFilter,
    /// Path without a prefix, as clients know it.
    pub(super) path: &'static str,
    /// Fields that identify a body of this dialect if others have the same path. One of them is enough.
    pub(super) identified_by: &'static [&'static str],
    /// Fields that identify a body of another dialect, even if it has one of those too.
    pub(super) unless: &'static [&'static str],
    /// True if the body has conversations, so that there is a route that explains it.
    pub(super) has_conversations: bool,
    pub(super) clients: &'static Clients,
    pub(super) answer: fn(DialectRequest) -> DialectResponse,
}

/// The future of a response.
pub(super) type DialectResponse = Pin<Box<dyn Future<Output = Result<Response, Problem>> + Send>>;

/// The behaviour of a dialect's clients.
pub(super) struct Clients {
    /// Timeout of clients that take a 429 for a permanent failure. Their requests wait for room, and get a 503 if the
    /// time is over. `None` for clients that retry after a 429.
    pub(super) patience: Option<Duration>,
    /// Creates the body of an error response.
    pub(super) error: fn(&Problem, StatusCode) -> Value,
}

/// A request of a dialect.
pub(crate) struct DialectRequest {
    pub(super) state: Arc<HttpState>,
    /// Name of the dialect.
    pub(super) dialect: &'static str,
    pub(super) clients: &'static Clients,
    pub(super) uri: Uri,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// Formats what the model reads, if the request asks for that instead of scores.
    pub(super) shows: Option<Show>,
}

/// Formats the response of a tokenize request.
pub(super) type Show = fn(Vec<Vec<Shown>>) -> Response;

/// The body of a request for scores.
pub(crate) trait ScoreBody: DeserializeOwned + Send + 'static {
    type Answer: Serialize;

    /// Converts the body.
    fn request(&mut self) -> Result<ScoringRequest, Problem>;

    /// Creates the body of the response.
    fn answer(self, scores: ScoringResult) -> Self::Answer;
}

/// A request for scores, in a form that all dialects share.
#[derive(Default)]
pub(crate) struct ScoringRequest {
    /// Empty for the only model.
    pub(crate) model: String,
    pub(crate) options: prompt::Options,
    /// Set if the body enables truncation without naming a side: the field that enables it, and the field for the side.
    /// The address may name the side as well.
    pub(crate) lacks_side: Option<(&'static str, &'static str)>,
    /// Maximum number of tokens of a question and of each of its answers, if these are truncated separately. 0 is no
    /// limit.
    pub(crate) longest_parts: (usize, usize),
    pub(crate) activation: Activation,
    pub(crate) inputs: Inputs,
}

/// The form of scores that a request asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Activation {
    /// The model's own: logits, or the probabilities of a process reward model.
    #[default]
    Unspecified,
    Probabilities,
    /// Logits, as the field with this name says.
    Logits(&'static str),
}

/// The scores of a request.
pub(crate) struct ScoringResult {
    /// Id of the request.
    pub(crate) id: String,
    pub(crate) model: String,
    /// True if vLLM returns a row for each token of this model.
    pub(crate) pools_tokens: bool,
    /// Seconds since 1970.
    pub(crate) created: u64,
    /// One score for each conversation, in order.
    pub(crate) each: Vec<ConversationScore>,
    /// Response headers that describe the scores.
    pub(crate) headers: HeaderMap,
}

/// The score of a conversation.
pub(crate) struct ConversationScore {
    /// All outputs of the model: raw logits, unless probabilities were requested. Never empty.
    pub(crate) outputs: Vec<f32>,
    /// The probability that each step is right, for models that score steps.
    pub(crate) steps: Vec<f32>,
    pub(crate) tokens: u32,
}

/// Query parameters of the address. They override the body, as people can set the address of a trainer, but not its
/// bodies.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct QueryParameters {
    model: Option<String>,
    max_length: Option<usize>,
    truncation: Option<Truncation>,
    /// Timeout in seconds.
    timeout: Option<f64>,
    template: Option<Template>,
}

/// The template for texts that a trainer has already rendered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Template {
    /// Keep the text as it is.
    Given,
    /// Parse the text into messages, and render them with the model's own template.
    Own,
}

/// Delay of a retry if the failure names none.
const AGAIN: Duration = Duration::from_secs(1);
/// Header with the timeout of the client, in seconds.
const TIMEOUT: &str = "x-assay-timeout";
/// Header with the activation that was applied to the logits.
const ACTIVATION: HeaderName = HeaderName::from_static("x-assay-activation");
/// Header with the template of the texts.
const TEMPLATE: HeaderName = HeaderName::from_static("x-assay-template");
/// Header with the number of tokens that were scored.
const TOKENS: HeaderName = HeaderName::from_static("x-assay-tokens");
/// Header with the number of scores that were computed for another request, and cost nothing.
const CACHED: HeaderName = HeaderName::from_static("x-assay-cached");
/// Headers with the generation and the fingerprint of the weights.
const GENERATION: HeaderName = HeaderName::from_static("x-assay-generation");
const FINGERPRINT: HeaderName = HeaderName::from_static("x-assay-fingerprint");
/// Header with the time in the queue and the time of computation.
const TIMING: HeaderName = HeaderName::from_static("server-timing");

// === impl Route ===

impl Route {
    /// Creates a route for requests with a body. SGLang's clients may also use PUT.
    pub(super) const fn post(
        path: &'static str,
        clients: &'static Clients,
        answer: fn(DialectRequest) -> DialectResponse,
    ) -> Self {
        let method = MethodFilter::POST.or(MethodFilter::PUT);
        Self { method, path, identified_by: &[], unless: &[], has_conversations: true, clients, answer }
    }

    pub(super) const fn get(
        path: &'static str,
        clients: &'static Clients,
        answer: fn(DialectRequest) -> DialectResponse,
    ) -> Self {
        Self {
            method: MethodFilter::GET,
            path,
            identified_by: &[],
            unless: &[],
            has_conversations: false,
            clients,
            answer,
        }
    }

    /// Sets the fields that identify a body, for a path that other dialects have as well.
    pub(super) const fn identified_by(self, fields: &'static [&'static str]) -> Self {
        Self { identified_by: fields, ..self }
    }

    /// Sets the fields that leave a body to another dialect.
    pub(super) const fn unless(self, fields: &'static [&'static str]) -> Self {
        Self { unless: fields, ..self }
    }

    /// Marks a route whose body has no conversations.
    pub(super) const fn without_conversations(self) -> Self {
        Self { has_conversations: false, ..self }
    }
}

/// Handles a request for scores, or for what the model reads.
pub(super) fn score<A: ScoreBody>(call: DialectRequest) -> DialectResponse {
    Box::pin(async move {
        let mut body: A = call.read()?;
        let request = body.request()?;
        if let Some(show) = call.shows {
            return call.shown(request).await.map(show);
        }
        let mut scores = call.scores(request).await?;
        let headers = std::mem::take(&mut scores.headers);
        Ok((headers, Json(body.answer(scores))).into_response())
    })
}

/// Parses JSON. The error names the place.
pub(super) fn read_json<T: DeserializeOwned>(text: &[u8]) -> Result<T, Problem> {
    let text = without_nan(text);
    let mut json = serde_json::Deserializer::from_slice(&text);
    let read = serde_path_to_error::deserialize(&mut json).map_err(|error| {
        let path = error.path().to_string();
        Problem::bad_request(if path == "." { "" } else { &path }, error.inner().to_string())
    })?;
    json.end().map_err(|error| Problem::bad_request("", error.to_string()))?;
    Ok(read)
}

// === impl Clients ===

impl Clients {
    /// Creates the response to a request that has failed.
    pub(super) fn refuse(&self, problem: &Problem) -> Response {
        let status = match problem.http() {
            StatusCode::TOO_MANY_REQUESTS | StatusCode::GATEWAY_TIMEOUT
                if self.patience.is_some() && !problem.is_far() =>
            {
                StatusCode::SERVICE_UNAVAILABLE
            }
            status => status,
        };
        let seconds = |delay: Duration| [(RETRY_AFTER, delay.as_secs_f64().ceil().to_string())];
        (status, problem.retry_after.map(seconds), Json((self.error)(problem, status))).into_response()
    }
}

// === impl DialectRequest ===

impl DialectRequest {
    /// Creates a request from a gRPC message. A message of a stream `waits` while there is no room.
    pub(crate) fn of_message(state: &Arc<HttpState>, dialect: &'static str, headers: HeaderMap, waits: bool) -> Self {
        const CALLS: Clients = Clients { patience: None, error: |problem, _| problem.to_string().into() };
        const STREAMS: Clients = Clients { patience: Some(Duration::from_secs(300)), ..CALLS };
        let clients = if waits { &STREAMS } else { &CALLS };
        Self {
            state: Arc::clone(state),
            dialect,
            clients,
            uri: Uri::default(),
            headers,
            body: Bytes::new(),
            shows: None,
        }
    }

    /// Parses the body.
    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        // forms of other sites cannot send JSON, so their requests are rejected
        let kind = self.headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        if !kind.to_ascii_lowercase().contains("json") {
            return Err(Problem::bad_request("content-type", "expected application/json"));
        }
        read_json(&self.body)
    }

    /// Returns the model in the path, if there is one. Clients percent-encode its name.
    pub(super) fn named(&self) -> Result<Option<String>, Problem> {
        let path = self.uri.path();
        let name = match path.split_once("/v1/retrieval/") {
            Some((_, rest)) => rest.strip_suffix("/reranking"),
            None => path.split_once("/v2/models/").and_then(|(_, rest)| rest.split('/').next()),
        };
        let wrong = || Problem::bad_request("model", "the model name in the path is not valid percent-encoded UTF-8");
        name.map(|name| unquoted(name).ok_or_else(wrong)).transpose()
    }

    fn address(&self) -> Result<QueryParameters, Problem> {
        let Query(address) =
            Query::try_from_uri(&self.uri).map_err(|error| Problem::bad_request("address", error.body_text()))?;
        Ok(address)
    }

    /// Authenticates the client, and sets its timeout: `said` from the address, or else the header, or else the default
    /// of the dialect.
    pub(super) fn caller(&self, said: Option<f64>) -> Result<Caller, Problem> {
        let wrong = || Problem::bad_request(TIMEOUT, "expected seconds");
        let said = match (said, self.headers.get(TIMEOUT)) {
            (None, Some(text)) => Some(text.to_str().ok().and_then(|text| text.parse().ok()).ok_or_else(wrong)?),
            (said, _) => said,
        };
        let timeout = match said {
            Some(seconds) => Some(Duration::try_from_secs_f64(seconds).map_err(|_| wrong())?),
            None => grpc_timeout(&self.headers)?,
        };
        self.state.scoring.caller(&self.headers, timeout.or(self.clients.patience))
    }

    /// Returns the model in the path, with default options.
    pub(super) fn reading(&self) -> Result<CallOptions, Problem> {
        self.state.scoring.reading(&self.named()?.unwrap_or_default(), prompt::Options::default())
    }

    /// Returns the template that the settings choose for this dialect.
    fn template(&self) -> Template {
        let is_own = self.state.dialects.own_template.iter().any(|name| name == self.dialect);
        if is_own { Template::Own } else { Template::Given }
    }

    /// Fails unless a replica of any model is ready.
    pub(super) fn is_ready(&self) -> Result<(), Problem> {
        let is_ready = self.state.scoring.models.values().any(|model| model.listed().replicas_ready > 0);
        if is_ready { Ok(()) } else { Err(Problem::new(ProblemCode::Unavailable, "no replica is ready")) }
    }

    /// Authenticates the client, and resolves the model, the options and the template. With [`Template::Own`], texts
    /// are parsed into messages.
    async fn prepare(&self, request: &mut ScoringRequest) -> Result<(Caller, CallOptions, Template), Problem> {
        let ScoringRequest { model, options, lacks_side, longest_parts, inputs, .. } = request;
        let Inputs { list, field, is_list } = inputs;
        let address = self.address()?;
        let caller = self.caller(address.timeout)?;
        options.max_length = address.max_length.or(options.max_length);
        options.truncate = match (address.truncation, lacks_side) {
            (Some(truncation), _) => truncation.into(),
            (None, Some((at, side))) => return Err(Problem::bad_request(at, format!("say {side}, too"))),
            (None, None) => options.truncate,
        };
        let named = address.model.map_or_else(|| self.named(), |model| Ok(Some(model)))?;
        let reading = self.state.scoring.reading(named.as_ref().unwrap_or(model), *options)?;
        let template = address.template.unwrap_or_else(|| self.template());
        if template == Template::Own {
            for (number, input) in list.iter_mut().enumerate() {
                let at = || place(field, is_list.then_some(number), "");
                read_back(input).map_err(|fault| Problem::from(&fault.at(at())))?;
            }
        }
        ScoreInput::check_room(list.iter().map(Input::conversations).fold(0, usize::saturating_add))?;
        for input in list {
            self.shorten(&caller, &reading, *longest_parts, input).await?;
        }
        Ok((caller, reading, template))
    }

    /// Truncates a question of one message, and its answers, to so many tokens each.
    async fn shorten(
        &self,
        caller: &Caller,
        reading: &CallOptions,
        (question, answer): (usize, usize),
        input: &mut Input,
    ) -> Result<(), Problem> {
        let Input::Group { prompt, responses } = input else { return Ok(()) };
        let scoring = &self.state.scoring;
        if answer > 0 {
            *responses = scoring.shorten(caller, reading, std::mem::take(responses), answer).await?;
        }
        if let ([turn], true) = (&mut prompt[..], question > 0) {
            let text = turn.fields().get("content").and_then(Value::as_str).unwrap_or_default().to_owned();
            let text = scoring.shorten(caller, reading, vec![text], question).await?.concat();
            *turn = Message::new(turn.role(), text);
        }
        Ok(())
    }

    /// Returns what the model reads of each conversation.
    pub(super) async fn shown(&self, mut request: ScoringRequest) -> Result<Vec<Vec<Shown>>, Problem> {
        let (caller, reading, _) = self.prepare(&mut request).await?;
        let given =
            request.inputs.list.into_iter().map(|input| ScoreInput::new(input.conversations(), Ok(input))).collect();
        self.state.scoring.tokenize(&caller, &reading, given).await
    }

    /// Returns the scores of all conversations.
    pub(crate) async fn scores(&self, mut request: ScoringRequest) -> Result<ScoringResult, Problem> {
        let (caller, reading, template) = self.prepare(&mut request).await?;
        let ScoringRequest { activation, inputs: Inputs { list, field, is_list }, .. } = request;
        if let (Activation::Logits(field), true) = (activation, reading.scores_steps()) {
            let message = "a process reward model returns probabilities, not logits: omit this field";
            return Err(Problem::bad_request(field, message));
        }

        let at = |number: usize, path: &str| place(field, is_list.then_some(number), path);
        let (mut each, mut headers) = match list.is_empty() {
            true => (Vec::new(), score_headers([].iter(), Times::default())),
            false => self.computed(&caller, &reading, list, at).await?,
        };
        let mut done = if reading.scores_steps() { "softmax" } else { "none" };
        if activation == Activation::Probabilities && !reading.scores_steps() {
            each.iter_mut().for_each(|scored| done = scored.activate());
        }
        headers.insert(ACTIVATION, HeaderValue::from_static(done));
        headers.insert(TEMPLATE, HeaderValue::from_static(template.name()));
        let id = self.headers.get(REQUEST_ID).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
        let model = reading.model();
        Ok(ScoringResult {
            id,
            model: model.name.clone(),
            pools_tokens: model.pools_tokens,
            created: now(),
            each,
            headers,
        })
    }

    /// Returns scores, and the headers that describe them. For clients that take a rejection for a permanent failure,
    /// retries until the deadline as long as that may help.
    async fn computed(
        &self,
        caller: &Caller,
        reading: &CallOptions,
        list: Vec<Input>,
        at: impl Fn(usize, &str) -> String,
    ) -> Result<(Vec<ConversationScore>, HeaderMap), Problem> {
        let (scoring, waits) = (&self.state.scoring, self.clients.patience.is_some());
        let call_lane = scoring.call_lane(waits);
        let given: Arc<[_]> = list.into_iter().map(|input| ScoreInput::new(input.conversations(), Ok(input))).collect();
        loop {
            let scored = scoring.score(caller, reading, Arc::clone(&given), &call_lane).await.and_then(|scored| {
                let answers: Vec<_> = scored.answers.into_iter().flatten().collect();
                let headers = score_headers(answers.iter(), scored.times);
                Ok((complete(answers, &at)?, headers))
            });
            match scored {
                Err(problem) if waits && passes(&problem) => {
                    let again = Instant::now() + problem.retry_after.unwrap_or(AGAIN);
                    sleep_until(again.min(caller.deadline)).await;
                    if again >= caller.deadline {
                        return Err(problem);
                    }
                }
                scored => return scored,
            }
        }
    }
}

// === impl Activation ===

impl Activation {
    /// Converts a field that is true for probabilities and false for logits.
    pub(super) fn of(field: &'static str, wants_probabilities: Option<bool>) -> Self {
        match wants_probabilities {
            None => Self::Unspecified,
            Some(true) => Self::Probabilities,
            Some(false) => Self::Logits(field),
        }
    }
}

// === impl Template ===

impl Template {
    fn name(self) -> &'static str {
        match self {
            Self::Given => "given",
            Self::Own => "own",
        }
    }
}

/// Decodes a percent-encoded part of a path.
fn unquoted(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(code, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

/// Parses a rendered text into the messages that it was rendered from.
fn read_back(input: &mut Input) -> Result<(), ItemErrorKind> {
    if let Input::Text(text) = input {
        *input = Input::Messages(prompt::parse_rendered(text)?.1);
    }
    Ok(())
}

/// Returns a score for each conversation, or the failure of one of them. Permanent failures come before temporary ones.
/// `at` returns the place of a conversation in the body.
fn complete(answers: Vec<Answer>, at: impl Fn(usize, &str) -> String) -> Result<Vec<ConversationScore>, Problem> {
    let mut each = Vec::with_capacity(answers.len());
    let mut failure: Option<Problem> = None;
    for (number, Answer { result, tokens, .. }) in answers.into_iter().enumerate() {
        match result {
            Ok(score) => {
                each.push(ConversationScore { outputs: vec![score.outputs.score], steps: score.step_scores(), tokens });
            }
            Err(problem) if failure.as_ref().is_none_or(|it| passes(it) && !passes(&problem)) => {
                failure = Some(Problem { path: at(number, &problem.path), ..problem });
            }
            Err(_) => {}
        }
    }
    failure.map_or(Ok(each), Err)
}

/// Returns true if a retry at this gateway may succeed.
fn passes(problem: &Problem) -> bool {
    let is_busy = matches!(problem.http().as_u16(), 429 | 503 | 504);
    is_busy && problem.code != ProblemCode::Ending && !problem.is_far()
}

/// Returns the place of an error in the body: the field, the number of the conversation, and the place within it.
fn place(field: &str, number: Option<usize>, path: &str) -> String {
    let number = number.map(|number| format!("[{number}]")).unwrap_or_default();
    // each response is a conversation, so `number` already identifies it
    let within = match path.strip_prefix("responses[") {
        Some(response) => response.split_once(']').map_or("", |(_, within)| within),
        None => path.trim_start_matches(|letter: char| letter.is_ascii_alphabetic() || letter == '_'),
    };
    format!("{field}{number}{within}")
}

/// Returns the seconds since 1970.
pub(super) fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs())
}

/// Returns the response headers that describe these answers.
pub(super) fn score_headers<'a>(answers: impl Iterator<Item = &'a Answer>, times: Times) -> HeaderMap {
    let (mut tokens, mut cached, mut generations, mut fingerprints) = (0, 0, BTreeSet::new(), BTreeSet::new());
    for answer in answers {
        cached += u32::from(answer.cached);
        if let Ok(score) = &answer.result {
            tokens += u64::from(answer.tokens);
            generations.insert(score.stamp.generation);
            fingerprints.insert(&*score.fingerprint);
        }
    }
    let generations: Vec<_> = generations.iter().map(ToString::to_string).collect();
    let (queue, compute) = (times.queued().as_secs_f64() * 1e3, times.computed().as_secs_f64() * 1e3);
    let headers = [
        (TOKENS, tokens.to_string()),
        (CACHED, cached.to_string()),
        (GENERATION, generations.join(", ")),
        (FINGERPRINT, Vec::from_iter(fingerprints).join(", ")),
        (TIMING, format!("queue;dur={queue:.3}, compute;dur={compute:.3}")),
    ];
    headers.into_iter().filter_map(|(name, value)| Some((name, value.try_into().ok()?))).collect()
}

// === impl ConversationScore ===

impl ConversationScore {
    /// Returns the first output.
    pub(crate) fn score(&self) -> f32 {
        self.outputs.first().copied().unwrap_or(f32::NAN)
    }

    /// Converts logits to probabilities: one by the sigmoid, several by the softmax. Returns the name of the function.
    fn activate(&mut self) -> &'static str {
        if let [logit] = &mut self.outputs[..] {
            *logit = (1.0 / (1.0 + (-f64::from(*logit)).exp())) as f32;
            return "sigmoid";
        }
        let most = self.outputs.iter().copied().fold(f32::MIN, f32::max);
        let powers: Vec<f64> = self.outputs.iter().map(|logit| f64::from(logit - most).exp()).collect();
        let sum: f64 = powers.iter().sum();
        self.outputs = powers.into_iter().map(|power| (power / sum) as f32).collect();
        "softmax"
    }
}

#[cfg(test)]
mod tests;
