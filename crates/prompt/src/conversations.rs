//! Reads the conversations of a row from its columns.
//!
//! | columns of the row | conversations |
//! |---|---|
//! | `chosen` and `rejected` | those of the pair, the chosen one first; other columns are ignored |
//! | `messages`, also beside a `prompt` without responses | one |
//! | `prompt` with `responses` or `response` | one for each response |
//! | `text`, or `input_ids` | one |
//!
//! `step_positions` has the numbers of tokens after which scores of these conversations are also read.
//!
//! A null column counts as missing. A row with two of the last three kinds is refused, because they may belong to
//! different conversations.

use serde_json::Value;

use crate::comparison::{missing, turns, value, written};
use crate::input::{numbers_from_json, shape, text_of};
use crate::{Columns, Comparison, Input, ItemError, ItemErrorKind, Message, Record};

/// The conversations of a row.
#[derive(Debug, PartialEq)]
pub struct Conversations {
    /// For each conversation, the reason why it cannot be read, if there is one. Never empty.
    pub failures: Vec<Option<ItemError>>,
    /// The readable conversations, in order. Those that share a prompt are in one group.
    pub inputs: Vec<Input>,
    /// Numbers of tokens after which scores of each conversation are also read.
    pub step_positions: Vec<u32>,
}

/// Pairs of a name in [`NAMES`] and the column that replaces it. If there are any, no other columns are read.
#[derive(Debug, Clone, Default)]
pub struct ColumnNames(pub Vec<(String, String)>);

/// The names of the columns that are read.
pub const NAMES: [&str; 9] =
    ["messages", "prompt", "responses", "response", "chosen", "rejected", "text", "input_ids", STEP_POSITIONS];
/// Columns that are a conversation, or the start of one.
const KINDS: [&str; 4] = ["messages", "prompt", "text", "input_ids"];
const PAIR: [&str; 2] = ["chosen", "rejected"];
const STEP_POSITIONS: &str = "step_positions";
/// Columns that a template would render in addition to the messages.
const RENDERED: [&str; 3] = ["tools", "documents", "chat_template_kwargs"];

/// A row and the names of its columns.
struct RowReader<'a, R> {
    row: &'a R,
    names: &'a ColumnNames,
}

// === impl Conversations ===

impl Conversations {
    /// Reads the conversations of a row. A response that is not text fails alone; any other problem applies to every
    /// conversation.
    pub fn of(row: &impl Record, names: &ColumnNames) -> Self {
        let reader = RowReader { row, names };
        let read = reader.kind().and_then(|kind| match kind {
            "chosen" => reader.pair(),
            "prompt" => reader.group(),
            kind => reader.one(kind),
        });
        let read = read.unwrap_or_else(|error| Self::new(vec![Some(error)], Vec::new()));
        match reader.step_positions() {
            Ok(step_positions) => Self { step_positions, ..read },
            Err(error) => {
                Self::new(read.failures.into_iter().map(|own| own.or(Some(error.clone()))).collect(), Vec::new())
            }
        }
    }

    fn new(failures: Vec<Option<ItemError>>, inputs: Vec<Input>) -> Self {
        Self { failures, inputs, step_positions: Vec::new() }
    }
}

impl From<Input> for Conversations {
    fn from(input: Input) -> Self {
        Self::new(vec![None; input.conversations()], vec![input])
    }
}

// === impl RowReader ===

