//! A prompt with better and worse responses, read from the formats of data sets: a pair, or several responses of each
//! kind.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::Value;

use super::column::{ColumnNames, RowColumns, row_error};
use super::column_log::log_columns;
use super::doubts::warn_of_doubts;
use super::leftovers::unread_columns;
use super::messages::decode_messages;
use super::other_answers::OtherAnswers;
use super::preamble::Preamble;
use super::response::{PlainResponse, Response, plain_text};
use super::row::Record;
use super::row_prompt::RowPrompt;
use super::rubric::row_rubric;
use crate::policy_format::PolicyTemplate;
use crate::rendered::parse_transcript;
use crate::{
    Content, Guess, Guesses, Input, ItemError, Message, ReadOptions, ResponseStart, Role, TemplateVariables, TextKind,
    Unread,
};

/// A prompt and its responses, some of which are better than the others.
#[derive(Debug, Clone, PartialEq)]
pub struct Comparison {
    /// The messages that all conversations start with.
    pub prompt: Vec<Message>,
    /// The remaining messages of each conversation, the better responses first. The last message is the assistant's.
    pub responses: Vec<Vec<Message>>,
    /// Number of better responses.
    pub chosen: usize,
    /// The tools, documents and other variables of all conversations.
    pub variables: TemplateVariables,
    /// The parts that its row has, and the conversations lack.
    pub unread: Unread,
    /// One for each response.
    readings: Vec<Reading>,
}

/// The guesses behind one conversation, and its [fallback](Input::fallback).
#[derive(Debug, Clone, PartialEq)]
struct Reading {
    guesses: Guesses,
    fallback: Option<Box<Input>>,
    start: ResponseStart,
}

/// Names of the columns of a comparison. A dot selects a field of an object, as in `chosen.answer`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Columns {
    /// Column with the text of one user message, or a list of messages. It may be missing if a response is a whole
    /// conversation.
    pub prompt: String,
    /// Column with the better response: a text, or a list of messages that follow or include the prompt. Or a list of
    /// these.
    pub chosen: String,
    /// Column with the worse response, or several.
    pub rejected: String,
    /// Pairs of one of [`OPTIONAL_COLUMNS`](crate::OPTIONAL_COLUMNS) and the column that replaces it.
    pub optional: Vec<(String, String)>,
    /// The way in which their texts are read.
    pub options: ReadOptions,
}

// === impl Columns ===

impl Columns {
    /// Returns the names for the reader. With the default ones, it also finds their aliases.
    pub fn names(&self) -> ColumnNames {
        let pairs = [("prompt", &*self.prompt), ("chosen", &self.chosen), ("rejected", &self.rejected)];
        let mut names = if pairs.iter().all(|(name, column)| name == column) {
            ColumnNames::default()
        } else {
            pairs.into_iter().collect()
        };
        names.pairs.extend_from_slice(&self.optional);
        names
    }
}

impl Default for Columns {
    /// The names that most data sets use.
    fn default() -> Self {
        Self {
            prompt: "prompt".to_owned(),
            chosen: "chosen".to_owned(),
            rejected: "rejected".to_owned(),
            optional: Vec::new(),
            options: ReadOptions::default(),
        }
    }
}

// === impl Comparison ===

impl Comparison {
    /// Reads the comparison in a row.
    ///
    /// # Errors
    /// If a column is missing or has another format, or if the responses belong to different prompts.
    pub fn from_row<R: Record>(row: &R, columns: &Columns) -> Result<Self, R::Error> {
        let names = columns.names();
        log_columns(row, &names);
        Self::read_whole(&RowColumns::new(row, &names).with_options(columns.options))
            .map_err(|error| row.error(error.to_string()))
    }

    /// Reads a row with one better and one worse response, for training. A rubric is unread.
    ///
    /// # Errors
    /// Those of [`Self::from_row`], or if there are more responses, or if the comparison has a [defect](Self::defect).
    pub fn pair_from_row<R: Record>(row: &R, columns: &Columns) -> Result<Self, R::Error> {
        let mut pair = Self::from_row(row, columns)?;
        if row_rubric(row) != Ok(None) {
            pair.unread.insert(TextKind::Rubric);
        }
        match pair.defect() {
            Some(doubt) => Err(row.error(doubt.to_owned())),
            None if (pair.chosen, pair.responses.len()) == (1, 2) => Ok(pair),
            None => Err(row.error("a pair has one chosen and one rejected response".to_owned())),
        }
    }

