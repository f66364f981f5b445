//! Assay's own REST API. It reads the same rows as `assay score`, and returns a result for each of their conversations.
//!
//! | route | response |
//! |---|---|
//! | `POST /assay/v1/score` | scores |
//! | `POST /assay/v1/tokenize` | what the model reads: text, ids, handling of the BOS token, truncation |
//! | `POST /assay/v1/explain/PATH` | the same for a body that another dialect accepts at PATH |
//! | `GET /assay/v1/models` | the served models |
//! | `/assay/v1/versions` | [their versions](super::versions) |
//! | `GET /openapi.json` | the description of this API |

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use conversation::{Conversations, JsonRow, PolicyFormat, RowReader, split_columns, split_elements};
use dispatch::Version;
use judge::{Question, Verdict};
use prompt::Bos;
use proto::v1::{Status, Warning};
use reward::{RequestOptions, RewardIdentity, RewardOptions};
use runtime::axum::Json;
use runtime::axum::body::Bytes;
use runtime::axum::response::{IntoResponse as _, Response};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value, json};

use crate::exchange::{ClientProfile, DialectRequest, score_headers};
use crate::http::Route;
use crate::problem::Problem;
use crate::scoring::{
    Answer, CallAnswers, CallOptions, KeptCritique, ModelListing, NamedReward, ScoreInput, TokenizedText,
};
use crate::tenants::Account;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/v1/score", &CLIENTS, |request| Box::pin(score(request))),
    Route::post("/v1/tokenize", &CLIENTS, |request| Box::pin(tokenize(request))),
    Route::get("/v1/models", &CLIENTS, |request| Box::pin(async move { Ok(models(&request)) })),
];

pub(super) const CLIENTS: ClientProfile =
    ClientProfile { wait_timeout: None, error_body: |problem, _| json!({ "error": ErrorBody::from(problem.clone()) }) };

/// A request for scores or tokens.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::http) struct RowsRequest {
    /// Conversations, prompts with their responses, or pairs.
    #[schemars(schema_with = "rows_schema")]
    #[expect(dead_code, reason = "items are parsed from the raw body, like the rows of a file")]
    items: Vec<IgnoredAny>,
    /// Options for all items.
    #[serde(default)]
    #[schemars(with = "RequestOptions")]
    options: Map<String, Value>,
}

/// The results of all items.
#[derive(Serialize, JsonSchema)]
pub(in crate::http) struct RowScores {
    /// One entry for each item, in order.
    items: Vec<RowResults<ConversationResult>>,
    timing: Timing,
    /// Warnings about the reward, for the trainer's log.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The same, each with its kind and its subject.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warning_details: Vec<Warning>,
    /// The digest of the reward, with the weights and the options of this call.
    #[serde(skip_serializing_if = "Option::is_none")]
    reward_digest: Option<String>,
    /// The version of the rules by which rows become the model's input. An upgrade can raise it under the same digest.
    reader_version: u32,
    /// For a reward file, the inputs of its digest, except for the fingerprint that each result has.
    #[serde(skip_serializing_if = "Option::is_none")]
    reward_inputs: Option<BTreeMap<String, String>>,
}

/// The text and the tokens that the model reads.
#[derive(Serialize, JsonSchema)]
pub(in crate::http) struct RowTexts {
    /// One entry for each item, in order.
    items: Vec<RowResults<Text>>,
}

struct ParsedRequest {
    rows: ParsedRows,
    options: CallOptions,
}

/// The conversations of an item: one, or as many as there are responses.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}s")]
struct RowResults<T> {
    results: Vec<T>,
}