impl<R: Record> RowReader<'_, R> {
    /// Returns the column for a name; empty if there is none.
    fn column<'n>(&'n self, name: &'n str) -> &'n str {
        let named = self.names.0.iter().find(|(known, _)| known == name);
        named.map_or(if self.names.0.is_empty() { name } else { "" }, |(_, column)| column)
    }

    fn has(&self, name: &str) -> bool {
        written(self.row, self.column(name)).is_some()
    }

    /// True if the column has a value, including NaN.
    fn has_value(&self, name: &str) -> bool {
        let column = self.column(name);
        !column.is_empty() && self.row.written(column).is_some()
    }

    fn value(&self, name: &str) -> Result<Value, ItemError> {
        let column = self.column(name);
        value(column, self.row.written(column).unwrap_or("null"))
    }

    /// Returns the name of the column that determines the kind of the row.
    fn kind(&self) -> Result<&'static str, ItemError> {
        // numbers and other values are annotations of a pair, not responses
        let is_response = |name| written(self.row, self.column(name)).is_some_and(|text| text.starts_with(['"', '[']));
        if PAIR.into_iter().all(is_response) {
            return Ok("chosen");
        }
        let is_part = |kind: &str| kind == "prompt" && self.has("messages") && self.responses().is_none();
        let mut kinds = KINDS.into_iter().filter(|kind| self.has(kind) && !is_part(kind));
        match (kinds.next(), kinds.next()) {
            (Some("prompt"), None) if self.responses().is_none() => self.incomplete_pair().unwrap_or(Ok("prompt")),
            (Some(kind), None) => Ok(kind),
            (Some(one), Some(other)) => Err(unknown_kind(format!("{one} and {other}"))),
            (None, _) => self.nothing(),
        }
    }

    /// Returns the name of the column with the responses to the prompt.
    fn responses(&self) -> Option<&'static str> {
        ["responses", "response"].into_iter().find(|name| self.has(name))
    }

    /// Handles rows with only one column of a pair, or with values that are not responses. Returns an error for the
    /// former. The latter are read as a pair, which reports the problem.
    fn incomplete_pair(&self) -> Option<Result<&'static str, ItemError>> {
        let (there, lacks) = match PAIR.map(|name| self.has_value(name)) {
            [false, false] => return None,
            [true, true] => return Some(Ok("chosen")),
            [true, false] => ("chosen", "rejected"),
            [false, true] => ("rejected", "chosen"),
        };
        let error = match self.names.0.is_empty() {
            true => unknown_kind(format!("{there} without {lacks}")),
            false => missing(self.row, self.column(lacks)),
        };
        Some(Err(error))
    }

    /// Returns the column that is most like a conversation, so that reading it reports the problem.
    fn nothing(&self) -> Result<&'static str, ItemError> {
        if let Some(pair) = self.incomplete_pair() {
            return pair;
        }
        if let Some(kind) = KINDS.into_iter().find(|kind| self.has_value(kind)) {
            return Ok(kind);
        }
        if let Some((_, column)) = self.names.0.first() {
            return Err(missing(self.row, column));
        }
        Err(unknown_kind(match self.row.written("conversations") {
            Some(_) => "conversations in ShareGPT format: use {\"messages\": [{\"role\": ..., \"content\": ...}]}",
            None => "none of them",
        }))
    }

    /// Refuses columns that a template would render, because the conversation would be a different one without them.
    fn check_rendered(&self) -> Result<(), ItemError> {
        let is_said = |column: &&str| self.row.written(column).is_some_and(|text| !is_empty_column(text));
        let said = RENDERED.into_iter().filter(|_| self.names.0.is_empty()).find(is_said);
        said.map_or(Ok(()), |column| Err(ItemErrorKind::Unsupported(column).into()))
    }

    fn pair(&self) -> Result<Conversations, ItemError> {
        self.check_rendered()?;
        let [prompt, chosen, rejected] = ["prompt", "chosen", "rejected"].map(|name| self.column(name).to_owned());
        let pair = Comparison::read(self.row, &Columns { prompt, chosen, rejected })?;
        Ok(Conversations::new(vec![None; pair.responses.len()], pair.inputs()))
    }

    fn group(&self) -> Result<Conversations, ItemError> {
        let responses = match self.responses() {
            Some("response") => vec![self.value("response")?],
            Some(name) => match self.value(name)? {
                Value::Array(list) => list,
                other => return Err(shape(name, "a list of strings", &other)),
            },
            None => return Err(self.missing_responses()),
        };
        let text = |(number, value): (usize, Value)| match value {
            Value::String(text) => Ok(text),
            parts => text_of(&format!("responses[{number}]"), &parts),
        };
        let responses: Vec<Result<String, ItemError>> = responses.into_iter().enumerate().map(text).collect();
        let prompt = self.value("prompt").and_then(|value| turns("prompt", value));
        let prompt = prompt.and_then(|prompt| self.check_rendered().map(|()| prompt));
        if responses.is_empty() {
            return Err(prompt.err().unwrap_or_else(|| ItemErrorKind::NoResponses.into()));
        }
        let wrong = prompt.as_ref().err().cloned();
        let failures = responses.iter().map(|response| response.as_ref().err().cloned().or_else(|| wrong.clone()));
        let failures: Vec<_> = failures.collect();
        let responses: Vec<String> = responses.into_iter().flatten().collect();
        let inputs = prompt.ok().filter(|_| !responses.is_empty()).map(|prompt| Input::Group { prompt, responses });
        Ok(Conversations::new(failures, inputs.into_iter().collect()))
    }

    /// Returns the error for a prompt without responses.
    fn missing_responses(&self) -> ItemError {
        if let Some((_, column)) = self.names.0.iter().find(|(name, _)| name.starts_with("response")) {
            return missing(self.row, column);
        }
        let columns: Vec<_> = self.row.columns().take(20).collect();
        let found = format!("nothing; the row has {}", columns.join(", "));
        ItemErrorKind::Shape { expected: "a list of strings", found }.at("responses")
    }

    fn one(&self, kind: &str) -> Result<Conversations, ItemError> {
        let input = match (kind, self.value(kind)?) {
            ("messages", list) => {
                let messages = Message::list_from_json(kind, list)?;
                self.check_rendered()?;
                Input::Messages(messages)
            }
            ("text", Value::String(text)) => Input::Text(text),
            ("text", other) => return Err(shape(kind, "a string", &other)),
            (_, ids) => {
                let ids = numbers_from_json(kind, &ids, ["a list of token ids", "a token id"])?;
                self.check_mask(ids.len())?;
                Input::TokenIds(ids)
            }
        };
        Ok(input.into())
    }

    fn step_positions(&self) -> Result<Vec<u32>, ItemError> {
        if !self.has(STEP_POSITIONS) {
            return Ok(Vec::new());
        }
        numbers_from_json(
            STEP_POSITIONS,
            &self.value(STEP_POSITIONS)?,
            ["a list of numbers of tokens", "a number of tokens"],
        )
    }

    /// Refuses ids with padding: pooling reads the last token, so padding would be scored.
    fn check_mask(&self, ids: usize) -> Result<(), ItemError> {
        const MASK: &str = "attention_mask";
        let Some(mask) = written(self.row, MASK).filter(|_| self.names.0.is_empty()) else { return Ok(()) };
        let is_whole = |mask: &Vec<Value>| mask.len() == ids && mask.iter().all(|seen| seen.as_u64() == Some(1));
        if value(MASK, mask)?.as_array().is_some_and(is_whole) {
            return Ok(());
        }
        let expected = "ones for all of input_ids: masked ids would be scored too, so remove the padding";
        Err(ItemErrorKind::Shape { expected, found: "another mask".to_owned() }.at(MASK))
    }
}

/// True if a column that a template would render is empty. Exported chats have such columns in every row.
fn is_empty_column(text: &str) -> bool {
    let is_blank = |value: &Value| match value {
        Value::Null => true,
        Value::Array(list) => list.is_empty(),
        // Parquet stores all fields in every row
        Value::Object(fields) => fields.values().all(Value::is_null),
        _ => false,
    };
    match serde_json::from_str(text) {
        // some data sets store JSON as text
        Ok(Value::String(text)) => text.trim().is_empty() || serde_json::from_str(&text).is_ok_and(|it| is_blank(&it)),
        Ok(value) => is_blank(&value),
        Err(_) => text == "NaN",
    }
}

fn unknown_kind(found: impl Into<String>) -> ItemError {
    let expected = "exactly one of messages, prompt with responses, text, input_ids";
    ItemErrorKind::Shape { expected, found: found.into() }.at("input")
}

#[cfg(test)]
mod tests;
