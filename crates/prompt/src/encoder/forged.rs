//! Keeps a policy from ending its turn, or from beginning another one, with the reward model's own tokens.
//!
//! Those tokens are marked in the policy's turns, as in [strict mode](crate::strict), and so stay text. A conversation
//! without them is not touched, and has the ids of transformers.

use std::borrow::Cow;

use conversation::{Content, Input, Message, Role};
use serde_json::Value;

use super::Encoder;
use crate::{Options, strict};

/// An input, with the tokens that stay text marked in the policy's turns.
pub(super) struct MarkedInput<'a> {
    pub(super) input: Cow<'a, Input>,
    /// True if the mode is strict, so that the texts are still to be marked.
    pub(super) is_strict: bool,
    /// For each conversation, true if its markers are ours. In the others, the same characters are the client's own.
    pub(super) has_markers: Vec<bool>,
}

impl Encoder {
    /// Returns the tokens that stay text in the policy's turns of an input, even if the mode is not strict.
    pub(super) fn forgeable_tokens(&self, input: &Input, options: &Options) -> Vec<&str> {
        // POLAR's client writes the response, and a document may have a separator, as in `title [SEP] text`
        if options.is_literal || self.is_polar || (input.start.is_pair && self.reads_pairs()) {
            return Vec::new();
        }
        let tokens = self.control_tokens.structure().iter().filter(|(id, _)| Some(*id) != options.step_token);
        tokens.map(|(_, token)| token.as_str()).collect()
    }

    /// Returns true if an input has such a token, and so gets other ids than in transformers. False in strict mode.
    pub fn has_forged_token(&self, input: &Input, options: &Options) -> bool {
        matches!(self.mark_forged_tokens(input, options).input, Cow::Owned(_))
    }

    /// Marks those tokens, unless strict mode will mark all.
    pub(super) fn mark_forged_tokens<'a>(&self, input: &'a Input, options: &Options) -> MarkedInput<'a> {
        let is_strict = (options.messages.is_strict() || self.is_always_strict) && input.has_messages();
        let has_markers = vec![is_strict; input.conversation_count().max(1)];
        let mut marked = MarkedInput { input: Cow::Borrowed(input), is_strict, has_markers };

        let tokens = self.forgeable_tokens(input, options);
        let has_token = |text: &str| tokens.iter().any(|token| text.contains(token));
        let first_turn = input.certain_prompt_messages();
        let is_forged = |message: &Message| {
            message.role() == Role::Assistant && message.fields().values().any(|value| any_text(value, &has_token))
        };
        let has_forged_turn = match &input.content {
            Content::Messages(messages) => messages[first_turn..].iter().any(is_forged),
            Content::Group { responses, .. } => responses.iter().any(|response| has_token(response)),
            Content::Text(_) | Content::TokenIds(_) => false,
        };
        if is_strict || !has_forged_turn {
            return marked;
        }

        let [Some(search), Some(no_tokens)] = [&tokens[..], &[]].map(strict::search_for) else { return marked };
        match &mut marked.input.to_mut().content {
            Content::Messages(messages) => {
                // marking also removes markers that the policy has written into another turn, or got a tool to return
                for message in &mut messages[first_turn..] {
                    let search = if message.role() == Role::Assistant { &search } else { &no_tokens };
                    message.edit_values(|value| *value = strict::mark(search, value));
                }
                marked.has_markers[0] = true;
            }
            Content::Group { responses, .. } => {
                for (index, response) in responses.iter_mut().enumerate().filter(|(_, text)| has_token(text)) {
                    *response = strict::mark_text(&search, response);
                    marked.has_markers[index] = true;
                }
            }
            Content::Text(_) | Content::TokenIds(_) => {}
        }
        marked
    }
}

/// True if any string or key in a value passes the test.
pub(super) fn any_text(value: &Value, test: &impl Fn(&str) -> bool) -> bool {
    match value {
        Value::String(text) => test(text),
        Value::Array(list) => list.iter().any(|element| any_text(element, test)),
        Value::Object(fields) => fields.iter().any(|(key, field)| test(key) || any_text(field, test)),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}
