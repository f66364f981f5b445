//! Replaces all that a policy has written by a harmless text. A failure that remains is not the policy's doing.

use serde_json::{Value, json};

use crate::reader::names::TOOL_CALLS;
use crate::{Content, Guess, Input, Message, MessageOptions, PolicyFormat, Reasoning, Role, TextKind, drop_reasoning};

const NEUTRAL_TEXT: &str = "a";
/// Number of responses that a comparison needs.
const MAX_NEUTRAL_RESPONSES: usize = 2;

impl Input {
    /// Returns the same prompt with neutral responses; `None` if the input has no response that can be told apart.
    pub fn with_neutral_responses(&self) -> Option<Self> {
        let content = match &self.content {
            Content::Group { prompt, responses } => Content::Group {
                prompt: prompt.clone(),
                responses: vec![NEUTRAL_TEXT.to_owned(); responses.len().min(MAX_NEUTRAL_RESPONSES)],
            },
            // a policy that runs out of turns leaves the last one to its environment
            Content::Messages(messages) => {
                let last = messages.iter().rposition(|message| message.role() == Role::Assistant)?;
                Content::Messages(messages[..=last].iter().map(neutral_message).collect())
            }
            Content::Text(_) | Content::TokenIds(_) => return None,
        };

        let fallback = self.fallback.as_deref().and_then(Self::with_neutral_responses).map(Box::new);
        Some(Self { fallback, ..self.with_content(content) })
    }

    /// Returns the messages before the assistant's first turn, with neutral responses. No policy can lengthen these.
    pub fn first_prompt_alone(&self) -> Option<Self> {
        let (messages, _) = self.messages_and_responses(&[])?;
        if self.guesses_of(0).contains(Guess::ResponseStart) {
            return None;
        }

        let prompt = messages.iter().take_while(|message| message.role() != Role::Assistant).cloned().collect();
        let responses = vec![NEUTRAL_TEXT.to_owned(); self.conversation_count().min(MAX_NEUTRAL_RESPONSES)];
        let fallback = self.fallback.as_deref().and_then(Self::first_prompt_alone).map(Box::new);
        Some(Self { fallback, ..self.with_content(Content::Group { prompt, responses }) })
    }

    /// True if a response has turns of its policy that are read as text. It may be an episode, or imitate one.
    pub fn has_undeclared_turns(&self, format: PolicyFormat) -> bool {
        let (Some(policy), Content::Group { responses, .. }) = (format.policy(), &self.content) else { return false };
        !format.has_turns && responses.iter().any(|text| policy.prompt.split_turns(Role::Assistant, text).len() > 1)
    }

    /// True if the options refuse any conversation for something that honest responses have too: an end
    /// token that no format removes, or a reading that is left to a guess. A neutral response has neither.
    pub fn is_refused_by_setup(&self, options: MessageOptions) -> bool {
        let format = options.reading().format;
        let removes_end =
            format.has_end_tokens() && (format.has_turns || matches!(self.content, Content::Group { .. }));
        let refuses_end = options.check_unread(TextKind::EndToken.into()).is_err() && !removes_end;

        let dropped = if options.reasoning == Some(Reasoning::Drop) { drop_reasoning(self, format).ok() } else { None };
        let input = dropped.as_ref().unwrap_or(self);
        let is_refused = |index| {
            // any response can run out of tokens while it reasons
            options.check_guesses(input.guesses_of(index) - Guess::OpenReasoning.into()).is_err()
                || (refuses_end && !input.kept_end_token(&[index]).is_empty())
        };
        (0..self.conversation_count()).any(is_refused)
    }
}

/// Keeps the role and the fields of a message, and one of its calls: a template without them is a wrong choice.
fn neutral_message(message: &Message) -> Message {
    let mut neutral = message.clone();
    if message.role() != Role::Assistant {
        return neutral;
    }

    let Some(Value::Array(calls)) = neutral.fields_mut().get_mut(TOOL_CALLS) else {
        return neutral.with_text(NEUTRAL_TEXT.to_owned());
    };
    let id = calls.first().map(|call| call["id"].clone());
    *calls = vec![json!({"id": id, "type": "function", "function": {"name": NEUTRAL_TEXT, "arguments": {}}})];
    neutral.with_text(String::new())
}
