//! The prompt of a row, and the inputs that it forms with its responses.

mod named_policy;

use std::mem;

use serde_json::{Map, Value};

use super::block::read_text;
use super::column::{RowColumns, row_error};
use super::messages::{decode_messages, looks_like_messages};
use super::names::{DOCUMENT_COLUMNS, PROMPT_END};
use super::response::{PlainResponse, Response, plain_text};
use super::row::Record;
use super::tools::standard_tool;
use crate::policy_format::PolicyTemplate;
use crate::rendered::{
    PromptReading, RenderedPrompt, has_turn_start, parse_episode, parse_one_question, read_prompt, template_marker,
};
use crate::special_tokens::{strip_response_end, strip_turn_end};
use crate::{
    Guess, Guesses, Input, ItemError, Message, PolicyFormat, PromptTools, ReadOptions, ResponseStart, Role, TOOLS,
    TemplateVariables, VARIABLE_FIELDS, alternating_turns, has_labelled_answer,
};

/// The prompt of a row.
pub(super) struct RowPrompt {
    pub(super) messages: Vec<Message>,
    pub(super) guesses: Guesses,
    form: PromptForm,
    /// True for a pair or a plain question. Its responses are finished answers, which any model may have written.
    has_answers: bool,
    /// The number of turns in a response, if the trainer has counted them.
    stated_turns: Option<usize>,
    options: ReadOptions,
}

/// The form of a prompt, which decides how its responses are read.
enum PromptForm {
    Messages,
    /// The text of one message.
    Plain,
    /// Messages of which the last is the assistant's, with this text. It is a guess that the response continues it, as
    /// with `continue_final_message` in transformers: `It is` and ` 8.` become one turn.
    Begun(String),
    /// The first text of a pair. No policy has written the second, so that keeps all of its tokens.
    Query,
    Rendered(RenderedPrompt),
}

/// The column in which verl counts the prompt, and the turns of the policy and of its environment.
const TURNS_COLUMN: &str = "__num_turns__";
/// Maximum size of a prefill whose copies do not count.
const MAX_SHORT_PREFILL_BYTES: usize = 128;

// === the prompt ===

impl RowPrompt {
    pub(super) fn new(messages: Vec<Message>, options: ReadOptions) -> Self {
        let (form, guesses) = match plain_text(&messages[messages.len().saturating_sub(1)..]) {
            Some(prefill) if options.format.is_declared() => (PromptForm::Begun(prefill), Guess::ResponseStart.into()),
            _ => (PromptForm::Messages, Guesses::default()),
        };
        Self { messages, guesses, form, has_answers: false, stated_turns: None, options }
    }

    /// Returns the prompt of a pair.
    pub(super) fn with_answers(self) -> Self {
        Self { has_answers: true, ..self }
    }

    /// Creates one user message of a text that looks like turns.
    pub(super) fn literal(text: &str, options: ReadOptions) -> Self {
        Self { guesses: Guess::PromptText.into(), ..Self::new(vec![Message::new(Role::User, text)], options) }
    }

    /// Reads the column `prompt`.
    pub(super) fn read(columns: &RowColumns<'_, impl Record>) -> Result<Self, ItemError> {
        let mut value = columns.take("prompt")?;
        if columns.has(PROMPT_END)
            && let Value::String(text) = &mut value
        {
            let end = read_text(columns.column(PROMPT_END), &columns.take(PROMPT_END)?)?;
            let separator = if text.is_empty() || end.is_empty() { "" } else { "\n" };
            text.extend([separator, &end]);
        }

        let column = columns.column("prompt");
        let options = columns.options;
        let has_documents =
            columns.responses_name().is_some_and(|name| DOCUMENT_COLUMNS.contains(&columns.column(name)));
        let prompt = if has_documents {
            Self::parse_query(column, value, options)?
        } else {
            Self::parse(column, value, options)?
        };
        let prompt = Self { stated_turns: stated_turns(columns.row), ..prompt };

        let PromptForm::Rendered(rendered) = &prompt.form else { return Ok(prompt) };
        if columns.variables()?.is_empty() {
            return Ok(prompt);
        }
        if !options.format.is_declared() {
            return Ok(Self::literal(&rendered.text, options));
        }
        Err(row_error(format!(
            "{column} is already rendered, and {} would be rendered again: remove these columns, or give {column} as a \
             list of messages",
            VARIABLE_FIELDS.join(", ")
        )))
    }

