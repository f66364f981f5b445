//! The part of a request that all dialects share: parses the body and the address, identifies the caller, has the
//! conversations scored, and adds headers to the response.
//!
//! A request fails unless each conversation has a score, or the substitute that the caller has asked for.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};
use std::{iter, mem};

use conversation::{Content, ErrorPath, Input, ItemError, Message, RUBRIC_FIELD, ReadOptions, is_rendered};
use proto::v1::ProblemCode;
use protocol::ReadoutKind;
use reward::{RequestOptions, RewardOptions};
use runtime::axum::Json;
use runtime::axum::body::Bytes;
use runtime::axum::http::Uri;
use runtime::axum::http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use runtime::axum::response::{IntoResponse as _, Response};
use runtime::server::REQUEST_ID;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until};

use super::GatewayState;
use super::address::Address;
use super::clients::ClientProfile;
use super::inputs::Inputs;
use super::json::parse_json;
use super::label::row_of_labels;
use super::params::{Activation, MissingSide, PartLimits, ScoreParams};
use super::rollout::{is_cut, read_cut_prompt, read_rollout};
use super::scores::{
    ConversationScore, GENERATION_HEADER, REWARD_WARNING_HEADER, ScoringResult, WARNING_HEADER, activate_all,
    score_headers,
};
use super::template::{Template, need_own_template, reads_plain_text, warn_of_foreign_text};
use crate::headers::grpc_timeout;
use crate::problem::Problem;
use crate::scoring::{
    Answer, BodyMemory, CallAnswers, CallOptions, Caller, NamedReward, ScoreInput, StageTimes, TokenizedText,
    advise_substitutes,
};

/// A request of a dialect.
pub(crate) struct DialectRequest {
    pub(crate) state: Arc<GatewayState>,
    /// Name of the dialect.
    pub(crate) dialect: &'static str,
    pub(crate) clients: &'static ClientProfile,
    pub(crate) uri: Uri,
    pub(crate) address: Result<Address, Problem>,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) body_memory: Weak<BodyMemory>,
    /// Time that the body has taken to get memory and to arrive. It counts against the timeout.
    pub(crate) body_wait: Duration,
    /// Set if the request asks for the texts and tokens that the model reads, instead of scores.
    pub(crate) explain: Option<ExplainFormatter>,
}

/// The future of a response.
pub(crate) type DialectResponse = Pin<Box<dyn Future<Output = Result<Response, Problem>> + Send>>;

/// Formats the texts and tokens of a request as its response.
pub(crate) type ExplainFormatter = fn(Vec<Vec<TokenizedText>>) -> Response;

/// The body of a request for scores.
pub(crate) trait ScoreBody: DeserializeOwned + Send + 'static {
    /// The body of the response.
    type Response: Serialize;

    /// Moves the conversations and options out of the body. Fields that the response needs stay in it.
    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem>;

    /// Creates the body of the response.
    fn into_response(self, scores: ScoringResult) -> Self::Response;
}

/// The parts of a request that come from its headers, its address and the settings.
pub(crate) struct PreparedCall {
    pub(crate) caller: Caller,
    pub(crate) options: CallOptions,
    /// The name of a parameter in the address that changes texts, if there is one.
    pub(crate) text_parameter: Option<&'static str>,
    template: Template,
    /// Set if the texts were rendered for another model, or a label may be a rubric.
    warning: Option<String>,
}

/// Delay of a retry if the failure names none.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Header with the timeout of the client, in seconds.
const TIMEOUT_HEADER: &str = "x-assay-timeout";
/// Header with the seconds by which each score postpones the deadline.
const STALL_TIMEOUT_HEADER: &str = "x-assay-stall-timeout";
/// The activation that a dialect has applied to the scores, such as a sigmoid.
const ACTIVATION_HEADER: HeaderName = HeaderName::from_static("x-assay-activation");
/// The template that was used for rendered texts: `own` or `given`.
const TEMPLATE_HEADER: HeaderName = HeaderName::from_static("x-assay-template");

/// Handles a request with a body of type `B`. It is the handler of most routes.
pub(crate) fn score<B: ScoreBody>(request: DialectRequest) -> DialectResponse {
    Box::pin(async move { request.respond(request.parse_body::<B>()?).await })
}

