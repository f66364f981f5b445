//! Finds the texts of an input that a template leaves out.
//!
//! Templates decide by role, position, other fields and the text itself, so each conversation is checked. A search for
//! its texts is not enough: templates escape and reformat them, and a short text is found anywhere. A [`Probe`] puts a
//! *marker* on both sides of each text in a copy of the input. The caller renders that copy, and the probe looks for
//! its markers. They are digits, which no escaping or change of case hides.
//!
//! Most conversations are plain, and [`shows_verbatim`] spares them the copy.

mod passages;

use std::collections::BTreeSet;

use memchr::memmem;
use serde_json::{Map, Value};

use self::passages::split_at_tags;
use crate::reader::names::{CALL_ID_KEYS, SERVER_KEYS, TEMPLATE_CALL_FIELDS, is_annotation};
use crate::reasoning::{OMITTED_REASONING, OTHER_REASONING_FIELDS};
use crate::variables::TOOLS;
use crate::{Content, Input, ItemError, Message, REASONING_FIELDS, Role, TemplateVariables, TextKind, Unread};

/// The digits with which each marker starts. Its number follows, and both together fit into 64 bits.
const MARKER_PREFIX: &str = "7314159265";
const MARKER_NUMBER_DIGITS: usize = 8;

/// The fields with the prose of a tool or a document. Templates branch on the others.
const PROSE_FIELDS: [&str; 4] = ["description", "text", "content", "contents"];

/// Number of bytes at the start of a text by which it is searched. Preparing a search takes time for each byte.
const SEARCH_KEY_BYTES: usize = 16;
/// Maximum number of places with the right start at which a text is compared.
const MAX_SEARCH_CANDIDATES: usize = 8;
/// Maximum number of keywords, each of which takes a search. Further ones are marked.
const MAX_KEYWORDS: usize = 32;

/// The texts that were marked. Text `i` is between the markers `2i` and `2i + 1`.
#[derive(Default)]
pub struct Probe {
    texts: Vec<MarkedText>,
    /// Single words in unknown fields. A template may branch on them, so they get no markers.
    keywords: BTreeSet<String>,
}

struct MarkedText {
    part: TextKind,
    text: String,
    form: MarkedForm,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MarkedForm {
    /// All of a string.
    Whole,
    /// A passage of a string with tags.
    Passage,
    /// A number, which its first marker replaces.
    Number,
}

/// The result of a probe.
#[derive(Debug, Clone, Copy, Default)]
pub struct Omissions {
    /// The parts of which any text is left out.
    pub unread: Unread,
    /// The prompt, the response or the rubric, if nothing of it is left. A text with tags does not count: a policy can
    /// misplace them so that a sound template shows nothing, and that must not end its training.
    pub lost: Unread,
}

// === impl Probe ===

impl Probe {
    /// Returns a copy of an input with markers. Rendered text and token ids stay as they are.
    ///
    /// # Errors
    /// If a marked message is not valid.
    pub fn mark_input(&mut self, input: &Input) -> Result<Input, ItemError> {
        let marked = match &input.content {
            Content::Messages(messages) => {
                let response = messages.iter().rposition(|message| message.role() == Role::Assistant);
                Input::messages(self.mark_messages(messages, response.unwrap_or(messages.len()))?)
            }
            Content::Group { prompt, responses } => Input::group(
                self.mark_messages(prompt, prompt.len())?,
                responses.iter().map(|text| self.mark_content(text, TextKind::Response, TextKind::Reasoning)).collect(),
            ),
            Content::Text(_) | Content::TokenIds(_) => return Ok(input.clone()),
        };
        Ok(marked.with_variables(self.mark_variables(&input.variables)?))
    }

    /// Returns a text with markers.
    pub fn mark_text(&mut self, text: &str, part: TextKind) -> String {
        self.mark_content(text, part, part)
    }