/// The result of a conversation.
#[derive(Default, Serialize, JsonSchema)]
struct ConversationResult {
    /// `ok` or `truncated` with a score; otherwise the reason why there is none.
    #[schemars(schema_with = "status_schema")]
    status: String,
    /// The raw logit, or the normalized score if the options say so. For a response without an answer, it is the
    /// fallback reward of the option `missing`, and `substitute` is then set too.
    score: Option<f32>,
    /// For a reward of several parts, the score of each, also if another has none. Numbers of tokens are sums over them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    part_scores: BTreeMap<String, Option<f32>>,
    /// The contribution of each part to the reward: its score after its range, offset, scale and weight.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    part_values: BTreeMap<String, Option<f32>>,
    /// The reward in place of a score, with the option `missing`. For the reason `no_answer`, it is also `score`.
    #[serde(skip_serializing_if = "Option::is_none")]
    substitute: Option<f32>,
    /// The reason for `substitute`, such as `too_long`.
    #[serde(skip_serializing_if = "Option::is_none")]
    substitute_reason: Option<&'static str>,
    /// Number of tokens that were scored. For a conversation that is too long, its minimum number of tokens.
    tokens: u32,
    /// Number of tokens that were computed for it. A shared prefix counts for one of its conversations.
    #[serde(skip_serializing_if = "Option::is_none")]
    computed_tokens: Option<u32>,
    /// Number of tokens that came from the prefix cache, if any did. They are charged like others.
    #[serde(skip_serializing_if = "Option::is_none")]
    reused_tokens: Option<u32>,
    /// True if the score was computed for another request of the tenant. It then costs nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    cached: bool,
    /// Minimum number of tokens before truncation.
    #[serde(skip_serializing_if = "Option::is_none")]
    truncated_from: Option<u32>,
    /// The parts of the item of which some text does not reach the model, such as `reasoning` or `tool_calls`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unread: Vec<String>,
    /// The readings that come from the text and not from the caller, such as `prompt_turns`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    guesses: Vec<String>,
    /// Generation of the weights.
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
    /// Identifies everything that the exact value of the score depends on.
    #[serde(skip_serializing_if = "Option::is_none")]
    fingerprint: Option<String>,
    /// The features, if the model is served for them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    outputs: Vec<f32>,
    /// Name of the output that `score` is, if the model has several outputs.
    #[serde(skip_serializing_if = "Option::is_none")]
    score_name: Option<String>,
    /// The other outputs of such a model, by name.
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "as_object")]
    #[schemars(with = "BTreeMap<String, f32>")]
    named_outputs: Vec<(String, f32)>,
    /// The scores of the steps, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    steps: Vec<f32>,
    /// The verdict of a judge on each criterion, in order. The numbers of tokens are then sums over its questions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    criteria: Vec<Verdict>,
    /// Number of tokens that a judge has written for this response, and that are charged beside `tokens`.
    #[serde(skip_serializing_if = "Option::is_none")]
    generated_tokens: Option<u32>,
    /// The critiques that show this response first, if the judge's file keeps them. `no_verdict` has them too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    critiques: Vec<KeptCritique>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<ErrorBody>,
}

