//! Replaces all that a policy or its environment has written by a harmless text, to find out who has caused a failure.

use serde_json::{Value, json};

use super::is_assistant;
use super::turn::PolicyTurn;
use crate::{Content, Guess, Input, Message, PolicyFormat};

const NEUTRAL_TEXT: &str = "a";
/// Number of responses that a comparison needs.
const MAX_NEUTRAL_RESPONSES: usize = 2;
/// Number of calls that show whether a template accepts parallel ones.
const MAX_NEUTRAL_CALLS: usize = 2;

impl Input {
    /// Returns the same prompt and environment with neutral turns of the policy; `None` if the policy has no turn.
    pub fn with_neutral_responses(&self, format: PolicyFormat) -> Option<Self> {
        let prompt = self.certain_prompt(format)?;
        let turns = self.shared_messages()[prompt.len()..].iter().map(neutral_message);
        let messages = prompt.iter().cloned().chain(turns).collect();
        let content = match self.content {
            Content::Group { .. } => self.neutral_group(messages),
            _ => Content::Messages(messages),
        };

        let fallback = self.fallback.as_ref().and_then(|input| input.with_neutral_responses(format)).map(Box::new);
        Some(Self { fallback, ..self.with_content(content) })
    }

    /// Returns the same conversation with the simplest turns of the assistant: a neutral text, or one neutral call.
    #[must_use]
    pub fn with_simplest_turns(&self) -> Self {
        let content = match &self.content {
            Content::Messages(messages) => Content::Messages(messages.iter().map(simplest_message).collect()),
            other => other.clone(),
        };
        let fallback = self.fallback.as_ref().map(|input| Box::new(input.with_simplest_turns()));
        Self { fallback, ..self.with_content(content) }
    }

    /// Returns the prompt with neutral responses. No policy can lengthen it.
    pub fn prompt_alone(&self, format: PolicyFormat) -> Option<Self> {
        if self.guesses_of(0).contains(Guess::ResponseStart) && self.start.prefill.is_empty() {
            return None;
        }
        let content = self.neutral_group(self.certain_prompt(format)?.to_vec());
        let fallback = self.fallback.as_ref().and_then(|input| input.prompt_alone(format)).map(Box::new);
        Some(Self { fallback, ..self.with_content(content) })
    }

    /// Returns the messages before the assistant's first turn, with neutral responses.
    pub fn first_question_alone(&self, format: PolicyFormat) -> Option<Self> {
        let mut input = self.prompt_alone(format)?;
        if let Content::Group { prompt, .. } = &mut input.content
            && let Some(first_answer) = prompt.iter().position(is_assistant)
        {
            prompt.truncate(first_answer);
        }
        Some(input)
    }

    /// Returns the same prompt and policy with a neutral environment; `None` if the environment has written nothing.
    pub fn with_neutral_environment(&self, format: PolicyFormat) -> Option<Self> {
        // the policy may have forged the turns that a guess has found
        let input = self.without_guessed_turns();
        let prompt_messages = input.certain_prompt(format)?.len();
        let mut rollouts = (0..input.conversation_count()).filter_map(|index| input.whole_episode(index, format));
        if !rollouts.any(|rollout| rollout.has_environment()) {
            return None;
        }
        let own_text = |text: &str| PolicyTurn::of_text(text, "", format).without_inline_results();

        let mut content = input.content.clone();
        match &mut content {
            Content::Group { responses, .. } => responses.iter_mut().for_each(|text| *text = own_text(text)),
            Content::Messages(messages) => {
                for message in &mut messages[prompt_messages..] {
                    let text = if is_assistant(message) { own_text(message.text()) } else { NEUTRAL_TEXT.to_owned() };
                    *message = message.clone().with_text(text);
                }
            }
            Content::Text(_) | Content::TokenIds(_) => return None,
        }

        let fallback = input.fallback.as_ref().and_then(|input| input.with_neutral_environment(format)).map(Box::new);
        Some(Self { fallback, start: input.start.clone(), ..input.with_content(content) })
    }

    /// True if a response keeps an end token because no format removes it. Every finished response then does.
    pub fn keeps_ordinary_end(&self, format: PolicyFormat) -> bool {
        let removes_end =
            format.has_end_tokens() && (format.has_turns || matches!(self.content, Content::Group { .. }));
        !removes_end && !self.kept_end_token(&Vec::from_iter(0..self.conversation_count())).is_empty()
    }

    /// Returns the messages that the policy cannot have written.
    fn certain_prompt(&self, format: PolicyFormat) -> Option<&[Message]> {
        Some(self.whole_episode(0, format)?.prompt)
    }

    fn neutral_group(&self, prompt: Vec<Message>) -> Content {
        let responses = vec![NEUTRAL_TEXT.to_owned(); self.conversation_count().min(MAX_NEUTRAL_RESPONSES)];
        Content::Group { prompt, responses }
    }
}

/// Keeps the shape of a message: its fields, parallel calls, and text beside them. Honest turns have all of these.
fn neutral_message(message: &Message) -> Message {
    let mut neutral = message.clone();
    if !is_assistant(message) {
        return neutral;
    }

    let Some(Value::Array(calls)) = neutral.fields_mut().get_mut("tool_calls") else {
        return neutral.with_text(NEUTRAL_TEXT.to_owned());
    };
    calls.truncate(MAX_NEUTRAL_CALLS);
    for call in calls {
        *call = json!({"id": call["id"], "type": "function", "function": {"name": NEUTRAL_TEXT, "arguments": {}}});
    }
    neutral.with_text(if message.text().is_empty() { String::new() } else { NEUTRAL_TEXT.to_owned() })
}

fn simplest_message(message: &Message) -> Message {
    let mut neutral = neutral_message(message);
    if is_assistant(message)
        && let Some(Value::Array(calls)) = neutral.fields_mut().get_mut("tool_calls")
    {
        calls.truncate(1);
        return neutral.with_text(String::new());
    }
    neutral
}
