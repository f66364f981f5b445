//! Finds the results of tools in the templates that give them no role: the assistant continues right after them.

use crate::Role;
use crate::special_tokens::strip_end_tokens;

/// The tokens around a result, of Mistral and DeepSeek.
pub(super) const RESULT_TOKENS: [(&str, &str); 2] =
    [("[TOOL_RESULTS]", "[/TOOL_RESULTS]"), ("<｜tool▁output▁begin｜>", "<｜tool▁output▁end｜>")];

// older templates of DeepSeek have these around all results of a turn
const LIST_OPEN: &str = "<｜tool▁outputs▁begin｜>";
const LIST_CLOSE: &str = "<｜tool▁outputs▁end｜>";

/// Splits a turn of the assistant at the results that follow its end token. Other turns stay whole.
pub(super) fn split_inline_results(role: Role, content: &str) -> Vec<(Role, &str)> {
    let tokens = RESULT_TOKENS.iter().find(|(open, _)| role == Role::Assistant && content.contains(open));
    let Some((open, close)) = tokens else { return vec![(role, content)] };

    let mut turns = Vec::new();
    let mut rest = content;
    while let Some((before, after)) = rest.split_once(open) {
        let before = before.trim_end_matches(LIST_OPEN);
        let call = strip_end_tokens(before);
        if call.len() < before.len() {
            turns.push((role, call));
        } else if turns.is_empty() || !before.trim().is_empty() {
            // the policy has written the token itself
            break;
        }

        let (result, after) = after.split_once(close).unwrap_or((after, ""));
        turns.push((Role::Tool, result.trim()));
        rest = after.trim_start_matches(LIST_CLOSE);
    }

    if !rest.is_empty() {
        turns.push((role, rest));
    }
    turns
}
