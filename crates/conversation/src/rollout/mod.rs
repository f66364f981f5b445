//! A conversation as a rollout: the turns of its prompt, of the policy, and of the environment.
//!
//! ```text
//! system  user │ assistant  tool  assistant │ tool  user
//!    prompt    │           turns            │  closing
//! ```
//!
//! Lengths, dropped reasoning, the names in a result, fallback rewards, samples and `assay select` all start from a
//! [`Rollout`]. Only `turn` and `inline_results` search the policy's text.

mod answers;
mod inline_results;
mod last_step;
mod neutral;
mod no_answer;
mod notes;
mod turn;

pub use self::answers::drop_reasoning;
pub use self::notes::RolloutNotes;
use self::turn::PolicyTurn;
use crate::{Content, Guess, Input, Message, PolicyFormat, ResponseStart, Role};

/// One conversation of an input, divided by the authors of its turns.
pub struct Rollout<'a> {
    /// The messages before the policy's first turn. Any answers among them are examples or history.
    pub prompt: &'a [Message],
    /// The turns from the policy's first one to its last one.
    turns: Vec<Turn<'a>>,
    /// The turns of the environment after those, such as the result of `submit_answer`.
    pub closing: &'a [Message],
    /// True for a generated text without the tag that would close the reasoning of its prompt.
    is_never_closed: bool,
    format: PolicyFormat,
}

#[expect(clippy::large_enum_variant, reason = "most turns are the policy's")]
enum Turn<'a> {
    Policy(PolicyTurn<'a>),
    Environment(Role),
}

// === impl Input ===

impl Input {
    /// Reads one conversation; `None` for a text, for token ids, and if the policy has no turn.
    pub fn rollout(&self, index: usize, format: PolicyFormat) -> Option<Rollout<'_>> {
        let (messages, response) = match &self.content {
            Content::Messages(messages) => (messages, None),
            Content::Group { prompt, responses } => (prompt, Some(responses.get(index)?)),
            Content::Text(_) | Content::TokenIds(_) => return None,
        };
        let (prompt, episode) = messages.split_at(self.prompt_messages(format));
        let end = if response.is_some() { episode.len() } else { episode.iter().rposition(is_assistant)? + 1 };

        let mut turns = Vec::new();
        let mut prefill = self.start.prefill.as_str();
        for message in &episode[..end] {
            turns.push(match message.role() {
                Role::Assistant => Turn::Policy(PolicyTurn::of_message(message, prefill, format)),
                role => Turn::Environment(role),
            });
            prefill = "";
        }
        turns.extend(response.map(|text| Turn::Policy(PolicyTurn::of_text(text, prefill, format))));