    /// Parses a list of messages, the text of one user message, or a text that a chat template has rendered.
    pub(super) fn parse(column: &str, value: Value, options: ReadOptions) -> Result<Self, ItemError> {
        let Value::String(text) = value else { return Ok(Self::new(Message::list_from_json(column, value)?, options)) };
        if options.format.template != Some(PolicyTemplate::Literal)
            && let Some(list) = decode_messages(column, &text)?
        {
            return Ok(Self { guesses: Guess::JsonMessages.into(), ..Self::parse(column, list, options)? });
        }

        Ok(match read_prompt(&text, options.format).map_err(|error| error.at(column))? {
            PromptReading::Message => {
                // trainers send messages or a rendered prompt
                let has_answers = options.format.policy().is_some_and(|policy| policy.forced_opening().is_none());
                Self {
                    has_answers,
                    form: PromptForm::Plain,
                    ..Self::new(vec![Message::new(Role::User, text)], options)
                }
            }
            PromptReading::Unparsed => Self::literal(&text, options),
            PromptReading::Turns(messages, rendered) => {
                Self { guesses: rendered.guesses, form: PromptForm::Rendered(rendered), ..Self::new(messages, options) }
            }
        })
    }

    /// Parses the first text of a pair. Only special tokens show that it is a policy's prompt.
    pub(super) fn parse_query(column: &str, value: Value, options: ReadOptions) -> Result<Self, ItemError> {
        match value {
            Value::String(text) if template_marker(&text).is_none() && decode_messages(column, &text) == Ok(None) => {
                Ok(Self { form: PromptForm::Query, ..Self::new(vec![Message::new(Role::User, text)], options) })
            }
            other => Self::parse(column, other, options),
        }
    }

    fn rendered(&self) -> Option<&RenderedPrompt> {
        if let PromptForm::Rendered(prompt) = &self.form { Some(prompt) } else { None }
    }

    /// True for `Human: Hi\nAssistant:` without a declared format. A model that was trained on strings reads such labels.
    fn has_guessed_labels(&self) -> bool {
        !self.options.format.is_declared() && self.rendered().is_some_and(|prompt| has_labelled_answer(&prompt.text))
    }

    /// Returns the text with which the prompt begins the assistant's turn; `None` if messages do not show it.
    fn prefill(&self) -> Option<&str> {
        self.rendered().map(|prompt| prompt.prefill.as_str()).or(self.begun_turn())
    }

    fn begun_turn(&self) -> Option<&str> {
        if let PromptForm::Begun(prefill) = &self.form { Some(prefill) } else { None }
    }

    /// Returns the messages before the response, as a model gets them.
    fn complete_turns(&self) -> Vec<Message> {
        let mut turns = self.messages.clone();
        if self.begun_turn().is_some() {
            turns.pop();
        }
        if self.rendered().is_none() {
            self.remove_markup(&mut turns);
        }
        turns
    }

    /// Returns the tools that a rendered prompt declares.
    pub(super) fn variables(&self) -> TemplateVariables {
        let Some(RenderedPrompt { tools: PromptTools::Json(tools), .. }) = self.rendered() else {
            return TemplateVariables::default();
        };
        TemplateVariables::new(Map::from_iter([(TOOLS.to_owned(), tools.iter().cloned().map(standard_tool).collect())]))
    }

