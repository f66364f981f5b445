//! The judged text: a prompt and its responses, as plain turns. Tools, documents, tool calls and reasoning become text
//! here, so that no template can leave them out.

use std::collections::HashMap;

use conversation::{
    Content, Input, ItemError, ItemErrorKind, Message, REASONING_FIELDS, Role, TemplateVariables, Truncate,
};
use prompt::{Encoder, Options, remove_markers};
use serde_json::Value;

/// The text between two turns of a transcript, and between the parts of a turn.
pub(crate) const PARAGRAPH_BREAK: &str = "\n\n";

/// The texts of an input.
pub(crate) struct Judged {
    prompt: Vec<Message>,
    /// The responses, or the one state.
    pub(crate) responses: Vec<String>,
    /// The turns with which the environment ended an episode, after its last response.
    pub(crate) later_turns: Vec<Message>,
    is_state: bool,
    /// True if the prompt has tools or documents.
    pub(crate) has_lists: bool,
    /// The variables for the judge's chat template, if there are any.
    pub(crate) kwargs: Option<TemplateVariables>,
}

/// The texts that one question shows.
#[derive(Clone)]
pub(crate) struct Excerpt<'a> {
    pub(crate) prompt: Vec<Turn<'a>>,
    /// One response, or the two of a pair.
    pub(crate) responses: Vec<&'a str>,
    pub(crate) later_turns: Vec<Turn<'a>>,
    /// True if the response is any text, and not part of a conversation.
    pub(crate) is_state: bool,
}

/// A message of an excerpt.
#[derive(Clone, Copy)]
pub(crate) struct Turn<'a> {
    pub(crate) role: Role,
    pub(crate) text: &'a str,
}

// === impl Judged ===

impl Judged {
    /// Reads the conversations of an input.
    pub(crate) fn read(encoder: &Encoder, input: &Input, options: &Options) -> Result<Self, ItemError> {
        let input = encoder.read_messages(input, options)?;
        let (messages, responses, later_turns) = match &input.content {
            Content::Group { responses, .. } if responses.is_empty() => return Err(ItemErrorKind::NoResponses.into()),
            Content::Group { prompt, responses } if !prompt.is_empty() => {
                (prompt.as_slice(), responses.iter().map(|response| remove_markers(response)).collect(), Vec::new())
            }
            Content::Messages(messages) => {
                let index = find_response(messages)?;
                (&messages[..index], vec![full_text(&messages[index])], as_plain_text(&messages[index..]).split_off(1))
            }
            _ => return Err(ItemErrorKind::EmptyConversation.into()),
        };

        let mut prompt = as_plain_text(messages);
        let lists = input.variables().into_iter().flat_map(TemplateVariables::lists);
        let lists: Vec<_> = lists.map(|(name, list)| remove_markers(&format!("Available {name}: {list}"))).collect();
        if !lists.is_empty() {
            // a user's turn, because an option may drop system messages
            let after_system = prompt.iter().take_while(|message| is_system(message.role())).count();
            prompt.insert(after_system, Message::new(Role::User, lists.join(PARAGRAPH_BREAK)));
        }

        let kwargs = input.variables().map(TemplateVariables::kwargs).filter(|kwargs| !kwargs.is_empty());
        Ok(Self { prompt, responses, later_turns, is_state: false, has_lists: !lists.is_empty(), kwargs })
    }

    /// Takes any text as the only response, without a prompt.
    pub(crate) fn state(text: &str) -> Self {
        let responses = vec![remove_markers(text)];
        Self { prompt: Vec::new(), responses, later_turns: Vec::new(), is_state: true, has_lists: false, kwargs: None }
    }

    /// Reduces the prompt to the user's last turn.
    pub(crate) fn keep_last_question(&mut self) {
        if let Some(index) = self.prompt.iter().rposition(|message| message.role() == Role::User) {
            self.prompt = vec![self.prompt.swap_remove(index)];
        }
    }

