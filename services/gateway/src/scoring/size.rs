//! The size of an input's work, and its limits. They are the same for every kind of request.
//!
//! The number of tokens is known only afterwards. So an input is refused before the work if its least result is too
//! large, and otherwise its result is measured while it grows.

use std::cell::Cell;

use conversation::{ItemError, ItemErrorKind};
use prompt::Encoder;

use crate::tokenizers::InputCost;

/// The size of an input's work, as far as it is known before anything is rendered.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct InputSize {
    /// Bytes of all sequences. A prompt or a response counts for each sequence that has it.
    pub(super) text_bytes: usize,
    pub(super) longest_text_bytes: usize,
    /// Memory of its parsed tool calls, tools and other JSON.
    pub(super) json_bytes: usize,
    /// Memory that the result takes whatever the tokens are.
    pub(super) min_result_bytes: usize,
    /// Maximum memory that each token adds to it.
    pub(super) bytes_per_token: usize,
}

/// Counts the memory of an input's result while it grows.
#[derive(Default)]
pub(crate) struct ResultMeter {
    bytes: Cell<usize>,
}

/// Memory of a conversation besides its tokens: its answer, and containers.
pub(super) const CONVERSATION_BYTES: usize = 512;
/// Memory of a sequence whose labels are read: the same, and the logits.
pub(super) const QUESTION_BYTES: usize = 1024;
/// Memory of a token.
pub(super) const TOKEN_BYTES: usize = size_of::<u32>();
/// Memory of the position and the score of a step.
pub(super) const STEP_BYTES: usize = 32;

/// Maximum bytes of an input that are rendered at a time, unless one conversation is longer.
pub(super) const MAX_RENDERED_BYTES: usize = 4 << 20;
/// Memory for each rendered byte: the copies that a template makes, and at worst a token.
const MEMORY_PER_RENDERED_BYTE: usize = 8;
/// Memory for each byte of parsed JSON: the copies of the template and of the probe, and the markers.
const MEMORY_PER_JSON_BYTE: usize = 5;

/// Maximum of [`InputSize::text_bytes`]. It limits the time for which an input has a thread.
const MAX_TEXT_BYTES: usize = 512 << 20;
/// Maximum memory of an input's result.
const MAX_RESULT_BYTES: usize = judge::limits::MAX_QUESTIONS_BYTES;

// === impl InputSize ===

impl InputSize {
    /// Returns the size of an input whose conversations only get an error.
    pub(super) fn of_refusal(conversations: usize) -> Self {
        Self { min_result_bytes: conversations * CONVERSATION_BYTES, ..Self::default() }
    }

    /// Refuses an input that is certain to exceed a limit.
    pub(super) fn check(&self) -> Result<(), ItemError> {
        check_limit(self.text_bytes, MAX_TEXT_BYTES, "conversations or questions")?;
        ResultMeter::default().add(self.min_result_bytes)
    }

    /// Returns the time and the memory to reserve. At worst, each byte is a token.
    pub(super) fn cost(&self, encoder: &Encoder) -> InputCost {
        let rendered_bytes = self.text_bytes.min(MAX_RENDERED_BYTES).max(self.longest_text_bytes);
        InputCost {
            bytes: self.text_bytes.max(self.min_result_bytes),
            working_memory: encoder.working_memory(self.longest_text_bytes)
                + rendered_bytes * MEMORY_PER_RENDERED_BYTE
                + self.json_bytes * MEMORY_PER_JSON_BYTE,
            result_memory: MAX_RESULT_BYTES.min(self.min_result_bytes + self.text_bytes * self.bytes_per_token),
        }
    }
}

// === impl ResultMeter ===

impl ResultMeter {
    /// Counts further memory, and fails if the result is then too large.
    pub(super) fn add(&self, bytes: usize) -> Result<(), ItemError> {
        self.bytes.set(self.bytes().saturating_add(bytes));
        check_limit(self.bytes(), MAX_RESULT_BYTES, "tokens and results")
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.get()
    }
}

/// Refuses an item whose parsed JSON takes too much memory.
pub(crate) fn check_json_size(bytes: usize) -> Result<(), ItemError> {
    if bytes <= proto::MAX_ITEM_JSON_BYTES {
        return Ok(());
    }
    let message = format!(
        "the item is too large: its tool calls, tools and other JSON take {} MiB when parsed, and the limit is {} MiB; \
         send fewer values",
        bytes.div_ceil(1 << 20),
        proto::MAX_ITEM_JSON_BYTES >> 20
    );
    Err(ItemErrorKind::TooLarge(message).into())
}

fn check_limit(bytes: usize, limit: usize, content: &str) -> Result<(), ItemError> {
    if bytes <= limit {
        return Ok(());
    }
    let mebibytes = bytes.div_ceil(1 << 20);
    Err(too_large(&format!("its {content} take at least {mebibytes} MiB, and the limit is {} MiB", limit >> 20)))
}

/// Returns the error of an input that exceeds a limit.
pub(super) fn too_large(reason: &str) -> ItemError {
    ItemErrorKind::TooLarge(format!("the item is too large: {reason}; use fewer responses, criteria or steps")).into()
}
