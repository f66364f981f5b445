//! Finds the conversations that have lost their whole question to truncation. Their scores ignore what was asked.

use conversation::{Input, ItemError, TextKind, Truncate, find_question_end};

use super::Encoder;
use super::render::RenderedText;
use super::tokenize::LONG_TEXT_BYTES;
use crate::{Encoded, Options};

impl Encoder {
    /// Names the loss in each such conversation. `texts` are the rendered conversations.
    pub(super) fn name_truncated_questions(
        &self,
        input: &Input,
        options: &Options,
        items: &mut [Result<Encoded, ItemError>],
        texts: &[RenderedText<'_>],
    ) {
        let is_truncated = items.iter().flatten().any(|encoded| encoded.truncated_from.is_some());
        if options.truncate != Truncate::Left || !is_truncated {
            return;
        }
        let reading = options.messages.reading();
        let parsed = input.parse_text(reading);
        let Some(rollout) = parsed.as_ref().unwrap_or(input).rollout(0, reading.format) else { return };

        for (item, text) in items.iter_mut().zip(texts) {
            if let (Ok(encoded), Ok(text)) = (item, text)
                && let Some(question_end) = find_question_end(text, rollout.prompt)
                && self.is_cut_after(question_end, text, encoded) == Some(true)
            {
                encoded.unread.insert(TextKind::TruncatedQuestion);
            }
        }
    }

    /// True if truncation has removed a text up to this place. It counts the tokens on the cheaper side of the place.
    fn is_cut_after(&self, place: usize, text: &str, encoded: &Encoded) -> Option<bool> {
        let removed = encoded.truncated_from? - encoded.ids.len();
        let kept = encoded.ids.len() - self.tokenizer.count_leading_bos(&encoded.ids);
        let (before, after) = text.split_at(place);

        // a text has no more tokens than bytes, which decides most cases
        if after.len() < kept {
            return Some(false);
        }
        if before.len() <= removed {
            return Some(true);
        }

        // a long text is not read in full, so more tokens are removed than were counted
        if text.len() > LONG_TEXT_BYTES || after.len() < before.len() {
            return Some(self.count_tokens(after, kept).is_none_or(|tokens| tokens >= kept));
        }
        Some(self.count_tokens(before, removed)? <= removed)
    }

    /// Counts the tokens other than BOS, until there are more than `limit`.
    fn count_tokens(&self, text: &str, limit: usize) -> Option<usize> {
        let ids = self.encode_as_written(text, limit, &|| true).ok()?;
        Some(ids.len() - self.tokenizer.count_leading_bos(&ids))
    }
}