    /// Returns the prompt without what a template may refuse: without its tools, or with guessed turns as one message.
    fn fallback(&self) -> Option<Self> {
        if let Some(rendered @ RenderedPrompt { tools: PromptTools::Json(_), text, prefill, .. }) = self.rendered() {
            let rendered =
                RenderedPrompt { text: text.clone(), prefill: prefill.clone(), tools: PromptTools::None, ..*rendered };
            let guesses = self.guesses | Guess::PromptTools.into();
            return Some(Self {
                guesses,
                form: PromptForm::Rendered(rendered),
                ..Self::new(self.messages.clone(), self.options)
            });
        }

        if let Some(prompt) = self.with_quoted_breaks() {
            return Some(prompt);
        }

        let is_one_message = matches!(&self.messages[..], [only] if only.role() == Role::User);
        if (is_one_message && !self.has_guessed_labels()) || self.options.format.is_declared() {
            return None;
        }
        Some(Self::literal(&self.rendered()?.text, self.options))
    }

    /// Returns the prompt with a single question, if that may quote the breaks of the later turns. The signs are a
    /// header inside a message, and two turns in a row of the user or of the assistant.
    fn with_quoted_breaks(&self) -> Option<Self> {
        let rendered = self.rendered().filter(|rendered| rendered.template.is_some())?;
        let roles = Vec::from_iter(self.messages.iter().map(Message::role).chain([Role::Assistant]));
        let repeats_role = roles.windows(2).any(|pair| pair == [Role::User; 2] || pair == [Role::Assistant; 2]);
        if !repeats_role && !self.messages.iter().any(|message| has_turn_start(message.text())) {
            return None;
        }

        let mut messages = parse_one_question(&rendered.text)?;
        messages.pop();
        let form = PromptForm::Rendered(rendered.clone());
        let guesses = Guesses::from(Guess::PromptTurns) | Guess::PromptMarkup.into();
        (messages != self.messages).then(|| Self { guesses, form, ..Self::new(messages, self.options) })
    }
}

// === its responses ===

impl RowPrompt {
    /// True if a response that is text needs a copy of the prompt, or of a long part of it.
    pub(super) fn is_copied_for(&self, response: &str) -> bool {
        self.prefill().is_some_and(|prefill| prefill.len() > MAX_SHORT_PREFILL_BYTES)
            || self.episode(response).is_some()
    }

    /// Does the same for the content of a message.
    pub(super) fn is_copied_for_content(&self, content: &str) -> bool {
        self.begun_turn().is_some_and(|prefill| prefill.len() > MAX_SHORT_PREFILL_BYTES)
            || self.needs_reasoning_field(content)
    }

    /// Returns the inputs for these responses, in order. Adjacent ones of a single message form a group.
    pub(super) fn inputs(&self, responses: Vec<Response>) -> Vec<Input> {
        let mut inputs = Vec::new();
        let mut grouped = Vec::new();
        for response in responses {
            match response {
                Response::Plain(PlainResponse::Generated(text)) if self.episode(&text).is_none() => {
                    grouped.push(PlainResponse::Generated(text));
                }
                Response::Plain(PlainResponse::Content(text)) if !self.needs_reasoning_field(&text) => {
                    grouped.push(PlainResponse::Content(text));
                }
                other => {
                    if !grouped.is_empty() {
                        inputs.push(self.group(mem::take(&mut grouped)));
                    }
                    inputs.push(self.input(other));
                }
            }
        }

        if !grouped.is_empty() {
            inputs.push(self.group(grouped));
        }
        inputs
    }