/// Writes pairs as an object, in their order.
fn as_object<S: Serializer>(pairs: &[(String, f32)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(pairs.iter().map(|(name, value)| (name, value)))
}

/// The text and the tokens that the model reads of a conversation.
#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "ConversationText")]
struct Text {
    /// `ok`, `truncated`, `too_long` or `invalid`.
    #[schemars(schema_with = "status_schema")]
    status: String,
    /// The rendered text; empty for token ids.
    text: String,
    ids: Vec<u32>,
    /// The text of each token, with the option `token_texts`. Absent for token ids and for truncated conversations.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    token_texts: Vec<String>,
    /// Handling of the BOS token: `kept`, `added`, `deduplicated`, `not_used` or `as_given`.
    #[serde(skip_serializing_if = "Option::is_none")]
    bos: Option<&'static str>,
    /// Minimum number of tokens before truncation.
    #[serde(skip_serializing_if = "Option::is_none")]
    truncated_from: Option<usize>,
    /// The parts of the item of which some text does not reach the model, such as `reasoning` or `tool_calls`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unread: Vec<String>,
    /// The readings that come from the text and not from the caller, such as `prompt_turns`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    guesses: Vec<String>,
    /// The questions that a judge asks about the conversation. `text` and `ids` are those of the first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    questions: Vec<QuestionText>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<ErrorBody>,
}

/// The text and the tokens that a judge reads for one criterion.
#[derive(Serialize, JsonSchema)]
struct QuestionText {
    text: String,
    ids: Vec<u32>,
    /// The token ids of the labels.
    label_ids: Vec<u32>,
}

/// Timing of a request.
#[derive(Serialize, JsonSchema)]
struct Timing {
    /// Time until the last conversation was sent to a replica.
    queue_seconds: f64,
    /// Time from then until the last answer.
    compute_seconds: f64,
}

/// An error: a code for programs, the place, and a message for people.
#[derive(Serialize, JsonSchema)]
pub(in crate::http) struct ErrorBody {
    code: String,
    path: String,
    message: String,
}

/// The served models.
#[derive(Serialize, JsonSchema)]
pub(in crate::http) struct Models {
    models: Vec<ListedModel>,
    /// Maximum size of a request body, in bytes.
    largest_message: usize,
    /// The reason why the caller's requests wait, for each model that has one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    waits: Vec<proto::v1::Wait>,
}

/// A served model.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ModelListing")]
struct ListedModel {
    #[serde(flatten)]
    listing: ModelListing,
    /// The default of the option `policy_format`.
    #[schemars(with = "String")]
    policy_format: PolicyFormat,
    /// The texts with which the template of a named policy begins a response, such as `<think>`. A client that sends
    /// prompts as messages should put the one that was used before each response.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    prefills: Vec<&'static str>,
    /// The options that a reward's file sets. A call cannot change them.
    #[serde(skip_serializing_if = "Option::is_none")]
    options: Option<RewardOptions>,
    /// True if it answers the calls that name no model.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_default: bool,
    /// True if the caller's API key may not use it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_forbidden: bool,
    /// The identity of the reward of a call without options; absent until a replica was ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    reward: Option<RewardIdentity>,
    /// The time since this gateway last had a score computed for the caller's tenant; null if it has had none.
    seconds_since_score: Option<f64>,
}

/// The items that can be read, and the errors of all other conversations.
struct ParsedRows {
    /// For each item, an entry for each of its conversations: its error, or None if it is among the inputs.
    failures: Vec<Vec<Option<Problem>>>,
    inputs: Vec<ScoreInput>,
}

fn status_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "string", "enum": Status::words() })
}

/// Describes all forms of a row as one object, because generated clients drop the fields that a form does not name. A
/// field with several forms has no type, because they drop parts of a union too.
fn rows_schema(_: &mut SchemaGenerator) -> Schema {
    let untyped = |description: &str| json!({ "description": description });
    let integers = json!({ "type": "array", "items": { "type": "integer", "minimum": 0 } });
    let turns = untyped("A text, or a list of messages.");
    let objects = untyped("A list of objects, which the chat template gets.");

    json_schema!({ "type": "array", "items": {
        "title": "Row",
        "description": "One of the forms in docs/reference/rows.md: `messages`, `prompt` with `responses` or `response`, \
                        `chosen` with `rejected`, `text`, or `input_ids`. A reward may read further fields.",
        "type": "object",
        "additionalProperties": true,
        "properties": {
            "id": untyped("Any value, which does not change a score."),
            "messages": untyped("A list of messages, each with `role` and `content`."),
            "prompt": turns,
            "responses": untyped("A list, in which each is a text or a list of messages."),
            "response": turns,
            "completion": turns,
            "chosen": turns,
            "rejected": turns,
            "text": { "type": "string" },
            "input_ids": integers,
            "attention_mask": integers,
            "token_type_ids": integers,
            "step_positions": untyped("A list of numbers of tokens after which scores are also read."),
            "system": untyped("The text of a system prompt."),
            "history": untyped("A list of earlier turns."),
            "tools": objects,
            "documents": objects,
            "chat_template_kwargs": untyped("An object with further variables of the chat template."),
            "rubric": untyped("The criteria for a judge: a text, or a list."),
            "weight": untyped("The weights of these criteria."),
            "metadata": untyped("An object, in which a reward finds its numbers and its rubric too."),
        },
    } })
}

