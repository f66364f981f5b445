//! Converts items and options of the protocol to the gateway's types, and answers to results of the protocol.

use std::{iter, mem};

use conversation::{
    Guesses, Input, ItemError, ItemErrorKind, Message, MessageOptions, NameSet, Named, ReadOptions, ResponseStart,
    Role, TemplateVariables,
};
use judge::{Question, Verdict};
use prompt::Bos;
use proto::v1;
use proto::v1::group::Prompt;
use proto::v1::item::Input as WireInput;
use protocol::ReadoutKind;
use reward::{MissingReward, RequestOptions, RewardIdentity};
use serde_json::{Map, Value};

use crate::problem::Problem;
use crate::scoring::{
    Answer, CallOptions, FieldReader, KeptCritique, ModelListing, NamedReward, ScoreInput, ScoringService, StageTimes,
    TokenizedText, saturating_u32,
};

/// Maximum number of other readings of an item: one without the turns of its response, and one without any.
const MAX_FALLBACKS: usize = 2;

// === requests ===

/// Converts an item.
pub(super) fn score_input(mut item: v1::Item, reader: &FieldReader, options: MessageOptions) -> ScoreInput {
    let conversations = item.conversations();
    if let Err(error) = crate::scoring::check_json_size(item.json_bytes()) {
        return ScoreInput::new(conversations, Err(error));
    }

    let input = take_input(&mut item, options.reading());
    let fields = reader.read(
        &item.rubric,
        options.rubric_lines,
        iter::repeat_n(true, conversations),
        &[item.columns.as_bytes()],
    );
    match (fields, parse_names("unread", &item.unread)) {
        (Ok(mut fields), Ok(unread)) => fields
            .attach(ScoreInput::new(conversations, input))
            .with_step_positions(item.step_positions)
            .with_unread(unread),
        (Err(error), _) | (_, Err(error)) => ScoreInput::new(conversations, input.and(Err(error))),
    }
}

fn take_input(item: &mut v1::Item, options: ReadOptions) -> Result<Input, ItemError> {
    let mut input = match item.input.take() {
        None => return Err(ItemErrorKind::Empty("the item").into()),
        Some(WireInput::Text(text)) => Input::text(text),
        Some(WireInput::TokenIds(ids)) => Input::token_ids(ids.ids),
        Some(WireInput::Messages(messages)) if item.has_message_responses => {
            Input::messages(convert_messages("messages", messages)?)
        }
        Some(WireInput::Messages(messages)) => Input::from_messages(convert_messages("messages", messages)?, options),
        Some(WireInput::Group(group)) if item.has_message_responses => message_group(group)?,
        Some(WireInput::Group(group)) => group_input(group, options)?,
    };
    if !item.guesses.is_empty() {
        input.guesses = parse_guesses(&item.guesses)?;
    }
    if item.response_messages > 0 {
        input.start.messages = Some(item.response_messages as usize);
    }
    input.start.is_generated |= item.is_generated;
    input.start.is_pair |= item.is_pair;
    input.start.has_plain_prompt |= item.has_plain_prompt;
    if !item.prefill.is_empty() {
        input.start.prefill = mem::take(&mut item.prefill);
    }

    let invalid = || {
        let message = format!("expected at most {MAX_FALLBACKS}, each with as many conversations as the item");
        ItemErrorKind::Row(message).at("fallbacks")
    };
    for (index, wire) in item.fallbacks.drain(..).enumerate().rev() {
        let reading = match wire.input.ok_or_else(invalid)? {
            v1::fallback::Input::Messages(messages) => Input::messages(convert_messages("messages", messages)?),
            v1::fallback::Input::Group(group) => message_group(group)?,
        };
        if index >= MAX_FALLBACKS || reading.conversation_count() != input.conversation_count() {
            return Err(invalid());
        }
        let start = ResponseStart { messages: reading.start.messages.or(input.start.messages), ..input.start.clone() };
        input.fallback =
            Some(Input { guesses: parse_guesses(&wire.guesses)?, fallback: input.fallback, start, ..reading }.into());
    }
    Ok(input.with_variables(template_variables(item)?))
}

fn parse_guesses(by_conversation: &[String]) -> Result<Vec<Guesses>, ItemError> {
    by_conversation.iter().map(|names| parse_names("guesses", names)).collect()
}