    /// Marks messages. `response` is the index of the response, which may be the one after them.
    fn mark_messages(&mut self, messages: &[Message], response: usize) -> Result<Vec<Message>, ItemError> {
        let prompt = messages[..response].iter().rposition(|message| message.role() == Role::User);

        let mut marked = Vec::with_capacity(messages.len());
        for (index, message) in messages.iter().enumerate() {
            let mut fields = message.clone().into_fields();
            self.mark_other_fields(&mut fields, message);
            let has_calls = self.mark_calls(&mut fields);
            let part = match message.role() {
                _ if index > response => TextKind::ClosingTurns,
                Role::System | Role::Developer => TextKind::System,
                Role::Tool => TextKind::ToolResults,
                Role::Assistant if has_calls => TextKind::TextBesideToolCalls,
                Role::Assistant if index == response => TextKind::Response,
                Role::User if Some(index) == prompt => TextKind::Prompt,
                Role::User | Role::Assistant => TextKind::OtherTurns,
            };
            let reasoning = if index == response { TextKind::Reasoning } else { TextKind::EarlierReasoning };
            self.mark_reasoning(&mut fields, reasoning);

            // other roles only talk about the tags
            let between_tags = if message.role() == Role::Assistant { reasoning } else { part };
            for content in content_values(&mut fields) {
                if let Value::String(text) = content {
                    *text = self.mark_content(text, part, between_tags);
                }
            }
            marked.push(Message::from_json("messages", Value::Object(fields))?);
        }
        Ok(marked)
    }

    /// Marks the unknown fields of a message, unless they repeat its content or its reasoning.
    fn mark_other_fields(&mut self, fields: &mut Map<String, Value>, message: &Message) {
        let known = [reasoning_fields(fields), &TEMPLATE_CALL_FIELDS, &["content"]].concat();
        let known_texts: Vec<_> = known.iter().filter_map(|name| message.fields().get(*name)?.as_str()).collect();
        for (name, value) in fields {
            if !known.contains(&name.as_str()) && !is_annotation(name) {
                self.mark_unknown(value, &known_texts);
            }
        }
    }

