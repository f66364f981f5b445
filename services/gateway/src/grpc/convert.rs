//! Converts items and options of the protocol to the gateway's types, and answers to results of the protocol.

use prompt::{Bos, Input, ItemError, ItemErrorKind, Message, Role, Truncate};
use proto::v1;
use proto::v1::group::Prompt;
use proto::v1::item::Input as Wire;
use protocol::ReadoutKind;
use serde_json::{Map, Value};

use crate::problem::Problem;
use crate::scoring::{Answer, ScoreInput, Shown, Times};

/// Converts an item.
pub(super) fn given(item: v1::Item) -> ScoreInput {
    let conversations = item.conversations();
    let input = match item.input {
        None => Err(ItemErrorKind::Empty("the item").into()),
        Some(Wire::Text(text)) => Ok(Input::Text(text)),
        Some(Wire::TokenIds(ids)) => Ok(Input::TokenIds(ids.ids)),
        Some(Wire::Messages(turns)) => messages("messages", turns).map(Input::Messages),
        Some(Wire::Group(group)) => read_group(group),
    };
    ScoreInput::new(conversations, input).with_step_positions(item.step_positions)
}

fn read_group(group: v1::Group) -> Result<Input, ItemError> {
    let prompt = match group.prompt {
        None => return Err(ItemErrorKind::Empty("the prompt").into()),
        Some(Prompt::Text(text)) => vec![Message::new(Role::User, text)],
        Some(Prompt::Messages(turns)) => messages("prompt", turns)?,
    };
    Ok(Input::Group { prompt, responses: group.responses })
}

fn messages(at: &str, turns: v1::Messages) -> Result<Vec<Message>, ItemError> {
    let turns = turns.messages.into_iter().enumerate();
    turns.map(|(number, turn)| message(&format!("{at}[{number}]"), turn)).collect()
}

/// Converts a message to the fields that a chat template reads. Fields of the message override those in `extra`.
fn message(at: &str, turn: v1::Message) -> Result<Message, ItemError> {
    let v1::Message { role, content, name, tool_call_id, tool_calls, extra } = turn;
    let calls = json(at, "tool_calls", &tool_calls, "a JSON list", Value::is_array)?;
    let extra = json(at, "extra", &extra, "a JSON object", Value::is_object)?;
    let mut fields = match extra {
        Some(Value::Object(fields)) => fields,
        _ => Map::new(),
    };
    fields.extend(calls.map(|calls| ("tool_calls".to_owned(), calls)));
    // content may be missing beside tool calls, or if `extra` has it
    let silent = fields.contains_key("tool_calls") || fields.contains_key("content");
    for (key, text, may_lack) in [
        ("role", role, false),
        ("content", content, silent),
        ("name", name, true),
        ("tool_call_id", tool_call_id, true),
    ] {
        if !text.is_empty() || !may_lack && !fields.contains_key(key) {
            fields.insert(key.to_owned(), text.into());
        }
    }
    Message::from_json(at, Value::Object(fields))
}

/// Parses a field that holds JSON. Returns `None` if it is empty.
fn json(
    at: &str,
    key: &str,
    text: &str,
    expected: &'static str,
    fits: fn(&Value) -> bool,
) -> Result<Option<Value>, ItemError> {
    if text.is_empty() {
        return Ok(None);
    }
    let wrong = |found: String| ItemErrorKind::Shape { expected, found }.at(format!("{at}.{key}"));
    let value: Value = serde_json::from_str(text).map_err(|error| wrong(format!("invalid JSON: {error}")))?;
    if fits(&value) { Ok(Some(value)) } else { Err(wrong("JSON of another type".to_owned())) }
}

/// Converts the options, except for the model and the output.
pub(super) fn options(options: &v1::Options) -> Result<prompt::Options, Problem> {
    let truncate = match v1::Truncation::try_from(options.truncation) {
        Ok(v1::Truncation::Unspecified | v1::Truncation::None) => Truncate::None,
        Ok(v1::Truncation::Left) => Truncate::Left,
        Ok(v1::Truncation::Right) => Truncate::Right,
        Err(_) => return Err(Problem::bad_request("truncation", format!("unknown value {}", options.truncation))),
    };
    let max_length = Some(options.max_length as usize).filter(|limit| *limit > 0);
    Ok(prompt::Options { max_length, truncate, strict_special_tokens: options.strict_special_tokens })
}