    fn read_whole(columns: &RowColumns<'_, impl Record>) -> Result<Self, ItemError> {
        let mut comparison = Self::read(columns, check_last_turn)?;
        let preamble = Preamble::read(columns)?;
        preamble.prepend_to(&mut comparison.prompt);
        for fallback in comparison.readings.iter_mut().flat_map(|reading| &mut reading.fallback) {
            fallback.edit_messages(&|messages| preamble.prepend_to(messages));
        }

        if comparison.variables.is_empty() {
            comparison.variables = columns.variables()?;
        }
        let inputs = comparison.inputs();
        warn_of_doubts(columns.row, &inputs, columns.options);
        Ok(Self { unread: unread_columns(columns, &inputs), ..comparison })
    }

    /// Reads the conversations, without their preamble and variables. `check` gets each with the name of its column.
    pub(super) fn read(
        columns: &RowColumns<'_, impl Record>,
        check: fn(&str, &[Message]) -> Result<(), ItemError>,
    ) -> Result<Self, ItemError> {
        let prompt = read_prompt(columns)?.map(RowPrompt::with_answers);
        let other_answers = if prompt.is_none() { OtherAnswers::find(columns)? } else { None };
        let mut conversations = Vec::new();
        let mut readings = Vec::new();
        let mut chosen = 0;

        for name in ["chosen", "rejected"] {
            if !columns.has_value(name) {
                return Err(columns.missing(name));
            }
            chosen = conversations.len();

            let value = columns.take(name)?;
            if let Some(responses) = value.as_array().filter(|_| !value[0].is_object()) {
                columns.check_copies(chosen + responses.len())?;
            }
            let inputs = match &other_answers {
                Some(answers) if answers.side == name => answers.inputs(columns.options),
                _ => parse_responses(columns.column(name), value, prompt.as_ref(), columns.options)?,
            };
            for mut input in inputs {
                let mut conversation = input.conversation(0);
                if !ends_with_assistant(&conversation)
                    && !columns.options.format.has_turns
                    && let Some(fallback) = input.fallback.take()
                {
                    input = *fallback;
                    conversation = input.conversation(0);
                }
                check(columns.column(name), &conversation)?;
                readings.push(Reading::from(input));
                conversations.push(conversation);
            }
        }

        let lacks_prompt = prompt.is_none() && conversations.iter().all(|turns| turns[0].role() == Role::Assistant);
        let variables = prompt.as_ref().map(RowPrompt::variables).unwrap_or_default();
        let comparison = Self::from_conversations(conversations, readings, chosen);
        comparison.map(|comparison| Self { variables, ..comparison }).ok_or_else(|| {
            if lacks_prompt {
                return columns.missing("prompt");
            }
            row_error(format!(
                "{} and {} answer different prompts",
                columns.column("chosen"),
                columns.column("rejected")
            ))
        })
    }

    /// Creates a comparison of single-message responses. The first `chosen` of them are the better ones.
    pub fn from_texts(prompt: Vec<Message>, texts: Vec<String>, chosen: usize, options: ReadOptions) -> Self {
        let no_prompt = RowPrompt::new(Vec::new(), options).with_answers();
        let inputs = texts.into_iter().map(|text| no_prompt.group(vec![PlainResponse::Generated(text)]));
        let (responses, readings) = inputs.map(|input| (input.conversation(0), Reading::from(input))).unzip();
        Self { prompt, responses, chosen, variables: TemplateVariables::default(), unread: Unread::default(), readings }
    }

    /// Adds the responses of another comparison with the same prompt.
    pub fn extend(&mut self, mut other: Self) {
        let place = self.chosen..self.chosen;
        self.responses.splice(place.clone(), other.responses.drain(..other.chosen));
        self.readings.splice(place, other.readings.drain(..other.chosen));

        self.responses.extend(other.responses);
        self.readings.extend(other.readings);
        self.chosen += other.chosen;
    }