    /// Returns the input for one response.
    pub(super) fn input(&self, response: Response) -> Input {
        let response = match response {
            Response::Conversation(messages) => return self.conversation(messages),
            Response::Plain(PlainResponse::Content(text)) if self.needs_reasoning_field(&text) => {
                return self.with_messages(vec![Message::new(Role::Assistant, text)]);
            }
            Response::Plain(response) => response,
        };
        let episode = if let PlainResponse::Generated(text) = &response { self.episode(text) } else { None };
        let mut whole = self.group(vec![response]);
        let Some(turns) = episode else { return whole };

        let mut input = self.with_turns(&turns);
        input.start.is_generated = self.options.format.is_declared();
        if self.options.format.policy().is_some() {
            input.add_guesses(whole.guesses_of(0));
            return input;
        }

        let mut guesses = self.guesses;
        if !self.options.format.has_turns {
            guesses.insert(Guess::ResponseTurns);
        }
        whole.add_guesses(Guess::ResponseText.into());
        Input { guesses: vec![guesses], fallback: Some(whole.into()), ..input }
    }

    /// Returns the input for messages that contain the prompt.
    pub(super) fn conversation(&self, mut messages: Vec<Message>) -> Input {
        let next = messages.strip_prefix(&self.messages[..]).and_then(<[Message]>::first);
        let continues = next.is_some_and(|next| next.role() == Role::Assistant || self.begun_turn().is_none());
        if self.messages.is_empty() || !continues {
            let guesses = vec![self.guesses | self.remove_markup(&mut messages)];
            return Input { guesses, variables: self.variables(), ..Input::messages(messages) };
        }
        self.with_messages(messages.split_off(self.messages.len()))
    }

    /// Returns the input for a response of one or more messages.
    fn with_messages(&self, mut turns: Vec<Message>) -> Input {
        if let Some(prefill) = self.begun_turn() {
            turns[0] = turns[0].clone().with_text([prefill, turns[0].text()].concat());
        }
        let guesses = self.remove_markup(&mut turns);
        let mut input = self.with_turns(&turns);
        input.add_guesses(guesses);
        input
    }

    /// Returns the conversation in which these turns follow the prompt.
    fn with_turns(&self, turns: &[Message]) -> Input {
        Input {
            guesses: vec![self.guesses],
            fallback: self.fallback().map(|literal| literal.with_turns(turns).into()),
            variables: self.variables(),
            start: self.start(turns.len()),
            ..Input::messages(self.complete_turns().into_iter().chain(turns.iter().cloned()).collect())
        }
    }

    /// Returns the group in which each response is one message.
    pub(super) fn group(&self, responses: Vec<PlainResponse>) -> Input {
        let fallback = self.fallback().map(|literal| literal.group(responses.clone()).into());
        let is_generated = responses.iter().all(|response| matches!(response, PlainResponse::Generated(_)));
        let is_of_policy = self.options.format.is_declared() && !self.has_answers;
        let start = ResponseStart { is_generated: is_generated && is_of_policy, ..self.start(1) };
        let (texts, guesses) = responses.into_iter().map(|response| self.read_response(response)).unzip();
        let group = Input::group(self.complete_turns(), texts);
        Input { guesses, fallback, variables: self.variables(), start, ..group }
    }

    /// Returns the start of a response with this many messages.
    fn start(&self, messages: usize) -> ResponseStart {
        let format = self.options.format;
        let prefill = self.prefill().unwrap_or_default();
        let of_caller = match format.policy() {
            Some(policy) if policy.prompt.prefills().any(|of_template| of_template == prefill) => "",
            Some(policy) => policy.response.content(prefill),
            None if format.is_declared() => prefill,
            None => "",
        };
        ResponseStart {
            messages: Some(messages),
            prefill: of_caller.to_owned(),
            is_pair: matches!(self.form, PromptForm::Query),
            has_plain_prompt: matches!(self.form, PromptForm::Plain) || self.has_guessed_labels(),
            ..ResponseStart::default()
        }
    }

