//! Prepares conversations for POLAR, whose input has the prompt twice: before the reference and before the response.
//! Source: `RewardModelClient` of InternLM/POLAR (`src/polar/reward_func.py`).
//!
//! - Reference and response keep their first 4,096 tokens, with the BOS token that the client counts for each text.
//! - The prompt keeps its last tokens: half of what 16,384 tokens leave, without those between the parts.
//! - Special tokens are removed from all three.

use conversation::{ItemError, Message};
use serde_json::json;

use crate::config::Config;
use crate::tokenizer::{BosRule, Tokenizer};

/// Maximum number of tokens of the whole input.
const MAX_INPUT_TOKENS: usize = 16_384;
/// Maximum number of tokens of the reference, and of the response.
const MAX_RESPONSE_TOKENS: usize = 4_096;
/// Tokens besides the texts and the separator: two line ends and the reward token.
const OVERHEAD_TOKENS: usize = 3;

/// The text with which the template of POLAR separates the parts.
pub(crate) const SEPARATOR: &str = "<|reward|>";

/// A conversation after the changes that the client of POLAR makes.
pub(crate) struct PreparedConversation {
    pub(crate) messages: Vec<Message>,
    /// Number of tokens that were cut.
    pub(crate) removed_tokens: usize,
}

/// The texts of an input.
#[derive(Clone, Copy)]
struct PolarTexts<'a> {
    prompt: &'a str,
    reference: &'a str,
    response: &'a str,
}

/// True if the chat template is that of POLAR. InternLM2's reward models have the separator too, but their template
/// reads no reference.
pub(crate) fn is_polar_template(config: &Config) -> bool {
    let template = config.template_text();
    template.contains(SEPARATOR) && template.contains("reference")
}

/// Shortens a conversation to at most `max_tokens`, and removes its special tokens. Returns `None` if nothing changes,
/// or if it has no reference.
pub(crate) fn prepare(
    tokenizer: &Tokenizer,
    messages: &[Message],
    max_tokens: usize,
) -> Result<Option<PreparedConversation>, ItemError> {
    let Some((last_message, prompt_messages)) = messages.split_last() else { return Ok(None) };
    let Some(reference) = prompt_messages.last().and_then(|message| string_field(message, "reference")) else {
        return Ok(None);
    };
    let contents: Vec<&str> = prompt_messages.iter().filter_map(|message| string_field(message, "content")).collect();
    let response = string_field(last_message, "content").unwrap_or_default();
    let original = PolarTexts { prompt: &contents.join("\n"), reference, response };

    let (shortened, removed_tokens) = original.shorten(tokenizer, max_tokens)?;
    let prompt = tokenizer.remove_special_tokens(shortened.prompt);
    let reference = tokenizer.remove_special_tokens(shortened.reference);
    let response = tokenizer.remove_special_tokens(shortened.response);
    if prompt == original.prompt && reference == original.reference && response == original.response {
        return Ok(None);
    }

    let messages = vec![
        Message::from_json("messages", json!({ "role": "user", "content": prompt, "reference": reference }))?,
        Message::from_json("messages", json!({ "role": "assistant", "content": response }))?,
    ];
    Ok(Some(PreparedConversation { messages, removed_tokens }))
}

fn string_field<'m>(message: &'m Message, name: &str) -> Option<&'m str> {
    message.fields().get(name)?.as_str()
}

// === impl PolarTexts ===

impl PolarTexts<'_> {
    /// Cuts the texts so that the input has at most `max_tokens`. Also returns the number of tokens that were cut.
    fn shorten(self, tokenizer: &Tokenizer, max_tokens: usize) -> Result<(Self, usize), ItemError> {
        let bos_tokens = usize::from(matches!(tokenizer.bos_rule(), BosRule::One { .. }));
        let separator_tokens = tokenizer.encode(SEPARATOR)?.len();
        let budget = max_tokens.min(MAX_INPUT_TOKENS).saturating_sub(OVERHEAD_TOKENS + separator_tokens);
        if self.surely_fits(budget, bos_tokens) {
            return Ok((self, 0));
        }

        let count_tokens = |text: &str| Ok::<_, ItemError>(tokenizer.encode(text)?.len() + bos_tokens);
        let reference = tokenizer.keep_first_tokens(self.reference, MAX_RESPONSE_TOKENS - bos_tokens)?;
        let response = tokenizer.keep_first_tokens(self.response, MAX_RESPONSE_TOKENS - bos_tokens)?;
        let prompt_budget = budget.saturating_sub(count_tokens(reference)? + count_tokens(response)?) / 2;
        let prompt = if count_tokens(self.prompt)? > prompt_budget {
            tokenizer.keep_last_tokens(self.prompt, prompt_budget)?
        } else {
            self.prompt
        };

        let count_removed = |original: &str, shortened: &str| -> Result<usize, ItemError> {
            if original.len() == shortened.len() {
                return Ok(0);
            }
            Ok(count_tokens(original)?.saturating_sub(count_tokens(shortened)?))
        };
        let removed_tokens = count_removed(self.reference, reference)?
            + count_removed(self.response, response)?
            + 2 * count_removed(self.prompt, prompt)?;
        Ok((Self { prompt, reference, response }, removed_tokens))
    }

    /// True if the lengths in bytes alone show that nothing has to be cut.
    fn surely_fits(self, budget: usize, bos_tokens: usize) -> bool {
        // a token has at least one byte, except for a space that some tokenizers add
        let max_tokens = |text: &str| text.len() + 1 + bos_tokens;
        let reference = max_tokens(self.reference);
        let response = max_tokens(self.response);

        reference.max(response) <= MAX_RESPONSE_TOKENS && reference + response + 2 * max_tokens(self.prompt) <= budget
    }
}

#[cfg(test)]
mod tests;