// === impl DialectRequest ===

impl DialectRequest {
    /// Creates a request for a gRPC message. A message of a stream waits while there is no room.
    pub(crate) fn from_grpc(
        state: &Arc<GatewayState>,
        dialect: &'static str,
        headers: HeaderMap,
        in_stream: bool,
    ) -> Self {
        const CALLS: ClientProfile =
            ClientProfile { wait_timeout: None, error_body: |problem, _| problem.to_string().into() };
        const STREAMS: ClientProfile = ClientProfile { wait_timeout: Some(Duration::from_secs(300)), ..CALLS };

        Self {
            state: Arc::clone(state),
            dialect,
            clients: if in_stream { &STREAMS } else { &CALLS },
            uri: Uri::default(),
            address: Ok(Address::default()),
            headers,
            body: Bytes::new(),
            body_memory: Weak::new(),
            body_wait: Duration::ZERO,
            explain: None,
        }
    }

    /// Answers the request for the scores of a body.
    pub(crate) async fn respond(&self, mut body: impl ScoreBody) -> Result<Response, Problem> {
        let params = body.take_params(self)?;
        if let Some(format) = self.explain {
            return self.tokenize(params).await.map(format);
        }

        let has_rollouts = params.policy_prompts.is_some();
        let result = self.score(params).await;
        if has_rollouts
            && let Err(problem) = &result
            && let (Ok(reward), Ok(caller)) = (self.reward(), self.caller())
        {
            reward.refused_rollouts.record(&reward.name, &caller.tenant, problem);
        }

        let mut scores = result?;
        let headers = mem::take(&mut scores.headers);
        Ok((headers, Json(body.into_response(scores))).into_response())
    }

    /// Returns the scores of all conversations.
    pub(crate) async fn score(&self, mut params: ScoreParams) -> Result<ScoringResult, Problem> {
        let PreparedCall { caller, options, template, warning, .. } = self.prepare(&mut params).await?;
        let activation = params.activation;
        let activates = needs_activation(&options, activation)?;

        let Inputs { field, is_list, .. } = params.inputs;
        let inputs = score_inputs(&options, params, &self.body)?;
        let (answers, mut headers) = if inputs.is_empty() {
            (Vec::new(), score_headers([].iter(), StageTimes::default()))
        } else {
            let path_in_body = |index, path: &ErrorPath| error_path(field, is_list.then_some(index), path);
            self.score_with_retries(&caller, &options, inputs.into(), path_in_body).await.map_err(advise_truncation)?
        };
        // a reward with parts is one plain number
        let model = options.reward().single();
        let labels = model.and_then(|model| model.backend.class_labels.as_ref());
        let scores = answers.into_iter().map(|answer| ConversationScore::new(answer, labels));
        let mut conversations = scores.collect::<Result<Vec<_>, _>>()?;

        let mut activation_name = if options.scores_steps() { "softmax" } else { "none" };
        if activates {
            let saved = match model {
                Some(model) if activation == Activation::OfModel => model.encoder.saved_activation(),
                _ => None,
            };
            activation_name = activate_all(&mut conversations, options.missing, saved)?;
        }
        headers.insert(ACTIVATION_HEADER, activation_name.parse().map_err(|_| Problem::internal())?);
        headers.insert(TEMPLATE_HEADER, HeaderValue::from_static(template.name()));
        headers.extend(warning.and_then(|warning| Some((WARNING_HEADER, warning.parse().ok()?))));
        Ok(self.result(options.reward(), conversations, headers))
    }