    /// Returns the prompt with some of the responses.
    pub(crate) fn excerpt(&self, responses: &[usize]) -> Excerpt<'_> {
        Excerpt {
            prompt: self.prompt.iter().map(Turn::of).collect(),
            responses: responses.iter().map(|index| self.responses[*index].as_str()).collect(),
            later_turns: self.later_turns.iter().map(Turn::of).collect(),
            is_state: self.is_state,
        }
    }
}

pub(crate) fn is_system(role: Role) -> bool {
    matches!(role, Role::System | Role::Developer)
}

/// Returns the index of the assistant's last turn.
fn find_response(messages: &[Message]) -> Result<usize, ItemErrorKind> {
    let last = messages.last().ok_or(ItemErrorKind::EmptyConversation)?;
    messages.iter().rposition(|message| message.role() == Role::Assistant).ok_or(ItemErrorKind::LastTurn(last.role()))
}

fn as_plain_text(messages: &[Message]) -> Vec<Message> {
    let mut ordered: Vec<_> = messages.iter().collect();
    for turn in ordered.chunk_by_mut(|_, next| next.role() == Role::Tool) {
        if let [caller, results @ ..] = turn {
            sort_by_calls(results, caller);
        }
    }
    ordered.into_iter().map(|message| Message::new(message.role(), full_text(message))).collect()
}

/// Gives the results of parallel calls the order of the calls, because the text has no ids.
fn sort_by_calls(results: &mut [&Message], caller: &Message) {
    let calls = caller.calls().iter();
    let positions: HashMap<_, _> = calls.enumerate().map(|(position, call)| (&call["id"], position)).collect();
    let position = |result: &&Message| positions.get(result.fields().get("tool_call_id")?).copied();

    if results.iter().all(|result| position(result).is_some()) {
        results.sort_by_cached_key(position);
    }
}

/// Returns the reasoning, the content and the tool calls of a message as one text.
fn full_text(message: &Message) -> String {
    let fields = message.fields();
    let as_text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);

    let reasoning = REASONING_FIELDS.iter().find_map(|name| fields.get(*name)).map(as_text);
    let reasoning = reasoning.filter(|text| !text.is_empty()).map(|text| format!("<think>\n{text}\n</think>"));
    let failure = fields.get("is_error").is_some_and(|flag| flag == true).then(|| "The call failed.".to_owned());
    let content = Some(message.text().to_owned()).filter(|text| !text.is_empty());

    let calls = ["tool_calls", "function_call"].into_iter().filter_map(|name| fields.get(name));
    let calls = calls.flat_map(|calls| calls.as_array().map_or(std::slice::from_ref(calls), Vec::as_slice));
    let calls = calls.map(|call| format!("Tool call: {}", call.get("function").unwrap_or(call)));

    let parts: Vec<_> = reasoning.into_iter().chain(failure).chain(content).chain(calls).collect();
    remove_markers(&parts.join(PARAGRAPH_BREAK))
}

// === impl Excerpt ===