fn parse_names<T: Named>(field: &str, names: &str) -> Result<NameSet<T>, ItemError> {
    let set: Option<_> = names.split_terminator(',').map(|name| T::from_name(name.trim())).collect();
    set.ok_or_else(|| ItemErrorKind::Row(format!("expected some of {}", NameSet::<T>::all())).at(field))
}

fn template_variables(item: &v1::Item) -> Result<TemplateVariables, ItemError> {
    TemplateVariables::from_fields(|field| {
        let json = match field {
            "tools" => &item.tools,
            "documents" => &item.documents,
            _ => &item.chat_template_kwargs,
        };
        Ok(json.as_str().into())
    })
}

/// Converts a group whose texts are the contents of messages.
fn message_group(group: v1::Group) -> Result<Input, ItemError> {
    let prompt = match group.prompt.ok_or(ItemErrorKind::Empty("the prompt"))? {
        Prompt::Text(text) => vec![Message::new(Role::User, text)],
        Prompt::Messages(messages) => convert_messages("prompt", messages)?,
    };
    Ok(Input::group(prompt, group.responses))
}

fn group_input(group: v1::Group, options: ReadOptions) -> Result<Input, ItemError> {
    let prompt = match group.prompt {
        None => return Err(ItemErrorKind::Empty("the prompt").into()),
        Some(Prompt::Text(text)) => return Input::from_texts(text, group.responses, options),
        Some(Prompt::Messages(messages)) => convert_messages("prompt", messages)?,
    };
    Input::from_responses(prompt, group.responses, options)
}

fn convert_messages(path: &str, messages: v1::Messages) -> Result<Vec<Message>, ItemError> {
    // plain messages need no JSON; the encoder refuses an empty list, with the place of each response
    if let Some(roles) = messages.messages.iter().map(plain_role).collect::<Option<Vec<_>>>() {
        return Ok(roles
            .into_iter()
            .zip(messages.messages)
            .map(|(role, wire)| Message::new(role, wire.content))
            .collect());
    }

    let messages = messages.messages.into_iter().enumerate();
    let list = messages.map(|(index, message)| message_json(&format!("{path}[{index}]"), message));
    Message::list_from_json(path, list.collect::<Result<_, _>>()?)
}

/// Returns the role of a message that has only a standard role and content.
fn plain_role(message: &v1::Message) -> Option<Role> {
    let v1::Message { role, content: _, name, tool_call_id, tool_calls, extra } = message;
    let is_plain = [name, tool_call_id, tool_calls, extra].into_iter().all(String::is_empty);
    if is_plain { Role::from_name(role).ok() } else { None }
}

/// Converts a message to the JSON that a row would have. Fields of the message override those in `extra`.
fn message_json(path: &str, message: v1::Message) -> Result<Value, ItemError> {
    let v1::Message { role, content, name, tool_call_id, tool_calls, extra } = message;
    let tool_calls = parse_json_field(path, "tool_calls", &tool_calls, "a JSON list", Value::is_array)?;
    let extra = parse_json_field(path, "extra", &extra, "a JSON object", Value::is_object)?;

    let mut fields = match extra {
        Some(Value::Object(fields)) => fields,
        _ => Map::new(),
    };
    fields.extend(tool_calls.map(|tool_calls| ("tool_calls".to_owned(), tool_calls)));

    // content may be missing beside tool calls, or if `extra` has it
    let content_is_optional = fields.contains_key("tool_calls") || fields.contains_key("content");
    for (key, text, is_required) in [
        ("role", role, true),
        ("content", content, !content_is_optional),
        ("name", name, false),
        ("tool_call_id", tool_call_id, false),
    ] {
        if !text.is_empty() || (is_required && !fields.contains_key(key)) {
            fields.insert(key.to_owned(), text.into());
        }
    }
    Ok(Value::Object(fields))
}

/// Parses a field that holds JSON. Returns `None` if it is empty.
fn parse_json_field(
    path: &str,
    key: &str,
    text: &str,
    expected: &'static str,
    has_type: fn(&Value) -> bool,
) -> Result<Option<Value>, ItemError> {
    if text.is_empty() {
        return Ok(None);
    }

    let wrong_type = |found: String| ItemErrorKind::Shape { expected, found }.at(format!("{path}.{key}"));
    let value: Value = serde_json::from_str(text).map_err(|error| wrong_type(format!("invalid JSON: {error}")))?;
    if has_type(&value) { Ok(Some(value)) } else { Err(wrong_type("JSON of another type".to_owned())) }
}