async fn score(mut request: DialectRequest) -> Result<Response, Problem> {
    let caller = request.caller()?;
    let ParsedRequest { rows: ParsedRows { failures, inputs }, options } = parse_request(&mut request)?;

    let scoring = &request.state.scoring;
    let CallAnswers { answers, weights, times, warnings } = if inputs.is_empty() {
        CallAnswers::default()
    } else if let Some(stall_timeout) = request.stall_timeout()? {
        Arc::clone(scoring).score_with_renewal(caller, options.clone(), inputs.into(), stall_timeout).await?
    } else {
        scoring.score(&caller, &options, inputs.into(), &scoring.call_lane(false)).await?
    };
    let answers = merge_failures(failures, answers, Answer::failed);

    let headers = score_headers(answers.iter().flatten(), times);
    let scores = RowScores {
        items: row_results(answers, ConversationResult::new),
        reward_digest: options.digest(weights),
        reader_version: conversation::READER_VERSION,
        reward_inputs: options.reward().file_identity().map(|identity| identity.inputs().clone()),
        warnings: Warning::messages(&warnings),
        warning_details: warnings,
        timing: Timing {
            queue_seconds: times.queue_time().as_secs_f64(),
            compute_seconds: times.compute_time().as_secs_f64(),
        },
    };
    Ok((headers, Json(scores)).into_response())
}

async fn tokenize(mut request: DialectRequest) -> Result<Response, Problem> {
    let caller = request.caller()?;
    let ParsedRequest { rows: ParsedRows { failures, inputs }, options } = parse_request(&mut request)?;

    let texts = request.state.scoring.tokenize(&caller, &options, inputs).await?;
    Ok(tokenize_response(merge_failures(failures, texts, TokenizedText::failed)))
}

/// Parses the body. The items are parsed like rows of a file, which may have any additional keys. Everything else is
/// parsed strictly.
fn parse_request(request: &mut DialectRequest) -> Result<ParsedRequest, Problem> {
    let body = mem::take(&mut request.body);
    let fields = split_columns(&body).map_err(|error| Problem::bad_request("", error))?;
    let is_item_list = |name: &str, value: &str| name == "items" && value.starts_with('[');
    let items = fields.iter().find(|(name, value)| is_item_list(name, value)).map_or("[]", |(_, items)| items);

    // serde gets the body with an empty list in place of the items
    let strict_fields = fields.iter().map(|(name, value)| {
        let value = if is_item_list(name, value) { "[]" } else { value };
        format!("{}:{value}", json!(name))
    });
    request.body = Bytes::from(format!("{{{}}}", strict_fields.collect::<Vec<_>>().join(",")));
    let RowsRequest { options, .. } = request.parse_body()?;

    let rows = split_elements(items).map_err(|error| Problem::bad_request("items", error))?;
    request.address()?.check_for_rows()?;
    let options = call_options(request, options).map_err(Problem::within_options)?;
    Ok(ParsedRequest { rows: ParsedRows::parse(&rows, &options)?, options })
}

/// Formats the response of a tokenize request.
pub(in crate::http) fn tokenize_response(texts: Vec<Vec<TokenizedText>>) -> Response {
    Json(RowTexts { items: row_results(texts, Text::new) }).into_response()
}

/// Converts the conversations of each item. `convert` also gets the index of the conversation in its item.
fn row_results<T, R>(items: Vec<Vec<T>>, convert: fn(usize, T) -> R) -> Vec<RowResults<R>> {
    let convert_item = |item: Vec<T>| (0..).zip(item).map(|(index, result)| convert(index, result)).collect();
    items.into_iter().map(|item| RowResults { results: convert_item(item) }).collect()
}

