//! Refuses a model, or warns, where its files leave the read position in doubt. transformers' classifier skips padding at
//! the end, so the pad token of training decides whether the token that ends a conversation is read.

use architecture::{Output, heads};
use checkpoint::Checkpoint;
use prompt::{LastToken, Sources, TokenRules};

use crate::error::{Error, Result};
use crate::scoring_head::ScoringHead;

const PAD_TOKEN_ADVICE: &str = "name the pad token of its training as pad_token_id in a config.json beside the weights";

/// Returns a warning if the head may have been trained at another token than the one that is read.
///
/// # Errors
/// If no file says at which of two tokens the score is read.
pub(crate) fn check_padding(
    checkpoint: &Checkpoint,
    head: &ScoringHead,
    output: Output,
    sources: &Sources,
    rules: &TokenRules,
) -> Result<Option<String>> {
    let Some(selected) = head.selected()? else { return Ok(None) };
    let adapter = checkpoint.adapter.as_ref();
    let path = adapter.map_or(&checkpoint.config, |adapter| &adapter.folder);
    let has_lost_tokenizer = adapter.is_some_and(|files| files.training_args.is_some() && !files.has_tokenizer());

    let warning = match rules.last_token() {
        LastToken::Padding if selected.is_guess => {
            return Err(Error::in_file(&checkpoint.config, unknown_class_message(head)));
        }
        // The head of a backbone is not used, and a new one gets a pad token.
        _ if output != Output::Score => None,
        LastToken::MaybePadding if has_lost_tokenizer => {
            return Err(Error::in_file(path, lost_tokenizer_message()));
        }
        LastToken::MaybePadding => Some(no_pad_token_message()),
        _ if *selected.head == heads::LINEAR && overrules_pad_token(head, sources, rules) => {
            Some(two_pad_tokens_message())
        }
        _ => None,
    };
    Ok(warning.map(|warning| format!("{}: {warning}", path.display())))
}

/// Returns true if the base names a pad token, and that of the adapter's tokenizer leads to another read position.
fn overrules_pad_token(head: &ScoringHead, sources: &Sources, rules: &TokenRules) -> bool {
    if !sources.pads_by_tokenizer || head.field("pad_token_id").is_none() {
        return false;
    }
    let base_rules = TokenRules::read(&Sources { pads_by_tokenizer: false, ..sources.clone() });
    base_rules.is_ok_and(|base_rules| base_rules.last_token() != rules.last_token())
}

fn unknown_class_message(head: &ScoringHead) -> String {
    format!(
        "the class {} is not known, and conversations end with the padding token, so the files do not say at which \
         token the score is read: pass --reward-head linear to read it before the padding, as transformers' \
         classifier does, or --reward-head last_token",
        head.class().unwrap_or_default()
    )
}

fn lost_tokenizer_message() -> String {
    format!(
        "the adapter's tokenizer is missing, and its pad token decides at which token the score is read: put back the \
         tokenizer's files that the trainer has saved, {PAD_TOKEN_ADVICE}, or pass --reward-head last_token"
    )
}

fn no_pad_token_message() -> String {
    format!(
        "no pad_token_id is known, so the score is read at the last token; a model that was padded with this token was \
         trained at the one before: {PAD_TOKEN_ADVICE}, or confirm with --reward-head last_token"
    )
}

fn two_pad_tokens_message() -> String {
    format!(
        "the pad token of the adapter's tokenizer decides the read position, although the base has another \
         pad_token_id: to confirm or change that, {PAD_TOKEN_ADVICE}"
    )
}