/// Converts the options of a call, and checks them against its model.
pub(super) fn call_options(scoring: &ScoringService, options: Option<&v1::Options>) -> Result<CallOptions, Problem> {
    let convert = |options| {
        scoring.call_options(RequestOptions::from_wire(options)?, readout_kind(options)?, MissingReward::Raise)
    };
    let defaults = v1::Options::default();
    convert(options.unwrap_or(&defaults)).map_err(Problem::within_options)
}

fn readout_kind(options: &v1::Options) -> Result<ReadoutKind, Problem> {
    match v1::Output::try_from(options.output) {
        Ok(v1::Output::Unspecified | v1::Output::Score) => Ok(ReadoutKind::Score),
        Ok(v1::Output::Features) => Ok(ReadoutKind::Features),
        Err(_) => Err(Problem::bad_request("output", format!("unknown value {}", options.output))),
    }
}

// === responses ===

/// Converts the answers to an item. `path` is its place in the request.
pub(super) fn item_result(path: &str, kind: ReadoutKind, answers: Vec<Answer>) -> v1::ItemResult {
    v1::ItemResult { results: answers.into_iter().map(|answer| conversation_result(path, kind, answer)).collect() }
}

fn conversation_result(path: &str, kind: ReadoutKind, answer: Answer) -> v1::Result {
    let status = answer.status();
    let substitute_reason = answer.substitute_reason().unwrap_or_default().to_owned();
    let Answer { result, tokens, truncated_from, unread, guesses, cached, verdicts, substitute, part_scores, .. } =
        answer;
    let criteria = verdicts.into_iter().map(verdict).collect();
    let common = v1::Result {
        status: status.into(),
        tokens,
        truncated_from,
        cached,
        guesses: guesses.names(),
        criteria,
        generated_tokens: answer.generated_tokens,
        critiques: answer.critiques.into_iter().map(critique).collect(),
        substitute,
        substitute_reason,
        part_scores: part_scores.into(),
        ..v1::Result::default()
    };
    let computed = match result {
        Ok(computed) => computed,
        Err(problem) => {
            return v1::Result { error: error_text(path, &problem), problem: Some(problem.into()), ..common };
        }
    };

    let (score, outputs) = match kind {
        ReadoutKind::Score => (substitute.or(Some(computed.outputs.score)), Vec::new()),
        ReadoutKind::Features | ReadoutKind::Labels => (None, computed.outputs.iter().collect()),
    };
    let named_outputs = computed.named_outputs().map(|(name, value)| v1::NamedOutput { name: name.clone(), value });

    v1::Result {
        score,
        outputs,
        score_name: computed.output_names.first().cloned().unwrap_or_default(),
        named_outputs: named_outputs.collect(),
        computed_tokens: computed.tokens,
        reused_tokens: computed.reused_tokens,
        generation: computed.stamp.generation,
        fingerprint: computed.fingerprint.to_string(),
        steps: computed.step_scores(),
        unread: unread.names(),
        ..common
    }
}

fn critique(critique: KeptCritique) -> v1::Critique {
    let KeptCritique { criterion, opponent, text } = critique;
    v1::Critique { criterion, opponent, text }
}

fn verdict(verdict: Verdict) -> v1::Verdict {
    let Verdict { name, text, weight, value, label_mass, probabilities, logit, disagreement } = verdict;
    v1::Verdict {
        name,
        text: text.to_string(),
        weight: Some(weight),
        value,
        label_mass,
        probabilities,
        logit,
        disagreement,
    }
}

/// Creates the result of an item with this many conversations that was rejected as a whole.
pub(super) fn rejected_item(conversations: usize, problem: Problem) -> v1::ItemResult {
    let result = v1::Result {
        status: problem.conversation_status().into(),
        error: problem.to_string(),
        problem: Some(problem.into()),
        ..v1::Result::default()
    };
    v1::ItemResult { results: vec![result; conversations] }
}