    fn mark_unknown(&mut self, value: &mut Value, known_texts: &[&str]) {
        match value {
            Value::String(text) if known_texts.contains(&text.as_str()) => {}
            Value::String(text) if is_keyword(text) && self.keywords.len() < MAX_KEYWORDS => {
                self.keywords.insert(text.clone());
            }
            Value::String(text) => *text = self.mark_text(text, TextKind::OtherFields),
            Value::Array(list) => list.iter_mut().for_each(|element| self.mark_unknown(element, known_texts)),
            Value::Object(fields) => {
                for (_, field) in fields.iter_mut().filter(|(name, _)| !is_annotation(name)) {
                    self.mark_unknown(field, known_texts);
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// Marks the tool calls of a message. Returns true if it has any.
    fn mark_calls(&mut self, fields: &mut Map<String, Value>) -> bool {
        let texts_before = self.texts.len();
        for name in TEMPLATE_CALL_FIELDS {
            if let Some(calls) = fields.get_mut(name) {
                self.mark_call(calls);
            }
        }
        self.texts.len() > texts_before
    }

    fn mark_call(&mut self, call: &mut Value) {
        if let Some(function) = call.get_mut("function") {
            return self.mark_value(function, TextKind::ToolCalls);
        }
        match call {
            Value::Array(calls) => calls.iter_mut().for_each(|call| self.mark_call(call)),
            Value::Object(fields) => {
                for (name, value) in fields {
                    if !CALL_ID_KEYS.contains(&name.as_str()) && !SERVER_KEYS.contains(&name.as_str()) {
                        self.mark_value(value, TextKind::ToolCalls);
                    }
                }
            }
            other => self.mark_value(other, TextKind::ToolCalls),
        }
    }

    /// Marks the fields with reasoning. Equal ones get the same markers, because one of them is enough.
    fn mark_reasoning(&mut self, fields: &mut Map<String, Value>, part: TextKind) {
        if fields.contains_key(OMITTED_REASONING) {
            // its markers are placed nowhere, so it counts as unread
            self.add(OMITTED_REASONING, part, MarkedForm::Passage);
        }

        let mut replacements: Vec<(Value, Value)> = Vec::new();
        for name in reasoning_fields(fields) {
            let Some(value) = fields.get_mut(*name) else { continue };
            if let Some((_, marked)) = replacements.iter().find(|(original, _)| original == value) {
                value.clone_from(marked);
            } else {
                let original = value.clone();
                self.mark_value(value, part);
                replacements.push((original, value.clone()));
            }
        }
    }

    fn mark_variables(&mut self, variables: &TemplateVariables) -> Result<TemplateVariables, ItemError> {
        let mut columns = variables.to_columns();
        for (name, _) in variables.lists() {
            self.mark_prose(&mut columns[name], if name == TOOLS { TextKind::Tools } else { TextKind::Documents });
        }
        TemplateVariables::from_fields(|name| Ok(columns.remove(name).unwrap_or_default()))
    }

    /// Marks the [`PROSE_FIELDS`] at any depth of a value.
    fn mark_prose(&mut self, value: &mut Value, part: TextKind) {
        match value {
            Value::Array(list) => list.iter_mut().for_each(|element| self.mark_prose(element, part)),
            Value::Object(fields) => {
                for (name, field) in fields {
                    if field.is_string() && PROSE_FIELDS.contains(&name.as_str()) {
                        self.mark_value(field, part);
                    } else {
                        self.mark_prose(field, part);
                    }
                }
            }
            _ => {}
        }
    }

    /// Marks all strings and numbers of a value.
    fn mark_value(&mut self, value: &mut Value, part: TextKind) {
        match value {
            Value::String(text) => *text = self.mark_text(text, part),
            Value::Number(number) => {
                let [marker, _] = self.add(&number.to_string(), part, MarkedForm::Number);
                *value = marker.parse().unwrap_or_default();
            }
            Value::Array(list) => list.iter_mut().for_each(|element| self.mark_value(element, part)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.mark_value(field, part)),
            Value::Null | Value::Bool(_) => {}
        }
    }

    /// Marks each passage of a text. Those between the tags of reasoning belong to `reasoning`.
    fn mark_content(&mut self, text: &str, part: TextKind, reasoning: TextKind) -> String {
        let whole_bytes = text.trim().len();

        let mut marked = String::with_capacity(text.len());
        let mut copied = 0;
        for passage in split_at_tags(text) {
            let words = &text[passage.range.clone()];
            let form = if words.len() == whole_bytes { MarkedForm::Whole } else { MarkedForm::Passage };
            let [start, end] = self.add(words, if passage.is_reasoning { reasoning } else { part }, form);
            marked.extend([&text[copied..passage.range.start], &start, words, &end]);
            copied = passage.range.end;
        }
        marked + &text[copied..]
    }

    /// Records a text, and returns its two markers.
    fn add(&mut self, text: &str, part: TextKind, form: MarkedForm) -> [String; 2] {
        let first = 2 * self.texts.len();
        self.texts.push(MarkedText { part, text: text.to_owned(), form });
        [first, first + 1].map(|number| format!("{MARKER_PREFIX}{number:0MARKER_NUMBER_DIGITS$}"))
    }

    /// Returns the part of the keywords, if a rendered text lacks one.
    fn find_keywords(&self, rendered: &str) -> Unread {
        let has_all = self.keywords.iter().all(|word| rendered.contains(word));
        if has_all { Unread::default() } else { TextKind::OtherFields.into() }
    }

    /// Looks for the markers in the text that was rendered from the marked input.
    pub fn find_markers(&self, rendered: &str) -> Omissions {
        let mut found = vec![[false; 2]; self.texts.len()];
        for rest in rendered.split(MARKER_PREFIX).skip(1) {
            if let Some(Ok(number)) = rest.get(..MARKER_NUMBER_DIGITS).map(str::parse::<usize>)
                && let Some(markers) = found.get_mut(number / 2)
            {
                markers[number % 2] = true;
            }
        }

        let mut unread = self.find_keywords(rendered);
        let mut absent = Unread::default();
        let mut present = Unread::default();
        for (text, [has_start, has_end]) in self.texts.iter().zip(found) {
            let is_complete = has_start && (has_end || text.form == MarkedForm::Number);
            if !is_complete {
                unread.insert(text.part);
            }
            if has_start || has_end {
                present.insert(text.part);
            } else if text.form == MarkedForm::Whole {
                absent.insert(text.part);
            }
        }

        let essential = Unread::from_iter([TextKind::Prompt, TextKind::Response, TextKind::Rubric]);
        Omissions { unread, lost: (absent - present) & essential }
    }

    /// Looks for the texts themselves in the text that was rendered from the original input. This is the way out if a
    /// template refuses the marked input, because it accepts only certain texts.
    pub fn find_texts(&self, rendered: &str) -> Omissions {
        let mut unread = self.find_keywords(rendered);
        let mut rest = rendered;
        for MarkedText { part, text, .. } in &self.texts {
            if unread.contains(*part) {
                continue;
            }
            // most texts follow the one before them
            match text_after(rest, text).or_else(|| text_after(rendered, text)) {
                Some(after) => rest = after,
                None => unread.insert(*part),
            }
        }
        Omissions { unread, lost: Unread::default() }
    }
}

/// Returns the names of the fields in which a message may have its reasoning.
fn reasoning_fields(fields: &Map<String, Value>) -> &'static [&'static str] {
    let has_usual_field = REASONING_FIELDS.iter().any(|name| fields.get(*name).is_some_and(|value| value != ""));
    if has_usual_field { &REASONING_FIELDS } else { &OTHER_REASONING_FIELDS }
}

fn is_keyword(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
}

/// Returns the content of a message, or the text of each of its parts.
fn content_values(fields: &mut Map<String, Value>) -> Vec<&mut Value> {
    match fields.get_mut("content") {
        Some(Value::Array(parts)) => parts.iter_mut().filter_map(|part| part.get_mut("text")).collect(),
        content => content.into_iter().collect(),
    }
}

/// True if an input is plain, and a rendered text has its prompt and these of its responses, unchanged and in order.
/// Plain messages have only content, and come from the user and the assistant, after at most one system message.
pub fn shows_verbatim(rendered: &str, input: &Input, responses: &[usize]) -> bool {
    if input.variables().is_some_and(|variables| variables.lists().next().is_some()) {
        return false;
    }
    let Some((messages, responses)) = input.messages_and_responses(responses) else { return false };

    for (index, message) in messages.iter().enumerate() {
        let is_usual_role = matches!((index, message.role()), (0, Role::System) | (_, Role::User | Role::Assistant));
        if !is_usual_role || message.fields().keys().any(|name| name != "role" && name != "content") {
            return false;
        }
    }

    messages.iter().map(Message::text).chain(responses).try_fold(rendered, text_after).is_some()
}

/// Returns the place at which the user's last message of a prompt ends in a rendered text; `None` if it is not there.
pub fn find_question_end(rendered: &str, prompt: &[Message]) -> Option<usize> {
    let question = prompt.iter().rposition(|message| message.role() == Role::User)?;
    // a failed search reads the whole text, so there is at most one. Templates rewrite the turns of other roles
    let mut rest = rendered;
    for earlier in prompt[..question].iter().filter(|message| message.role() == Role::User) {
        let Some(after) = text_after(rest, earlier.text()) else { break };
        rest = after;
    }
    Some(rendered.len() - text_after(rest, prompt[question].text())?.len())
}

/// Finds a text, without the whitespace around it, and returns what follows it.
fn text_after<'a>(rendered: &'a str, text: &str) -> Option<&'a str> {
    let text = text.trim();
    let key = &text[..text.floor_char_boundary(SEARCH_KEY_BYTES)];
    let mut candidates = memmem::find_iter(rendered.as_bytes(), key).take(MAX_SEARCH_CANDIDATES);
    candidates.find_map(|start| rendered.get(start..)?.strip_prefix(text))
}
