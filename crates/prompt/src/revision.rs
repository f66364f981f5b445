//! Versions the rules that were added after the first fingerprints. If such a rule applies to a model, its scores have
//! changed, so its fingerprint changes too. All other models keep theirs.

use crate::Error;
use crate::config::Sources;
use crate::padding::Endings;
use crate::polar;

/// Returns the later rules that apply to a model, as a part of its fingerprint. It is empty for most models. The
/// vocabulary is not read.
///
/// - `pooling`: the score is read before the end, because conversations end with the pad token. This token is an
///   end-of-sequence token of config.json or of the tokenizer, or the last token that the chat template writes.
/// - `end`: the post-processor appends a token to a text.
/// - `strict`: tokenizer_config.json sets `sanitize_control_tokens`.
/// - `polar`: long texts are shortened as by the client of POLAR.
/// - `tokenizer class`: the type of the model selects another class than the tokenizer's files alone.
///
/// # Errors
/// If a file cannot be read. [`Encoder::new`](crate::Encoder::new) fails for the same files.
pub fn later_rules(sources: &Sources) -> Result<String, Error> {
    let endings = Endings::read(sources)?;
    let padding = endings.config.model.pad_token_id;
    let rules = [
        (padding.is_some_and(|id| endings.is_eos(id) || endings.end_with(id)), " pooling"),
        (!endings.behind.is_empty(), " end"),
        (endings.config.sanitize_control_tokens, " strict"),
        (polar::is_used(&endings.config), " polar"),
        (endings.config.names.is_corrected(endings.file.is_byte_level()), " tokenizer class"),
    ];
    Ok(rules.into_iter().filter(|(applies, _)| *applies).map(|(_, rule)| rule).collect())
}

#[cfg(test)]
pub(crate) mod tests;