/// Converts the tokenized conversations of an item. `path` is its place in the request.
pub(super) fn tokenized_item(path: &str, texts: Vec<TokenizedText>) -> v1::TokenizedItem {
    let conversation = |TokenizedText { text, encoded, questions, .. }| match encoded {
        Ok(encoded) => {
            let status = if encoded.truncated_from.is_some() { v1::Status::Truncated } else { v1::Status::Ok };
            v1::Tokenized {
                status: status.into(),
                text,
                ids: encoded.ids,
                questions: questions.into_iter().map(question).collect(),
                bos: bos(encoded.bos).into(),
                unread: encoded.unread.names(),
                guesses: encoded.guesses.names(),
                truncated_from: saturating_u32(encoded.truncated_from.unwrap_or_default()),
                ..v1::Tokenized::default()
            }
        }
        Err(problem) => v1::Tokenized {
            status: problem.conversation_status().into(),
            text,
            error: error_text(path, &problem),
            problem: Some(problem.into()),
            ..v1::Tokenized::default()
        },
    };
    v1::TokenizedItem { conversations: texts.into_iter().map(conversation).collect() }
}

fn question(question: Question) -> v1::Question {
    v1::Question { text: question.text, ids: question.encoded.ids, label_ids: question.labels.to_vec() }
}

/// Describes a reward as it is served now.
pub(super) fn model(
    reward: &NamedReward,
    is_default: bool,
    promoted: Option<(dispatch::Version, Option<RewardIdentity>)>,
) -> v1::Model {
    let ModelListing {
        name,
        generation,
        fingerprint,
        max_length,
        max_accepted_length,
        replicas_ready,
        judge,
        compares_responses,
        columns,
        parts,
        number_columns,
        warnings,
        warning_details,
        ..
    } = reward.listing();
    let output = match reward.first_model().backend.offered_kinds().first() {
        None => v1::Output::Unspecified,
        Some(ReadoutKind::Score | ReadoutKind::Labels) => v1::Output::Score,
        Some(ReadoutKind::Features) => v1::Output::Features,
    };

    let rules = &reward.fields.rules;
    let (generation, fingerprint, identity) = match promoted {
        Some((version, identity)) => (version.generation, version.fingerprint.to_string(), identity),
        None => (generation, fingerprint, reward.identity()),
    };
    v1::Model {
        name,
        reward_digest: identity.iter().map(RewardIdentity::digest).collect(),
        reward_parts: identity.iter().flat_map(RewardIdentity::parts).map(|part| part.to_wire()).collect(),
        reward_inputs: identity.map(|identity| identity.inputs().clone()).unwrap_or_default(),
        generation,
        earlier_fingerprints: reward.single().map(|model| model.earlier_fingerprints(&fingerprint)).unwrap_or_default(),
        fingerprint,
        max_length: saturating_u32(max_length),
        max_accepted_length: saturating_u32(max_accepted_length),
        replicas_ready: saturating_u32(replicas_ready),
        output: output.into(),
        has_normalization: reward.single().is_some_and(|model| model.normalization.is_some()),
        base: reward.base().unwrap_or_default().to_owned(),
        pair_rule: rules.rubric_judge.iter().map(|judge| serde_json::json!(judge.pair_rule()).to_string()).collect(),
        reads_rubrics: Some(rules.rubric_judge.is_some()),
        keeps_groups: rules.keeps_groups,
        skips_prompt: rules.skips_prompt,
        has_steps: true,
        has_engine: reward.has_engine(),
        has_template_variables: true,
        judge: judge.unwrap_or_default(),
        compares_responses,
        columns,
        parts,
        number_columns,
        warnings,
        warning_details,
        has_file: reward.definition.kind.has_file(),
        fixed_options: reward.definition.options.entries(),
        is_default,
        ..reward.defaults.to_model()
    }
}

fn bos(bos: Bos) -> v1::Bos {
    match bos {
        Bos::Kept => v1::Bos::Kept,
        Bos::Added => v1::Bos::Added,
        Bos::Deduplicated { .. } => v1::Bos::Deduplicated,
        Bos::NotUsed => v1::Bos::NotUsed,
        Bos::Unchanged => v1::Bos::AsGiven,
    }
}

/// Returns the message for people. It starts with the place if the item itself is at fault.
fn error_text(path: &str, problem: &Problem) -> String {
    match problem.conversation_status() {
        v1::Status::Invalid | v1::Status::TooLong => problem.clone().within(path).to_string(),
        _ => problem.to_string(),
    }
}

impl From<StageTimes> for v1::Timing {
    fn from(times: StageTimes) -> Self {
        Self { queue_seconds: times.queue_time().as_secs_f64(), compute_seconds: times.compute_time().as_secs_f64() }
    }
}

#[cfg(test)]
mod tests;