    /// Adds the facts of the request and of its model to the scores.
    pub(crate) fn result(
        &self,
        reward: &NamedReward,
        conversations: Vec<ConversationScore>,
        headers: HeaderMap,
    ) -> ScoringResult {
        let scored_with = headers.get(GENERATION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        let generation =
            scored_with.unwrap_or_else(|| match self.state.scoring.pinned_version(&self.headers, reward) {
                Some((version, _)) => version.generation,
                None => reward.listing().generation,
            });
        ScoringResult {
            generation,
            id: self.headers.get(REQUEST_ID).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned(),
            model: reward.name.clone(),
            pools_tokens: reward.single().is_some_and(|model| model.backend.pools_tokens),
            warnings: reward.has_parts_or_checks().then(|| headers.get_all(REWARD_WARNING_HEADER).iter().count()),
            created: unix_seconds(),
            conversations,
            headers,
        }
    }

    /// Returns the text and the tokens that the model reads of each conversation.
    pub(crate) async fn tokenize(&self, mut params: ScoreParams) -> Result<Vec<Vec<TokenizedText>>, Problem> {
        let PreparedCall { caller, options, .. } = self.prepare(&mut params).await?;
        self.state.scoring.tokenize(&caller, &options, score_inputs(&options, params, &self.body)?).await
    }

    /// Parses the body.
    pub(crate) fn parse_body<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        // forms of other sites cannot send JSON, so their requests are rejected
        let content_type = self.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        if !content_type.to_ascii_lowercase().contains("json") {
            return Err(Problem::bad_request("content-type", "expected application/json"));
        }
        parse_json(&self.body)
    }

    /// Returns the options in the URL.
    pub(crate) fn address(&self) -> Result<&Address, Problem> {
        self.address.as_ref().map_err(Clone::clone)
    }

    /// Returns the options of the call: those of the URL, or else those of the body, or else the defaults.
    pub(crate) fn call_options(&self, of_body: RequestOptions) -> Result<CallOptions, Problem> {
        let options = self.address()?.options.clone().or(of_body);
        self.state.scoring.call_options(options, ReadoutKind::Score, self.state.dialects.missing)
    }

    /// Returns the reader's options for a body that names this model. No body of a dialect has any.
    pub(crate) fn reading(&self, model: Option<&str>) -> Result<ReadOptions, Problem> {
        let of_body = RequestOptions { model: model.map(str::to_owned), ..RequestOptions::default() };
        Ok(self.call_options(of_body)?.messages().reading())
    }

    /// True if a chat template has rendered a prompt. The model's own template may have no special tokens.
    pub(crate) fn is_rendered(&self, prompt: &str) -> Result<bool, Problem> {
        let reward = self.reward()?;
        let own = reward.first_model().encoder.own_template();
        // a prompt with another date does not begin as the template's
        let has_markup = prompt.starts_with('<');
        Ok(is_rendered(prompt) || own.is_some_and(|own| (own.begins(prompt) || has_markup) && own.has_rendered(prompt)))
    }

    /// Returns the timeout that the client has chosen: that of the address, or else that of a header.
    fn chosen_timeout(&self) -> Result<Option<Duration>, Problem> {
        if let Some(seconds) = self.address()?.timeout {
            return duration_of(Some(seconds), TIMEOUT_HEADER).map(Some);
        }
        match self.seconds_header(TIMEOUT_HEADER)? {
            Some(timeout) => Ok(Some(timeout)),
            None => grpc_timeout(&self.headers),
        }
    }

    /// Returns the time by which each score should postpone the deadline, if the client asks for that.
    pub(crate) fn stall_timeout(&self) -> Result<Option<Duration>, Problem> {
        self.seconds_header(STALL_TIMEOUT_HEADER)
    }

    fn seconds_header(&self, name: &'static str) -> Result<Option<Duration>, Problem> {
        let Some(header) = self.headers.get(name) else { return Ok(None) };
        duration_of(header.to_str().ok().and_then(|text| text.parse().ok()), name).map(Some)
    }

    /// Returns the deadline of a request that arrives now.
    pub(crate) fn deadline(&self) -> Result<Instant, Problem> {
        let timeout = self.chosen_timeout()?.or(self.clients.wait_timeout);
        Ok(Instant::now() + Caller::time_budget(timeout, self.state.scoring.default_timeout))
    }

    /// Authenticates the client. Unless it has chosen a timeout, it gets that of the dialect.
    pub(crate) fn caller(&self) -> Result<Caller, Problem> {
        let timeout = self.chosen_timeout()?;
        let caller = self.state.scoring.caller(&self.headers, timeout.or(self.clients.wait_timeout))?;
        let body_memory = Weak::clone(&self.body_memory);
        Ok(Caller { has_chosen_timeout: timeout.is_some(), body_memory, ..caller.after_waiting(self.body_wait) })
    }

    /// Returns the reward that the URL names, or the only one.
    pub(crate) fn reward(&self) -> Result<Arc<NamedReward>, Problem> {
        self.state.scoring.reward(self.address()?.options.model.as_deref().unwrap_or_default())
    }