/// Returns the requested kind of readout.
pub(super) fn readout_kind(options: &v1::Options) -> Result<ReadoutKind, Problem> {
    match v1::Output::try_from(options.output) {
        Ok(v1::Output::Unspecified | v1::Output::Score) => Ok(ReadoutKind::Score),
        Ok(v1::Output::Features) => Ok(ReadoutKind::Features),
        Err(_) => Err(Problem::bad_request("output", format!("unknown value {}", options.output))),
    }
}

/// Converts the answers to an item. `at` is its name in messages.
pub(super) fn result(at: &str, kind: ReadoutKind, answers: Vec<Answer>) -> v1::ItemResult {
    let result = |answer: Answer| {
        let status = answer.status();
        let Answer { result, tokens, truncated_from, cached } = answer;
        let said = v1::Result { status: status.into(), tokens, truncated_from, cached, ..v1::Result::default() };
        match result {
            Ok(computed) => {
                let (score, outputs) = match kind {
                    ReadoutKind::Score => (Some(computed.outputs.score), Vec::new()),
                    ReadoutKind::Features => (None, computed.outputs.iter().collect()),
                };
                let named = |(name, value): (&String, f32)| v1::NamedOutput { name: name.clone(), value };
                v1::Result {
                    score,
                    outputs,
                    score_name: computed.output_names.first().cloned().unwrap_or_default(),
                    named_outputs: computed.named_outputs().map(named).collect(),
                    computed_tokens: computed.tokens,
                    generation: computed.stamp.generation,
                    fingerprint: computed.fingerprint.to_string(),
                    steps: computed.step_scores(),
                    ..said
                }
            }
            Err(problem) => {
                let error = sentence(at, &problem);
                v1::Result { error, problem: Some(problem.into()), ..said }
            }
        }
    };
    v1::ItemResult { results: answers.into_iter().map(result).collect() }
}

/// Creates the result of an item with this many conversations that was rejected as a whole.
pub(super) fn refused(conversations: usize, problem: Problem) -> v1::ItemResult {
    let (status, error) = (problem.conversation().into(), problem.to_string());
    let result = v1::Result { status, error, problem: Some(problem.into()), ..v1::Result::default() };
    v1::ItemResult { results: vec![result; conversations] }
}

/// Converts what the model reads of an item. `at` is its name in messages.
pub(super) fn tokenized(at: &str, shown: Vec<Shown>) -> v1::TokenizedItem {
    let conversation = |Shown { text, encoded }: Shown| match encoded {
        Ok(encoded) => {
            let status = if encoded.truncated_from.is_some() { v1::Status::Truncated } else { v1::Status::Ok };
            let truncated_from = u32::try_from(encoded.truncated_from.unwrap_or_default()).unwrap_or(u32::MAX);
            let (status, bos) = (status.into(), bos(encoded.bos).into());
            v1::Tokenized { status, text, ids: encoded.ids, bos, truncated_from, ..v1::Tokenized::default() }
        }
        Err(problem) => {
            let (status, error) = (problem.conversation().into(), sentence(at, &problem));
            v1::Tokenized { status, text, error, problem: Some(problem.into()), ..v1::Tokenized::default() }
        }
    };
    v1::TokenizedItem { conversations: shown.into_iter().map(conversation).collect() }
}

fn bos(bos: Bos) -> v1::Bos {
    match bos {
        Bos::Kept => v1::Bos::Kept,
        Bos::Added => v1::Bos::Added,
        Bos::Deduplicated { .. } => v1::Bos::Deduplicated,
        Bos::NotUsed => v1::Bos::NotUsed,
        Bos::AsGiven => v1::Bos::AsGiven,
    }
}

/// Returns the message for people. It starts with the place if the item itself is at fault.
fn sentence(at: &str, problem: &Problem) -> String {
    match problem.conversation() {
        v1::Status::Invalid | v1::Status::TooLong => problem.clone().within(at).to_string(),
        _ => problem.to_string(),
    }
}

impl From<Times> for v1::Timing {
    fn from(times: Times) -> Self {
        Self { queue_seconds: times.queued().as_secs_f64(), compute_seconds: times.computed().as_secs_f64() }
    }
}

#[cfg(test)]
mod tests;