fn models(request: &DialectRequest) -> Response {
    let scoring = &request.state.scoring;
    let account = scoring.accounts.identify(&request.headers).ok();
    let models = scoring.rewards.values().map(|model| listed_model(request, account.as_ref(), model));
    let waits = scoring.waits_for(&request.headers);
    Json(Models { models: models.collect(), largest_message: scoring.max_message_bytes, waits }).into_response()
}

/// Describes a model as the caller gets it.
fn listed_model(request: &DialectRequest, account: Option<&Account>, model: &NamedReward) -> ListedModel {
    let scoring = &request.state.scoring;
    let (listing, reward) = match scoring.pinned_version(&request.headers, model) {
        Some((Version { generation, fingerprint }, identity)) => {
            (ModelListing { generation, fingerprint: fingerprint.to_string(), ..model.listing() }, identity)
        }
        None => (model.listing(), model.identity()),
    };
    let key = account.and_then(|account| account.key.as_ref());
    let policy_format = model.defaults.messages.reading().format;
    ListedModel {
        listing,
        policy_format,
        prefills: policy_format.policy().into_iter().flat_map(|policy| policy.prompt.prefills()).collect(),
        options: model.definition.kind.has_file().then(|| model.definition.options.clone()),
        is_default: scoring.is_default(model),
        is_forbidden: key.is_some_and(|authenticated| authenticated.key.check_model(&model.name).is_err()),
        reward,
        seconds_since_score: account.and_then(|account| model.seconds_since_score(&account.tenant)),
    }
}

/// Merges the options of the body with those of the URL.
fn call_options(request: &DialectRequest, fields: Map<String, Value>) -> Result<CallOptions, Problem> {
    let mut options = RequestOptions::default();
    for (name, value) in fields {
        options = RequestOptions::parse(&name, value)?.or(options);
    }
    request.call_options(options)
}

// === impl ParsedRows ===

impl ParsedRows {
    fn parse(rows: &[&str], options: &CallOptions) -> Result<Self, Problem> {
        if rows.is_empty() {
            return Err(Problem::bad_request("items", "the list is empty"));
        }

        let messages = options.messages();
        let reader =
            RowReader::new(Vec::new(), messages.reading(), options.reward().fields.rules.needs(messages.rubric_lines));
        let mut parsed = Self { failures: Vec::with_capacity(rows.len()), inputs: Vec::new() };
        let mut conversations = 0;
        for row in rows {
            let (failures, inputs) = parse_row(row, options, &reader);
            conversations += failures.len();
            ScoreInput::check_memory(conversations)?;

            parsed.failures.push(failures);
            parsed.inputs.extend(inputs);
        }
        Ok(parsed)
    }
}

/// Parses an item. Returns the error of each conversation that has one, and the inputs that hold the others.
fn parse_row(text: &str, options: &CallOptions, reader: &RowReader) -> (Vec<Option<Problem>>, Vec<ScoreInput>) {
    let mut row = match JsonRow::parse(text.as_bytes()) {
        Ok(row) => reader.read(&row),
        Err(error) => return (vec![Some(Problem::bad_request("", error))], Vec::new()),
    };

    let json = row.rubric.clone().unwrap_or_default().unwrap_or_default();
    let is_valid = row.failures.iter().map(Option::is_none);
    let fields = options.reward().fields.read(&json, options.messages().rubric_lines, is_valid, &[text.as_bytes()]);
    let mut fields = fields.inspect_err(|error| row.refuse(error)).unwrap_or_default();

    let Conversations { failures, inputs, step_positions, unread, .. } = row;
    let failures = failures.iter().map(|error| error.as_ref().map(Problem::from)).collect();
    let score_input =
        |input| fields.attach(ScoreInput::valid(input)).with_step_positions(step_positions.clone()).with_unread(unread);
    (failures, inputs.into_iter().map(score_input).collect())
}