    /// Fails unless a replica of any model is ready.
    pub(crate) fn check_ready(&self) -> Result<(), Problem> {
        let is_ready = self.state.scoring.rewards.values().any(|model| model.listing().replicas_ready > 0);
        if is_ready { Ok(()) } else { Err(Problem::new(ProblemCode::Unavailable, "no replica is ready")) }
    }

    /// Authenticates the client, and resolves the model and the options, for a dialect that creates its own inputs.
    pub(crate) async fn prepare_for_model(&self, model: String) -> Result<PreparedCall, Problem> {
        self.prepare(&mut ScoreParams { model, ..ScoreParams::default() }).await
    }

    /// Authenticates the client, and resolves the model, the options and the template. Rewrites the inputs in `params`
    /// if they have to be parsed into messages or truncated.
    async fn prepare(&self, params: &mut ScoreParams) -> Result<PreparedCall, Problem> {
        let address = self.address()?;
        address.check_for_dialects()?;
        let caller = self.caller()?;

        let model = Some(mem::take(&mut params.model));
        let options =
            self.call_options(RequestOptions { model, reward: params.options.clone(), ..RequestOptions::default() })?;
        // a reward's file counts like the address
        let chosen = options.reward().definition.complete(&address.options.reward);
        let text_parameter = text_parameter(&chosen, address.template);
        if chosen.truncation.is_none()
            && let Some(MissingSide { truncate_field, side_field }) = params.missing_side
        {
            return Err(Problem::bad_request(truncate_field, format!("also set {side_field} to left or right")));
        }

        params.read_labels(address.label);
        let fields = &options.reward().fields;
        let may_miss_rubric = address.label.is_none() && fields.scorer().reads_rubrics() && fields.columns().is_empty();
        let label_warning = if may_miss_rubric { params.warn_of_labels() } else { None };

        let has_rollouts = params.policy_prompts.is_some();
        let template = self.apply_template(&chosen, params, &options)?;
        let list = &mut params.inputs.list;

        let reward = options.reward();
        let warning = match address.template {
            // the address has decided
            Some(_) => None,
            None if has_rollouts => {
                let run = (caller.tenant.clone(), options.run.clone().or(caller.run.clone()));
                reward.refused_rollouts.count_cut_prompts(&reward.name, run, &Vec::from_iter(list.iter().map(is_cut)))
            }
            None => warn_of_foreign_text(reward.first_model(), list),
        };

        ScoreInput::check_memory(list.iter().map(Input::conversation_count).fold(0, usize::saturating_add))?;
        for input in list {
            let mut reading = Some(input);
            while let Some(input) = reading {
                self.truncate_parts(&caller, &options, params.part_limits, input).await?;
                reading = input.fallback.as_deref_mut();
            }
        }
        Ok(PreparedCall { caller, options, text_parameter, template, warning: warning.or(label_warning) })
    }

    /// Reads the inputs under their template, and returns it. That is `own` also if one rollout has needed it.
    fn apply_template(
        &self,
        chosen: &RewardOptions,
        params: &mut ScoreParams,
        options: &CallOptions,
    ) -> Result<Template, Problem> {
        let has_rollouts = params.policy_prompts.is_some();
        let asked = self.address()?.template;
        let template = self.choose_template(asked, chosen, options, has_rollouts)?;
        let reads_rollouts = has_rollouts && self.choose_template(None, chosen, options, true)? == Template::Given;
        let prompts = params.policy_prompts.take().unwrap_or_default();
        let Inputs { list, field, is_list } = &mut params.inputs;

        let mut used = template;
        for (index, input) in list.iter_mut().enumerate() {
            let prompt = prompts.get(index).and_then(|prompt| prompt.as_str());
            let path = || error_path(field, is_list.then_some(index), &ErrorPath::default());
            let locate = |error: ItemError| Problem::from(&error.kind.at(path()));
            if has_rollouts
                && prompt.is_none()
                && let Some(unanswered) = read_cut_prompt(input, options)
            {
                *input = unanswered;
            } else if !reads_rollouts {
                template.apply(input, prompt, options).map_err(locate)?;
            } else if read_rollout(input, prompt, asked, options).map_err(locate)? == Template::Own {
                used = Template::Own;
            }
        }
        Ok(used)
    }

