//! The options with which a caller encodes an input.

use conversation::{MessageOptions, Truncate};

/// Options of one call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Options {
    /// Maximum number of tokens of a conversation, including the BOS token.
    pub max_length: Option<usize>,
    /// The side to truncate if a conversation is longer.
    pub truncate: Truncate,
    /// The way in which conversations are read.
    pub messages: MessageOptions,
    /// The token after which scores are read, if the caller names one. It never stays text by default.
    pub step_token: Option<u32>,
    /// True to encode messages as transformers does, also where a reward must not: for scores that are known from there.
    pub is_literal: bool,
}

impl Options {
    /// Returns these options with strict special tokens, if they have them or `is_strict` is true.
    #[must_use]
    pub fn or_strict(mut self, is_strict: bool) -> Self {
        if is_strict {
            self.messages.strict_special_tokens = Some(true);
        }
        self
    }

    /// Returns the options for an input whose reasoning has been dropped. A second drop would cut its answer.
    #[must_use]
    pub fn after_reasoning(mut self) -> Self {
        self.messages.reasoning = None;
        self
    }
}
