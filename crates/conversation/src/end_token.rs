//! Finds the end tokens that the reader leaves in place: a message has the tokens that transformers gives it.

use crate::rendered::{has_end_token, strip_turn_end};
use crate::{Doubt, Input, Message, Part, Role, Unread};

impl Input {
    /// Returns [`Part::EndToken`] if a text of the assistant ends with one, in the conversations with these indices.
    pub fn kept_end_token(&self, indices: &[usize]) -> Unread {
        let Some((messages, responses)) = self.messages_and_responses(indices) else { return Unread::default() };
        let turns = messages.iter().filter(|message| message.role() == Role::Assistant).map(Message::text);

        for text in turns.chain(responses) {
            if has_end_token(text) {
                return Part::EndToken.into();
            }
            // such a token may also end a step for a process reward model
            if strip_turn_end(text).len() < text.len() {
                Doubt::UnknownEndToken.warn_once();
            }
        }
        Unread::default()
    }
}
