//! Encodes pairs as sentence-transformers does for a decoder without a chat template, and for a template with the roles
//! `query` and `document`.

use conversation::{Input, ItemError, ItemErrorKind, Message, Role, Truncate};

use super::pairs::{Pairs, conversation_count};
use super::unread::UnreadCheck;
use super::{Encoder, list_conversations, locate_in_group};
use crate::pair::PairTokens;
use crate::{Batch, Bos, Encoded, Options};

/// Two texts that end with different tokens.
const FILLERS: [&str; 2] = ["0", "1 2 3 4"];

impl Encoder {
    /// Encodes the conversations of an input. Returns `None` for other models, and for an input without messages.
    pub(super) fn encode_for_reranker(
        &self,
        input: &Input,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Option<Batch> {
        if !input.has_messages() {
            return None;
        }
        if let Some(tokens) = &self.decoder_pair {
            return self.encode_joined(tokens, input, options, keep_going);
        }

        let roles = self.template.as_ref()?.pair_roles()?;
        let mut batch = self.run_stages(input, options, keep_going);
        let is_truncated = batch.items.iter().flatten().any(|encoded| encoded.truncated_from.is_some());
        if is_truncated && roles.keeps_suffix && options.truncate == Truncate::Right {
            let suffix = self.template_suffix(input, options);
            batch.items = batch.items.into_iter().map(|item| restore_suffix(item?, &suffix.clone()?)).collect();
        }
        Some(batch)
    }

    /// Tokenizes the texts of each pair apart, and joins their ids.
    fn encode_joined(
        &self,
        tokens: &PairTokens,
        input: &Input,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Option<Batch> {
        let marked = self.mark_forged_tokens(input, options);
        let Pairs { prompt, responses } = match self.find_pairs(&marked.input)? {
            Ok(pairs) => pairs,
            Err(error) => {
                let items = vec![Err(error); conversation_count(input)];
                return Some(Batch { items, tokenized_bytes: 0, prompt_tokens: 0 });
            }
        };

        let query = self.tokenize_content(&self.query_prefix, &prompt, marked.is_strict);
        let encode = |index, response| -> Result<Encoded, ItemError> {
            if !keep_going() {
                return Err(ItemErrorKind::Cancelled.into());
            }
            let document = self.tokenize_response(&marked, index, response)?;
            let (ids, truncated_from) = tokens.join(query.as_ref().map_err(Clone::clone)?, &document, options)?;
            let bos = if tokens.before.is_empty() { Bos::NotUsed } else { Bos::Added };
            Ok(Encoded { truncated_from, ..self.finish(ids, &[], bos, options)? })
        };

        let mut batch = Batch { items: Vec::new(), tokenized_bytes: prompt.len(), prompt_tokens: 0 };
        for (index, response) in responses.into_iter().enumerate() {
            batch.items.push(encode(index, response).map_err(|error| locate_in_group(error, input, index)));
            batch.tokenized_bytes += response.len();
        }
        UnreadCheck { encoder: self, input, options, keep_going }.apply(&mut batch.items, &self.render_pairs(input)?);
        Some(batch)
    }

    /// Returns the ids that the template writes after the texts of a pair. They may contain the system message.
    fn template_suffix(&self, input: &Input, options: &Options) -> Result<Vec<u32>, ItemError> {
        let mut system = list_conversations(input).and_then(|mut all| all.pop()).unwrap_or_default();
        system.retain(|message| matches!(message.role(), Role::System | Role::Developer));

        let mut samples = Vec::new();
        for filler in FILLERS {
            let pair = [Message::new(Role::User, filler), Message::new(Role::Assistant, filler)];
            let variables = input.variables().cloned().unwrap_or_default();
            let sample = Input::messages([&system[..], &pair].concat()).with_variables(variables);
            let mut batch = self.run_stages(&sample, &Options { max_length: None, ..*options }, &|| true);
            samples.push(batch.items.pop().ok_or(ItemErrorKind::EmptyConversation)??.ids);
        }

        let from_end = samples[0].iter().rev().zip(samples[1].iter().rev());
        let shared_tokens = from_end.take_while(|(left, right)| left == right).count();
        Ok(samples[0][samples[0].len() - shared_tokens..].to_vec())
    }
}

/// Writes the suffix of the template over the end of a truncated conversation, because the score is read there.
fn restore_suffix(mut encoded: Encoded, suffix: &[u32]) -> Result<Encoded, ItemError> {
    let Some(tokens) = encoded.truncated_from else { return Ok(encoded) };
    let limit = encoded.ids.len();
    if limit <= suffix.len() {
        return Err(ItemErrorKind::TooLong { tokens, limit }.into());
    }

    encoded.ids[limit - suffix.len()..].copy_from_slice(suffix);
    Ok(encoded)
}
