//! Reads the responses to a prompt by the format of a named policy.

use super::{PromptForm, RowPrompt};
use crate::{Guess, Guesses, Message, Policy, PolicyFormat, Role};

impl RowPrompt {
    pub(super) fn remove_markup(&self, messages: &mut [Message]) -> Guesses {
        self.options.format.policy().map(|policy| policy.read_messages(messages)).unwrap_or_default()
    }

    /// True if the content of a message has reasoning that templates read only in a field.
    pub(super) fn needs_reasoning_field(&self, content: &str) -> bool {
        let Some(policy) = self.options.format.policy() else { return false };
        self.moves_reasoning(policy) && policy.response.split(&policy.turn_of_content(content).0).0.is_some()
    }

    /// True if a response ends with the start of reasoning, and its template never writes that.
    pub(super) fn ends_with_own_tag(&self, response: &str) -> bool {
        let Some(policy) = self.options.format.policy() else { return false };
        response.trim_end().ends_with(&policy.response.reasoning_open)
            && !policy.prompt.prefills().any(|prefill| policy.response.is_open(prefill))
    }

    fn moves_reasoning(&self, policy: &Policy) -> bool {
        !self.options.drops_reasoning && !policy.response.has_inline_reasoning()
    }

    /// Returns the text between the assistant's header and the end token, and the guesses for its conversation.
    pub(super) fn turn_of_policy(&self, policy: &Policy, response: &str) -> (String, Guesses) {
        let content = self.options.format.strip_end(response);
        let (mut prefill, guesses) = match self.prefill() {
            Some(prefill) => (prefill, Guesses::default()),
            None => policy.infer_prefill(content, content.len() < response.len()),
        };
        // a policy that cannot switch its reasoning off writes the closing tag before any answer
        if guesses.contains(Guess::OpenReasoning) && self.options.drops_reasoning && !self.has_answers {
            prefill = policy.forced_opening().unwrap_or(prefill);
        }
        ([prefill, content].concat(), self.guesses | guesses)
    }

    /// Returns the messages of a response, unless it is one text.
    pub(super) fn messages_of_policy(
        &self,
        policy: &Policy,
        response: &str,
        format: PolicyFormat,
    ) -> Option<Vec<Message>> {
        let moves_reasoning = self.moves_reasoning(policy);
        if !(format.has_turns || moves_reasoning) || matches!(self.form, PromptForm::Query) {
            return None;
        }

        let (text, _) = self.turn_of_policy(policy, response);
        let turns = if format.has_turns { policy.prompt.split_turns(Role::Assistant, &text) } else { Vec::new() };
        if turns.len() > 1 {
            let mut messages = Vec::new();
            for (index, (role, text)) in turns.iter().enumerate() {
                let is_inner_answer = *role == Role::Assistant && index + 1 < turns.len();
                messages.push(
                    policy.message(*role, if is_inner_answer { self.strip_inner_end(policy, text) } else { text }),
                );
            }
            return Some(messages);
        }
        match policy.response.split(&text) {
            (Some(_), _) if moves_reasoning => Some(vec![policy.message(Role::Assistant, &text)]),
            _ => None,
        }
    }

    /// Removes the end token of a turn before a separator. If the separator starts with that token, this is a repeat.
    fn strip_inner_end<'t>(&self, policy: &Policy, turn: &'t str) -> &'t str {
        let content = self.options.format.strip_end(turn);
        if policy.prompt.follows_answers(turn[content.len()..].trim()) { turn } else { content }
    }
}