    /// Returns the template that the model needs, or that the address or the settings choose.
    fn choose_template(
        &self,
        asked: Option<Template>,
        chosen: &RewardOptions,
        options: &CallOptions,
        has_rollouts: bool,
    ) -> Result<Template, Problem> {
        // the gateway's defaults are for policies, and other clients send texts with the model's own template
        let needs_own = need_own_template(if has_rollouts { options.messages() } else { chosen.messages });
        let is_listed = self.state.dialects.own_template.iter().any(|name| name == self.dialect);
        let is_own_by_default = is_listed || (has_rollouts && reads_plain_text(options));

        match asked {
            _ if options.reward().fields.rules.needs_messages() => Ok(Template::Own),
            Some(Template::Given) if needs_own => Err(Problem::bad_request(
                "address",
                "template=given would bypass policy_format, strict_special_tokens or system_message=omit, also the \
                 server's or the reward's: remove it",
            )),
            Some(template) => Ok(template),
            None if needs_own || is_own_by_default => Ok(Template::Own),
            None => Ok(Template::Given),
        }
    }

    /// Truncates the answers of a group, and its question if that is one message.
    async fn truncate_parts(
        &self,
        caller: &Caller,
        options: &CallOptions,
        limits: PartLimits,
        input: &mut Input,
    ) -> Result<(), Problem> {
        let Content::Group { prompt, responses } = &mut input.content else { return Ok(()) };
        let scoring = &self.state.scoring;

        if limits.answer > 0 {
            *responses = scoring.truncate(caller, options, mem::take(responses), limits.answer).await?;
        }
        if limits.question > 0
            && let [question] = &mut prompt[..]
        {
            let text = question.text().to_owned();
            let text = scoring.truncate(caller, options, vec![text], limits.question).await?.concat();
            *question = Message::new(question.role(), text);
        }
        Ok(())
    }

    /// Returns answers that all have a score, and the headers that describe them. For clients that take a rejection for
    /// a permanent failure, retries until the deadline as long as that may help.
    pub(crate) async fn score_with_retries(
        &self,
        caller: &Caller,
        options: &CallOptions,
        inputs: Arc<[ScoreInput]>,
        path_in_body: impl Fn(usize, &ErrorPath) -> ErrorPath,
    ) -> Result<(Vec<Answer>, HeaderMap), Problem> {
        let scoring = &self.state.scoring;
        let waits_for_room = self.clients.wait_timeout.is_some();
        let lane = scoring.call_lane(waits_for_room);

        loop {
            let result = scoring.score(caller, options, Arc::clone(&inputs), &lane).await;
            let result = result.and_then(|CallAnswers { mut answers, times, warnings, .. }| {
                advise_substitutes(options, &inputs, &mut answers);
                let answers: Vec<_> = answers.into_iter().flatten().collect();
                let mut headers = score_headers(answers.iter(), times);
                for warning in warnings.iter().flat_map(|warning| HeaderValue::try_from(&warning.message)) {
                    headers.append(REWARD_WARNING_HEADER, warning);
                }
                self.state.guess_log.warn(answers.iter().map(|answer| answer.guesses).collect());
                require_all_scores(&answers, &path_in_body)?;
                Ok((answers, headers))
            });

            let problem = match result {
                Err(problem) if waits_for_room && is_temporary(&problem) => problem,
                result => return result,
            };
            let retry_at = Instant::now() + problem.retry_after.unwrap_or(DEFAULT_RETRY_DELAY);
            sleep_until(retry_at.min(caller.deadline)).await;
            if retry_at >= caller.deadline {
                return Err(problem);
            }
        }
    }
}

fn duration_of(seconds: Option<f64>, header: &'static str) -> Result<Duration, Problem> {
    let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.ok_or_else(|| Problem::bad_request(header, "expected seconds"))
}

/// Returns the name of an option that changes texts, if there is one.
fn text_parameter(options: &RewardOptions, template: Option<Template>) -> Option<&'static str> {
    let parameters = [
        ("truncation", options.truncates()),
        ("template", template == Some(Template::Own)),
        ("system_message", options.messages.system_message.is_some()),
        ("reasoning", options.messages.reasoning.is_some()),
        ("policy_format", options.messages.policy_format.is_some()),
        ("strict_special_tokens", options.messages.is_strict()),
    ];
    parameters.into_iter().find_map(|(name, changes_texts)| changes_texts.then_some(name))
}