    /// Returns the guesses behind any of the conversations.
    pub fn guesses(&self) -> Guesses {
        self.readings.iter().map(|reading| reading.guesses).collect()
    }

    /// Splits conversations, the better ones first, into their shared prompt and the responses; `None` if they share no
    /// prompt.
    fn from_conversations(
        mut conversations: Vec<Vec<Message>>,
        mut readings: Vec<Reading>,
        chosen: usize,
    ) -> Option<Self> {
        let first = conversations.first()?;
        let prompt_len = conversations.iter().map(|other| shared_prompt_len(first, other)).min()?;
        if prompt_len == 0 {
            return None;
        }

        // without a column for the prompt, a response starts where the conversations first differ
        for (reading, conversation) in readings.iter_mut().zip(&conversations) {
            reading.start.messages.get_or_insert(conversation.len() - prompt_len);
        }
        let responses = conversations.iter_mut().map(|conversation| conversation.split_off(prompt_len)).collect();
        Some(Self {
            prompt: conversations.swap_remove(0),
            responses,
            chosen,
            variables: TemplateVariables::default(),
            unread: Unread::default(),
            readings,
        })
    }

    /// Returns a hash of the prompt and its variables, to group comparisons by it. Another build may give another
    /// hash, so it must not be stored.
    pub fn prompt_hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for field in self.prompt.iter().flat_map(Message::fields).chain(self.variables.values()) {
            field.hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns the whole conversation with one of the responses.
    pub fn conversation(&self, response: usize) -> Vec<Message> {
        self.prompt.iter().chain(self.responses.get(response).into_iter().flatten()).cloned().collect()
    }

    /// Returns the inputs to score. If each response is a single message of plain text, this is one group, so that the
    /// prompt is computed once. Otherwise it is one conversation for each response.
    pub fn inputs(&self) -> Vec<Input> {
        let single = |(index, reading): (usize, &Reading)| Input {
            guesses: vec![reading.guesses],
            fallback: reading.fallback.clone(),
            start: reading.start.clone(),
            ..Input::messages(self.conversation(index))
        };
        let inputs = match self.group() {
            Some(group) => vec![group],
            None => self.readings.iter().enumerate().map(single).collect(),
        };
        inputs.into_iter().map(|input| input.with_variables(self.variables.clone())).collect()
    }

    /// Returns all conversations as one group, if they and their fallbacks each form one.
    fn group(&self) -> Option<Input> {
        let responses = self.responses.iter().map(|messages| plain_text(messages)).collect::<Option<_>>()?;
        let guesses = self.readings.iter().map(|reading| reading.guesses).collect();

        let mut fallback = self.readings.first()?.fallback.clone();
        for reading in &self.readings[1..] {
            match (&mut fallback, &reading.fallback) {
                (None, None) => {}
                (Some(group), Some(next)) => join_group(group, next)?,
                _ => return None,
            }
        }
        Some(Input {
            guesses,
            fallback,
            start: self.readings[0].start.clone(),
            ..Input::group(self.prompt.clone(), responses)
        })
    }

    /// Returns the reason why the comparison cannot be judged reliably, if there is one. It can still be scored.
    pub fn defect(&self) -> Option<&'static str> {
        let (chosen_responses, rejected_responses) = self.responses.split_at(self.chosen.min(self.responses.len()));
        if chosen_responses.iter().any(|response| rejected_responses.contains(response)) {
            return Some("a right response is equal to a wrong one");
        }

        let is_empty = |message: &Message| message.bytes() == 0;
        self.responses.iter().flatten().any(is_empty).then_some("a response is empty")
    }
}

impl From<Input> for Reading {
    fn from(input: Input) -> Self {
        // a data set ranks answers, of any model
        let guesses = input.guesses_of(0) - Guess::OpenReasoning.into();
        Self { guesses, fallback: input.fallback, start: input.start }
    }
}

