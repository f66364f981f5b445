//! The results of encoding an input.

use conversation::{Guesses, ItemError, RolloutNotes, Unread};

/// The token ids of one conversation, and the changes that were made to them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encoded {
    /// The ids that the model reads.
    pub ids: Vec<u32>,
    /// The effect of the BOS rule.
    pub bos: Bos,
    /// Number of tokens before truncation, if the ids were truncated. A lower bound for long texts, which are not read
    /// in full.
    pub truncated_from: Option<usize>,
    /// The parts of the conversation that the ids leave out.
    pub unread: Unread,
    /// The readings that come from the text of the conversation.
    pub guesses: Guesses,
}

/// The effect of the BOS rule on one conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bos {
    /// The ids already started with exactly one BOS token.
    Kept,
    /// The ids had no BOS token, and one was added.
    Added,
    /// The ids started with several BOS tokens, and all but one were removed.
    Deduplicated {
        /// Number of tokens that were removed.
        removed: usize,
    },
    /// The model has no BOS rule.
    NotUsed,
    /// The input was token ids, which are not changed.
    Unchanged,
}

/// The result for one input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// One result for each conversation, in order. A group without responses has a single item, the error.
    pub items: Vec<Result<Encoded, ItemError>>,
    /// Bytes of text that went through the tokenizer. The shared start of a group counts once if it ends with an added
    /// token. The part of the prompt after that token is tokenized again with each response.
    pub tokenized_bytes: usize,
    /// Number of tokens at the start of the first conversation that come from its prompt, after the BOS rule; 0 if
    /// unknown.
    pub prompt_tokens: usize,
}

// === impl Encoded ===

impl Encoded {
    /// Adds the names that follow from its rollout.
    pub fn add_notes(&mut self, notes: RolloutNotes) {
        self.unread = self.unread | notes.unread;
        self.guesses = self.guesses | notes.guesses;
    }
}

// === impl Bos ===

impl Bos {
    /// Returns the length that the first `tokens` ids have after the rule was applied.
    pub(crate) fn adjust_length(self, tokens: usize) -> usize {
        match self {
            Self::Added => tokens + 1,
            Self::Deduplicated { removed } => tokens.saturating_sub(removed),
            Self::Kept | Self::NotUsed | Self::Unchanged => tokens,
        }
    }
}