/// Returns true if the scores are logits, and the request wants probabilities. Fails if the model does not have the
/// form that the request wants.
fn needs_activation(options: &CallOptions, activation: Activation) -> Result<bool, Problem> {
    match activation {
        Activation::Logits(field) if options.scores_steps() => Err(Problem::bad_request(
            field,
            "a process reward model returns probabilities, not logits: omit this field",
        )),
        Activation::Probabilities(field) => match options.reward().single() {
            Some(model) => Ok(model.scorer.needs_activation(field)? && !options.scores_steps()),
            None => Ok(true),
        },
        Activation::OfModel => needs_activation(options, Activation::Probabilities(Activation::VLLM_FIELD)),
        // verl always asks for logits, to keep a reward as it is
        _ => Ok(false),
    }
}

/// Converts the conversations to inputs of the service. Only those of a judge have a rubric.
fn score_inputs(options: &CallOptions, params: ScoreParams, body: &[u8]) -> Result<Vec<ScoreInput>, Problem> {
    let ScoreParams { inputs, rubric, instruction, labels, mut unread, .. } = params;
    let reader = &options.reward().fields;
    let rubric = match instruction.filter(|text| !text.is_empty()) {
        Some(text) if reader.scorer().reads_rubrics() => Some(Ok(serde_json::json!([text]).to_string())),
        Some(_) => return Err(Problem::bad_request("instruction", "only a judge reads it: omit it, or use --judge")),
        None => rubric,
    };

    let lines = options.messages().rubric_lines;
    let labels = row_of_labels(&labels);
    let json = reader.rules.needs(lines).select_rubric(rubric.transpose(), &mut unread);
    let is_valid = iter::repeat_n(true, inputs.list.iter().map(Input::conversation_count).sum());
    let fields =
        json.and_then(|json| reader.read(&json.unwrap_or_default(), lines, is_valid, &[body, labels.as_bytes()]));
    let mut fields = fields.map_err(|error| Problem::from(&error))?;

    let inputs = inputs.list.into_iter().map(ScoreInput::valid);
    Ok(inputs.map(|input| fields.attach(input).with_unread(unread)).collect())
}

/// Returns the failure of a conversation without a score, if there is one. Permanent failures come before temporary
/// ones. `path_in_body` converts the index of a conversation, and a path within it, to a path in the body.
fn require_all_scores(
    answers: &[Answer],
    path_in_body: impl Fn(usize, &ErrorPath) -> ErrorPath,
) -> Result<(), Problem> {
    let without_substitute = answers.iter().enumerate().filter(|(_, answer)| answer.substitute.is_none());
    let failures = without_substitute.filter_map(|(index, answer)| Some((index, answer.result.as_ref().err()?)));
    match failures.min_by_key(|(_, problem)| is_temporary(problem)) {
        Some((index, problem)) => Err(Problem { path: path_in_body(index, &problem.path), ..problem.clone() }),
        None => Ok(()),
    }
}

/// Adds advice to the problem of a conversation that is too long, unless it has some.
fn advise_truncation(mut problem: Problem) -> Problem {
    if problem.code == ProblemCode::TooLong && !problem.message.contains("set truncation") {
        problem.message += " (over HTTP, `?truncation=left` or `right` in the address shortens it)";
    }
    problem
}

/// Returns true if a retry at this gateway may succeed.
fn is_temporary(problem: &Problem) -> bool {
    let is_busy = matches!(problem.http_status().as_u16(), 429 | 503 | 504);
    is_busy && problem.code != ProblemCode::Ending && !problem.has_long_retry_delay()
}

/// Returns the path of an error in the body: the field, the index of the conversation, and the path within it.
pub(crate) fn error_path(field: &str, index: Option<usize>, path: &ErrorPath) -> ErrorPath {
    if path.starts_with(RUBRIC_FIELD) { path.clone() } else { path.moved_to(field, index) }
}

/// Returns the seconds since 1970.
pub(crate) fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs())
}

#[cfg(test)]
mod tests;
