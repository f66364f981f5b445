//! The last stage of the encoder: applies the BOS rule, appends the end tokens, enforces the limit, and checks that the
//! model can score the ids.

use conversation::{Guesses, ItemError, ItemErrorKind, Truncate, Unread};

use super::Encoder;
use crate::{Bos, Encoded, Options, Pooling};

impl Encoder {
    /// Completes the ids of a tokenized text. `end_ids` are the tokens that the tokenizer appends to it.
    pub(super) fn finish_tokenized(
        &self,
        mut ids: Vec<u32>,
        end_ids: &[u32],
        options: &Options,
    ) -> Result<Encoded, ItemError> {
        let bos = self.apply_bos_rule(&mut ids);

        // the final token is removed and appended with the end tokens, so that truncation keeps it
        let final_id = self.final_token.as_ref().map(|token| token.id);
        ids.pop_if(|last| self.final_token.as_ref().is_some_and(|token| token.replaces(*last)));
        self.finish(ids, &[end_ids, final_id.as_slice()].concat(), bos, options)
    }

    /// Checks the ids of [`Content::TokenIds`](conversation::Content::TokenIds). Only truncation changes them.
    pub(super) fn finish_token_ids(&self, ids: &[u32], options: &Options) -> Result<Encoded, ItemError> {
        if ids.is_empty() {
            return Err(ItemErrorKind::NoTokenIds.at("token_ids"));
        }
        self.finish(ids.to_vec(), &[], Bos::Unchanged, options)
    }

    pub(super) fn apply_bos_rule(&self, ids: &mut Vec<u32>) -> Bos {
        let Some((bos_id, wanted)) = self.bos_rule().id_and_count() else { return Bos::NotUsed };
        match self.tokenizer.count_leading_bos(ids) {
            count if count < wanted => {
                ids.splice(..0, std::iter::repeat_n(bos_id, wanted - count));
                Bos::Added
            }
            count if count == wanted => Bos::Kept,
            count => {
                let removed = count - wanted;
                ids.drain(..removed);
                Bos::Deduplicated { removed }
            }
        }
    }

    /// Appends `end_ids`, then checks the ids against the vocabulary, the limit and the positions to read.
    pub(super) fn finish(
        &self,
        mut ids: Vec<u32>,
        end_ids: &[u32],
        bos: Bos,
        options: &Options,
    ) -> Result<Encoded, ItemError> {
        ids.extend(end_ids);
        if ids.is_empty() {
            return Err(ItemErrorKind::Empty("the tokenized conversation").into());
        }
        self.check_vocabulary(&ids)?;

        let truncated_from = self.enforce_limit(&mut ids, end_ids.len(), options)?;
        self.check_read_positions(&ids)?;
        Ok(Encoded { ids, bos, truncated_from, unread: Unread::default(), guesses: Guesses::default() })
    }

    pub(super) fn check_vocabulary(&self, ids: &[u32]) -> Result<(), ItemError> {
        if let Some(vocab_size) = self.vocab_size
            && let Some(index) = ids.iter().position(|id| *id >= vocab_size)
        {
            return Err(ItemErrorKind::TokenId { id: ids[index], vocab_size }.at(format!("token_ids[{index}]")));
        }
        Ok(())
    }

    /// Truncates ids that exceed the limit, but keeps their BOS token and their `end_tokens` last ids. Returns their
    /// former number if it has removed any.
    fn enforce_limit(
        &self,
        ids: &mut Vec<u32>,
        end_tokens: usize,
        options: &Options,
    ) -> Result<Option<usize>, ItemError> {
        let tokens = ids.len();
        let Some(limit) = options.max_length.filter(|limit| *limit < tokens) else { return Ok(None) };

        let max_bos_tokens = self.bos_rule().id_and_count().map_or(0, |(_, count)| count);
        let bos_tokens = self.tokenizer.count_leading_bos(ids).min(max_bos_tokens);
        let leaves_content = limit > bos_tokens + end_tokens;
        let first_removed = match options.truncate {
            Truncate::Left if leaves_content => bos_tokens,
            Truncate::Right if leaves_content => limit - end_tokens,
            _ => return Err(ItemErrorKind::TooLong { tokens, limit }.into()),
        };

        let excess = tokens - limit;
        ids.drain(first_removed..first_removed + excess);
        Ok(Some(tokens))
    }

    /// Refuses a conversation that lacks the tokens at which the reward head reads it.
    fn check_read_positions(&self, ids: &[u32]) -> Result<(), ItemError> {
        if !self.response_start.is_empty() && self.find_response_start(ids).is_none() {
            return Err(ItemErrorKind::NoResponse.into());
        }
        if let Pooling::LastStep { id, token } = &self.pooling
            && !ids.contains(id)
        {
            return Err(ItemErrorKind::NoStep(token.clone()).into());
        }
        Ok(())
    }
}