        let is_never_closed = self.start.is_generated
            && self.guesses_of(index).contains(Guess::OpenReasoning)
            && format.policy().is_some_and(|policy| policy.opens_reasoning(&self.variables));
        Some(Rollout { prompt, turns, closing: &episode[end..], is_never_closed, format })
    }

    /// Reads a conversation in which every answer that may be the policy's is taken for that.
    pub fn whole_episode(&self, index: usize, mut format: PolicyFormat) -> Option<Rollout<'_>> {
        format.has_turns = true;
        self.rollout(index, format)
    }

    /// Returns the number of messages before the policy's first turn.
    ///
    /// If the caller has not stated it, `user assistant user assistant` is a prompt of three messages and one answer.
    /// With `,turns` in the format, it is a prompt of one message and an episode.
    pub fn prompt_messages(&self, format: PolicyFormat) -> usize {
        let messages = self.shared_messages();
        let total = messages.len() + usize::from(matches!(self.content, Content::Group { .. }));
        let earliest = match self.start.messages {
            Some(count) => total.saturating_sub(count),
            None if format.has_turns => 0,
            None => last_question(messages),
        };
        (earliest..messages.len()).find(|index| is_assistant(&messages[*index])).unwrap_or(messages.len())
    }

    /// Returns the number of messages before the first turn that may be the policy's.
    pub fn certain_prompt_messages(&self) -> usize {
        let mut format = PolicyFormat::default();
        format.has_turns = true;
        self.prompt_messages(format)
    }

    /// True if an earlier answer may be the policy's, or a part of its prompt.
    pub fn has_guessed_start(&self) -> bool {
        let messages = self.shared_messages();
        self.start.messages.is_none() && messages[..last_question(messages)].iter().any(is_assistant)
    }

    /// True if a length leaves out turns that were split off the response's text. The policy may have forged them.
    pub fn has_split_length(&self, format: PolicyFormat) -> bool {
        let response = &self.shared_messages()[self.prompt_messages(format)..];
        format.has_turns && self.start.is_generated && !response.iter().all(is_assistant)
    }

    /// Returns the reading in which no guess has split a response. A response must not become shorter by a forged turn.
    pub fn without_guessed_turns(&self) -> &Self {
        match &self.fallback {
            Some(whole) if self.guesses_of(0).contains(Guess::ResponseTurns) => whole,
            _ => self,
        }
    }

    /// Returns the conversation up to the policy's last turn; `None` if no turn of the environment follows that.
    pub fn without_closing_turns(&self, format: PolicyFormat) -> Option<Self> {
        let Content::Messages(messages) = &self.content else { return None };
        if is_assistant(messages.last()?) {
            return None;
        }
        let rollout = self.rollout(0, format)?;
        let content = Content::Messages(messages[..messages.len() - rollout.closing.len()].to_vec());
        let start = ResponseStart { messages: Some(rollout.turns.len()), ..self.start.clone() };
        Some(Self { guesses: self.guesses.clone(), start, ..self.with_content(content) })
    }

    /// Returns the messages of one conversation. Calls in the notation of a named policy become `tool_calls`.
    pub fn conversation_with_calls(&self, index: usize, format: PolicyFormat) -> Vec<Message> {
        let mut messages = self.conversation(index);
        for message in messages.iter_mut().filter(|message| is_assistant(message)) {
            let PolicyTurn { text, calls, call_text, .. } = PolicyTurn::of_message(message, "", format);
            if !call_text.is_empty() {
                *message = message.clone().with_text(text.to_owned()).with_calls(calls.into_owned());
            }
        }
        messages
    }

    /// Returns the messages of a conversation, or the prompt of a group.
    fn shared_messages(&self) -> &[Message] {
        self.messages_and_responses(&[]).map_or(&[], |(messages, _)| messages)
    }
}

/// Divides messages into the turns of the assistant and those between them. Joining neighbours keeps their number.
pub fn alternating_turns(messages: &[Message]) -> impl DoubleEndedIterator<Item = &[Message]> {
    messages.chunk_by(|first, second| is_assistant(first) == is_assistant(second))
}

fn is_assistant(message: &Message) -> bool {
    message.role() == Role::Assistant
}

/// Returns the index of the user's last message that has an answer.
fn last_question(messages: &[Message]) -> usize {
    let last_answer = messages.iter().rposition(is_assistant).unwrap_or_default();
    messages[..last_answer].iter().rposition(|message| message.role() == Role::User).unwrap_or_default()
}

// === impl Rollout ===

impl<'a> Rollout<'a> {
    /// Returns the characters of reasoning, answers and tool calls that the policy has written in all its turns.
    pub fn length(&self) -> usize {
        let length: usize = self.policy_turns().map(PolicyTurn::length).sum();
        if let Some(&PolicyTurn { prefill, .. }) = self.policy_turns().next()
            && !prefill.is_empty()
        {
            return length.saturating_sub(PolicyTurn::of_text(prefill, prefill, self.format).length());
        }
        length
    }

    /// True if an answer has a tag of reasoning without its partner, as in `<think>a</think>b</think>c`.
    pub fn has_stray_tags(&self) -> bool {
        self.policy_turns().any(PolicyTurn::has_stray_tags)
    }

    /// True if an answer has turns of a named policy that are read as text. It may be an episode, or imitate one.
    pub fn has_undeclared_turns(&self) -> bool {
        !self.format.has_turns && self.policy_turns().any(PolicyTurn::has_turn_tokens)
    }

    /// True if the environment has written anything before the policy's last words.
    fn has_environment(&self) -> bool {
        self.turns.iter().any(|turn| turn.of_policy().is_none_or(PolicyTurn::has_inline_result))
    }

    fn policy_turns(&self) -> impl DoubleEndedIterator<Item = &PolicyTurn<'a>> {
        self.turns.iter().filter_map(Turn::of_policy)
    }
}

impl<'a> Turn<'a> {
    fn of_policy(&self) -> Option<&PolicyTurn<'a>> {
        if let Self::Policy(turn) = self { Some(turn) } else { None }
    }
}

#[cfg(test)]
mod tests;