    /// Returns the turns of a response, if it has several and the options permit that, or if it is more than a text.
    pub(super) fn episode(&self, response: &str) -> Option<Vec<Message>> {
        let mut format = self.options.format;
        let mut turns = self.split_turns(response, format)?;

        // A trainer appends the assistant's header to each turn of the environment, also to the last one. A turn that
        // has neither text nor an end token was never begun.
        if format.has_turns
            && turns.len() > 1
            && format.strip_end(response) == response
            && !self.ends_with_own_tag(response)
        {
            turns.pop_if(|last| last.role() == Role::Assistant && is_unwritten(last, format));
        }

        // the policy has forged some turns, and nothing tells which
        if format.has_turns && self.stated_turns.is_some_and(|stated| alternating_turns(&turns).count() > stated) {
            format.has_turns = false;
            return self.split_turns(response, format);
        }
        Some(turns)
    }

    fn split_turns(&self, response: &str, format: PolicyFormat) -> Option<Vec<Message>> {
        if let Some(policy) = format.policy() {
            return self.messages_of_policy(policy, response, format);
        }

        let template = match format.template {
            Some(declared) if format.has_turns => declared,
            None if !self.options.keeps_responses_whole => self.rendered()?.template?,
            _ => return None,
        };
        if template != PolicyTemplate::Plain && !has_turn_start(strip_turn_end(response)) {
            return None;
        }

        let prefill = self.prefill().unwrap_or_default();
        parse_episode(template, &[prefill, format.strip_end(response)].concat())
    }

    /// Returns the content of the assistant's message, and the guesses for its conversation.
    fn read_response(&self, response: PlainResponse) -> (String, Guesses) {
        let mut text = match response {
            PlainResponse::Generated(text) | PlainResponse::Content(text) if matches!(self.form, PromptForm::Query) => {
                return (text, self.guesses);
            }
            PlainResponse::Generated(text) => text,
            PlainResponse::Content(text) => return self.read_content(text),
        };

        let format = self.options.format;
        if let Some(policy) = format.policy() {
            let (turn, guesses) = self.turn_of_policy(policy, &text);
            return (policy.response.content(&turn).to_owned(), guesses);
        }

        let mut guesses = self.guesses;
        let content =
            if format.is_declared() { format.strip_end(&text) } else { self.guess_content(&text, &mut guesses) };
        if let Some(prompt) = self.rendered() {
            return (prompt.complete_turn(content, format), guesses);
        }
        text.truncate(content.len());
        text.insert_str(0, self.begun_turn().unwrap_or_default());
        (text, guesses)
    }

    /// Does the same for a response that is a message.
    fn read_content(&self, mut text: String) -> (String, Guesses) {
        text.insert_str(0, self.begun_turn().unwrap_or_default());
        let Some(policy) = self.options.format.policy() else { return (text, self.guesses) };

        let (turn, guesses) = policy.turn_of_content(&text);
        let content = policy.response.content(&turn);
        if content != text {
            text = content.to_owned();
        }
        (text, self.guesses | guesses)
    }

    /// Removes the token that looks like the end of a response.
    fn guess_content<'t>(&self, text: &'t str, guesses: &mut Guesses) -> &'t str {
        let is_rendered = self.rendered().is_some();
        let content = if is_rendered { strip_turn_end(text) } else { strip_response_end(text) };
        if content.len() < text.len() {
            guesses.insert(Guess::EndToken);
        }

        let may_keep_end = strip_turn_end(content).len() < content.len();
        if may_keep_end || looks_like_messages(content) || (is_rendered && has_turn_start(content)) {
            guesses.insert(Guess::ResponseText);
        }
        content
    }
}

/// Returns the trainer's number of turns after the prompt. An agent that does not count them leaves a 0.
fn stated_turns(row: &impl Record) -> Option<usize> {
    let with_prompt: f64 = row.json_text(TURNS_COLUMN)?.trim_matches('"').parse().ok()?;
    if with_prompt >= 2.0 { Some(with_prompt as usize - 1) } else { None }
}

/// True for a message that has at most the tag with which a template opens reasoning.
fn is_unwritten(message: &Message, format: PolicyFormat) -> bool {
    Input::messages(vec![message.clone()]).rollout(0, format).is_some_and(|rollout| rollout.length() == 0)
}

#[cfg(test)]
mod tests;