/// Merges answers with the earlier failures, in the order of the conversations.
fn merge_failures<T>(
    failures: Vec<Vec<Option<Problem>>>,
    answers: Vec<Vec<T>>,
    failed: impl Fn(Problem) -> T,
) -> Vec<Vec<T>> {
    let mut answers = answers.into_iter().flatten();
    let mut answer = |failure: Option<Problem>| match failure {
        Some(problem) => failed(problem),
        None => answers.next().unwrap_or_else(|| failed(Problem::internal())),
    };
    failures.into_iter().map(|item| item.into_iter().map(&mut answer).collect()).collect()
}

// === impl ConversationResult ===

impl ConversationResult {
    fn new(index: usize, answer: Answer) -> Self {
        let status = answer.status().word();
        let substitute_reason = answer.substitute_reason();
        let Answer { result, tokens, truncated_from, unread, guesses, cached, verdicts, substitute, .. } = answer;
        let truncated_from = Some(truncated_from).filter(|length| *length > 0);
        let part_values = answer.part_scores.iter().map(|part| (part.name.clone(), part.value)).collect();
        let part_scores = answer.part_scores.into_iter().map(|part| (part.name, part.score)).collect();
        let common = Self {
            status,
            substitute,
            substitute_reason,
            part_scores,
            part_values,
            tokens,
            truncated_from,
            cached,
            guesses: guesses.names(),
            criteria: verdicts,
            generated_tokens: (answer.generated_tokens > 0).then_some(answer.generated_tokens),
            critiques: answer.critiques.into(),
            ..Self::default()
        };

        match result {
            Ok(score) => Self {
                score: substitute.or(Some(score.outputs.score)),
                computed_tokens: Some(score.tokens),
                reused_tokens: Some(score.reused_tokens).filter(|tokens| *tokens > 0),
                generation: Some(score.stamp.generation),
                fingerprint: Some(score.fingerprint.to_string()),
                score_name: score.output_names.first().cloned(),
                named_outputs: score.named_outputs().map(|(name, value)| (name.clone(), value)).collect(),
                steps: score.step_scores(),
                unread: unread.names(),
                ..common
            },
            Err(problem) => Self { problem: Some(ErrorBody::for_conversation(problem, index)), ..common },
        }
    }
}

// === impl Text ===

impl Text {
    fn new(index: usize, tokenized: TokenizedText) -> Self {
        let TokenizedText { text, encoded, token_texts, questions } = tokenized;
        match encoded {
            Ok(encoded) => {
                let status = if encoded.truncated_from.is_some() { "truncated" } else { "ok" }.to_owned();
                let bos = match encoded.bos {
                    Bos::Kept => "kept",
                    Bos::Added => "added",
                    Bos::Deduplicated { .. } => "deduplicated",
                    Bos::NotUsed => "not_used",
                    Bos::Unchanged => "as_given",
                };
                let truncated_from = encoded.truncated_from;
                let questions = questions.into_iter().map(QuestionText::from).collect();
                Self {
                    status,
                    text,
                    ids: encoded.ids,
                    token_texts,
                    bos: Some(bos),
                    unread: encoded.unread.names(),
                    guesses: encoded.guesses.names(),
                    truncated_from,
                    questions,
                    problem: None,
                }
            }
            Err(problem) => {
                let status = problem.conversation_status().word();
                Self { status, text, problem: Some(ErrorBody::for_conversation(problem, index)), ..Self::default() }
            }
        }
    }
}

impl From<Question> for QuestionText {
    fn from(question: Question) -> Self {
        Self { text: question.text, ids: question.encoded.ids, label_ids: question.labels.to_vec() }
    }
}

// === impl ErrorBody ===

impl From<Problem> for ErrorBody {
    fn from(Problem { code, path, message, .. }: Problem) -> Self {
        Self { code: code.word(), path: path.to_string(), message }
    }
}

impl ErrorBody {
    /// Converts the error of a conversation to the field names of a row.
    fn for_conversation(mut problem: Problem, index: usize) -> Self {
        // the path has the index among the responses that could be read
        problem.path.renumber_response(index);
        Self::from(Problem { path: problem.path.in_row(), ..problem })
    }
}

#[cfg(test)]
mod tests;
