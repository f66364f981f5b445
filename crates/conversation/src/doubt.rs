//! Inputs whose form allows two readings. Each gets the usual one, because a refusal would end trainings on ordinary
//! text, and the user is told how to get the other.

use std::sync::atomic::{AtomicU32, Ordering};

/// A reading that may not be the intended one.
#[derive(Debug, Clone, Copy)]
pub enum Doubt {
    /// A text keeps a token of unknown meaning that may be a policy's end token.
    UnknownEndToken,
    /// A response loses an end token that may be a word of its last sentence.
    QuotedEndToken,
    /// A prompt without special tokens is read as turns.
    PromptAsTurns,
    /// A prompt with the labels of turns is read as one message.
    PromptAsMessage,
    /// A response that looks like the JSON of messages is read as text.
    MessagesAsText,
    /// A rendered text is read as it is, although the model does not know its template.
    ForeignTemplate,
    /// Items that may be levels are read as criteria.
    LevelsAsCriteria,
    /// Numbers that may be weights stay in the criteria of a judge's file.
    WeightsAsText,
    /// The highest level of a rating describes a bad response.
    ReversedLevels,
}

impl Doubt {
    /// Logs a warning, once in the life of the process.
    pub fn warn_once(self) {
        static WARNED: AtomicU32 = AtomicU32::new(0);

        let bit = 1 << self as u32;
        if WARNED.fetch_or(bit, Ordering::Relaxed) & bit == 0 {
            tracing::warn!("{}", self.message());
        }
    }

    fn message(self) -> &'static str {
        match self {
            Self::UnknownEndToken => {
                "a response or document ends with a special token, which the model reads as in transformers: if this \
                 is the policy's end token, decode with skip_special_tokens=True"
            }
            Self::QuotedEndToken => {
                "an end token after a space is removed from a response: if it is part of the answer, give the \
                 response as a message"
            }
            Self::PromptAsTurns => {
                "a prompt is split into turns at the names of roles: if it is one message, give it as a list of messages"
            }
            Self::PromptAsMessage => {
                "a prompt with text after the assistant's label is read as one user message: if it is the policy's \
                 rendered prompt, give it as a list of messages"
            }
            Self::MessagesAsText => {
                "a response that looks like messages in JSON is read as text: if the policy has not written it so, give \
                 it as a list"
            }
            Self::ForeignTemplate => {
                "a text has the markers of a template that the model does not know, so its score means little: give it \
                 as messages, or add template=own to the address"
            }
            Self::LevelsAsCriteria => {
                "each item of a rubric is read as a criterion of its own: if they are levels of one scale, give an \
                 object with text and levels; if not, set rubric.lines = \"criteria\" in the judge's file"
            }
            Self::WeightsAsText => {
                "the numbers in the judge's criteria are read as text: if they are weights, give each criterion a text \
                 and a weight; if not, set rubric.lines = \"text\""
            }
            Self::ReversedLevels => {
                "the last level of a rating gets the highest reward, but describes a bad response: reorder the \
                 levels, or give each a value"
            }
        }
    }
}