/// Adds the responses of a group to one with the same prompt; `None` for any other inputs.
fn join_group(group: &mut Input, next: &Input) -> Option<()> {
    let Content::Group { prompt, responses } = &mut group.content else { return None };
    let Content::Group { prompt: next_prompt, responses: next_responses } = &next.content else { return None };
    if prompt != next_prompt || group.fallback.is_some() || next.fallback.is_some() {
        return None;
    }

    responses.extend_from_slice(next_responses);
    group.guesses.extend(&next.guesses);
    Some(())
}

/// Reads `prompt`, or else `messages` if they await a response. Otherwise they are a copy of a conversation.
fn read_prompt(columns: &RowColumns<'_, impl Record>) -> Result<Option<RowPrompt>, ItemError> {
    if columns.has("prompt") {
        return RowPrompt::read(columns).map(Some);
    }
    match columns.optional("messages").and_then(|list| Message::list_from_json("messages", list)) {
        Ok(messages) if !ends_with_assistant(&messages) => Ok(Some(RowPrompt::new(messages, columns.options))),
        _ => Ok(None),
    }
}

fn ends_with_assistant(messages: &[Message]) -> bool {
    messages.last().is_some_and(|last| last.role() == Role::Assistant)
}

fn check_last_turn(column: &str, messages: &[Message]) -> Result<(), ItemError> {
    if ends_with_assistant(messages) {
        return Ok(());
    }
    Err(row_error(format!("{column} does not end with the assistant's turn")))
}

/// Returns the number of messages that both conversations start with. Each keeps at least one message as its response.
fn shared_prompt_len(first: &[Message], second: &[Message]) -> usize {
    let max_len = first.len().min(second.len()).saturating_sub(1);
    first.iter().zip(second).take(max_len).take_while(|(left, right)| left == right).count()
}

/// Parses one response or a list of them, and returns an input for each.
fn parse_responses(
    path: &str,
    value: Value,
    prompt: Option<&RowPrompt>,
    options: ReadOptions,
) -> Result<Vec<Input>, ItemError> {
    if let Value::String(text) = &value
        && (prompt.is_none() || !options.format.is_declared())
        && let Some(messages) = decode_messages(path, text)?
    {
        let mut input = parse_response(path, messages, prompt, options)?;
        input.add_guesses(Guess::JsonMessages.into());
        return Ok(vec![input]);
    }

    match value {
        Value::Array(list) if list.is_empty() => Err(row_error(format!("{path} is an empty list"))),
        // a list of objects is one response of several messages
        Value::Array(responses) if !responses[0].is_object() => responses
            .into_iter()
            .enumerate()
            .map(|(index, response)| parse_response(&format!("{path}[{index}]"), response, prompt, options))
            .collect(),
        response => Ok(vec![parse_response(path, response, prompt, options)?]),
    }
}

fn parse_response(
    path: &str,
    value: Value,
    prompt: Option<&RowPrompt>,
    options: ReadOptions,
) -> Result<Input, ItemError> {
    match (value, prompt) {
        (Value::String(text), Some(prompt)) => Ok(prompt.input(Response::generated(text))),
        (Value::String(text), None) => read_transcript(&text, options).ok_or_else(|| {
            let advice = "rename its column to prompt, or use --column if the command has it";
            row_error(format!("{path} is text, but the row has no prompt: {advice}"))
        }),
        (messages, Some(prompt)) => Ok(prompt.input(Response::from_messages(path, messages, &prompt.messages)?)),
        (messages, None) => parse_response(path, messages, Some(&RowPrompt::new(Vec::new(), options)), options),
    }
}

/// Reads a whole conversation as HH-RLHF stores it.
fn read_transcript(text: &str, options: ReadOptions) -> Option<Input> {
    let mut input = Input::messages(parse_transcript(text)?);
    if options.format.template != Some(PolicyTemplate::Plain) {
        input.add_guesses(Guess::PromptTurns.into());
    }

    if let Some((_, response)) = text.rsplit_once("\n\nAssistant:") {
        let prompt = RowPrompt::literal(&text[..text.len() - response.len()], options);
        input.fallback = Some(prompt.group(vec![PlainResponse::Generated(response.to_owned())]).into());
    }
    Some(input)
}

#[cfg(test)]
mod tests;
