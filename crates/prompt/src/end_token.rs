//! Finds the end tokens that the reader leaves in place: a message has the tokens that transformers gives it.

use crate::rendered::{strip_response_end, strip_turn_end};
use crate::{Doubt, Input, Message, Part, Role, Unread};

impl Input {
    /// Returns [`Part::EndToken`] if a text of the assistant ends with one, in the conversations with these indices.
    pub fn kept_end_token(&self, indices: &[usize]) -> Unread {
        let (messages, responses) = match self.without_variables() {
            Self::Messages(messages) => (messages, &[][..]),
            Self::Group { prompt, responses } => (prompt, &responses[..]),
            _ => return Unread::default(),
        };
        let turns = messages.iter().filter(|message| message.role() == Role::Assistant).map(Message::text);
        let responses = indices.iter().filter_map(|index| responses.get(*index)).map(String::as_str);

        for text in turns.chain(responses) {
            if strip_response_end(text).len() < text.len() {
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