impl Excerpt<'_> {
    /// Returns the bytes of the turns and of the longer response: the length that [`cut`](Self::cut) reduces.
    pub(crate) fn len(&self) -> usize {
        turn_bytes(&self.prompt) + self.response_bytes() + turn_bytes(&self.later_turns)
    }

    fn response_bytes(&self) -> usize {
        self.responses.iter().map(|response| response.len()).max().unwrap_or(0)
    }

    /// Removes text on one side, down to a length. The responses of a pair are cut to the same length.
    pub(crate) fn cut(&self, side: Truncate, len: usize) -> Self {
        match side {
            _ if len >= self.len() => self.clone(),
            Truncate::None => self.clone(),
            Truncate::Left => self.keep_end(len),
            Truncate::Right => self.keep_start(len),
        }
    }

    /// True if such a cut leaves nothing that the user has written.
    pub(crate) fn loses_question(&self, side: Truncate, len: usize) -> bool {
        self.has_question() && !self.cut(side, len).has_question()
    }

    fn has_question(&self) -> bool {
        self.prompt.iter().any(|turn| turn.role == Role::User && !turn.text.is_empty())
    }

    fn keep_start(&self, mut len: usize) -> Self {
        let mut prompt: Vec<Turn<'_>> = Vec::new();
        for turn in &self.prompt {
            // templates want the user's turn before the response, even if nothing is left of it
            if len == 0 && prompt.last().is_some_and(|last| matches!(last.role, Role::User | Role::Tool)) {
                break;
            }
            prompt.push(Turn { text: first_bytes(turn.text, len), ..*turn });
            len = len.saturating_sub(turn.text.len());
        }

        let responses = self.responses.iter().map(|response| first_bytes(response, len)).collect();
        let later_turns = first_turns(&self.later_turns, len.saturating_sub(self.response_bytes()));
        Self { prompt, responses, later_turns, ..*self }
    }

    fn keep_end(&self, mut len: usize) -> Self {
        let responses = self.responses.iter().map(|response| last_bytes(response, len)).collect();
        len = len.saturating_sub(self.response_bytes());

        // a long result of a tool must not displace the response
        let later_turns = first_turns(&self.later_turns, len);
        len = len.saturating_sub(turn_bytes(&self.later_turns));

        let mut prompt: Vec<Turn<'_>> = Vec::new();
        for turn in self.prompt.iter().rev() {
            // templates want the user to begin, even if nothing is left of that turn
            if len == 0 && prompt.last().is_some_and(|first| first.role != Role::Assistant) {
                break;
            }
            prompt.push(Turn { text: last_bytes(turn.text, len), ..*turn });
            len = len.saturating_sub(turn.text.len());
        }

        prompt.reverse();
        Self { prompt, responses, later_turns, ..*self }
    }

    /// Returns the turns of the conversation, without the responses of a pair. A state has none.
    pub(crate) fn turns(&self) -> Vec<Turn<'_>> {
        let response = match self.responses[..] {
            [text] if !self.is_state => Some(Turn { role: Role::Assistant, text }),
            _ => None,
        };
        self.prompt.iter().copied().chain(response).chain(self.later_turns.iter().copied()).collect()
    }

    /// Returns the prompt as one text: that of the user alone, or a transcript if there are other turns.
    pub(crate) fn prompt_text(&self) -> String {
        match self.prompt[..] {
            [Turn { role: Role::User, text }] => text.to_owned(),
            _ => transcribe(&self.prompt),
        }
    }

    /// Returns all turns as one text, or the state.
    pub(crate) fn transcript(&self) -> String {
        if self.is_state { self.responses.concat() } else { transcribe(&self.turns()) }
    }
}

fn turn_bytes(turns: &[Turn<'_>]) -> usize {
    turns.iter().map(|turn| turn.text.len()).sum()
}

fn first_turns<'a>(turns: &[Turn<'a>], mut bytes: usize) -> Vec<Turn<'a>> {
    let mut kept = Vec::new();
    for turn in turns {
        if bytes == 0 {
            break;
        }
        kept.push(Turn { text: first_bytes(turn.text, bytes), ..*turn });
        bytes = bytes.saturating_sub(turn.text.len());
    }
    kept
}

fn first_bytes(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

fn last_bytes(text: &str, bytes: usize) -> &str {
    &text[text.ceil_char_boundary(text.len().saturating_sub(bytes))..]
}

fn transcribe(turns: &[Turn<'_>]) -> String {
    turns.iter().map(Turn::with_speaker).collect::<Vec<_>>().join(PARAGRAPH_BREAK)
}

// === impl Turn ===

impl<'a> Turn<'a> {
    fn of(message: &'a Message) -> Self {
        Self { role: message.role(), text: message.text() }
    }

    /// Returns the text after the name of its author.
    pub(crate) fn with_speaker(&self) -> String {
        let speaker = match self.role {
            Role::System | Role::Developer => "System: ",
            Role::User => "User: ",
            Role::Assistant => "Assistant: ",
            Role::Tool => "Tool result: ",
        };
        [speaker, self.text].concat()
    }
}
