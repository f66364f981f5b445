//! Derives the layouts that trainers write beside those that were learned from a template.

use std::iter;

use super::pattern::{Pattern, Piece};
use super::prompt::{DerivedLayouts, PromptForm, Separator};
use super::response::ResponseForm;
use crate::Role;

pub(super) fn derive_layouts(prompt: &PromptForm, response: &ResponseForm) -> DerivedLayouts {
    let mut separators: Vec<_> = prompt.separators.iter().filter_map(without_quotes).collect();
    let mut greeting_heads = Vec::new();

    if let Some([turn_end, user, assistant]) = split_headers(prompt) {
        greeting_heads.extend(prompt.heads.iter().filter_map(|head| replace_end(head, user, assistant)));

        // two answers in a row; gpt-oss writes the same text after its reasoning
        if prompt.has_marker(turn_end) && !response.reasoning_close.contains(prompt.header.trim()) {
            let pattern = Pattern(vec![Piece::Text(prompt.header.clone())]);
            separators.push(Separator { from: Role::Assistant, to: Role::Assistant, pattern });
        }

        // a result after a call of a simulated user
        let results = prompt.separators.iter().filter(|each| each.from == Role::Assistant && each.to == Role::Tool);
        let results =
            results.filter(|each| prompt.has_marker(turn_end) && each.pattern.first_text().starts_with(turn_end));
        separators.extend(results.map(|each| Separator { from: Role::User, ..each.clone() }));
    }

    let known = prompt.separators.iter().chain(&separators);
    let unbroken: Vec<_> = known.filter_map(|separator| without_line_breaks(separator, &prompt.markers)).collect();
    separators.extend(unbroken);

    let known = prompt.separators.iter().chain(&separators);
    let other_ends: Vec<_> = known.flat_map(|separator| with_other_ends(separator, prompt, &response.ends)).collect();
    separators.extend(other_ends);
    DerivedLayouts { greeting_heads, separators }
}

/// Returns the common start of the texts before a question and before an answer, and the rest of each.
///
/// For ChatML these are `<|im_end|>\n<|im_start|>`, `user\n` and `assistant\n`.
fn split_headers(prompt: &PromptForm) -> Option<[&str; 3]> {
    let separator = prompt.separators.iter().find(|each| each.from == Role::Assistant && each.to == Role::User)?;
    let before_question = separator.pattern.first_text();

    let mut characters = iter::zip(before_question.char_indices(), prompt.header.chars());
    let ((common, _), _) = characters.find(|((_, first), second)| first != second)?;
    Some([&before_question[..common], &before_question[common..], &prompt.header[common..]])
}

fn replace_end(pattern: &Pattern, end: &str, replacement: &str) -> Option<Pattern> {
    let mut pieces = pattern.0.clone();
    let Some(Piece::Text(last)) = pieces.last_mut() else { return None };
    *last = [last.strip_suffix(end)?, replacement].concat();
    Some(Pattern(pieces))
}

/// Returns the separator for a tool's result that is no JSON string; `None` if it has no quotation marks.
fn without_quotes(separator: &Separator) -> Option<Separator> {
    let mut pieces = separator.pattern.0.clone();
    if let (Role::Tool, Some(Piece::Text(first))) = (separator.from, pieces.first_mut()) {
        *first = first.strip_prefix('"')?.to_owned();
    }
    if let (Role::Tool, Some(Piece::Text(last))) = (separator.to, pieces.last_mut()) {
        *last = last.strip_suffix('"')?.to_owned();
    }
    changed(separator, pieces)
}

/// Returns the separator without a line break between two markers. Generation stops at the first of them, and some
/// trainers append the second at once.
fn without_line_breaks(separator: &Separator, markers: &[String]) -> Option<Separator> {
    let mut pieces = separator.pattern.0.clone();
    let Some(Piece::Text(text)) = pieces.first_mut() else { return None };
    for first in markers {
        for second in markers {
            *text = text.replace(&format!("{first}\n{second}"), &format!("{first}{second}"));
        }
    }
    changed(separator, pieces)
}

/// Returns the separator before a turn of the environment with each other end token, such as Llama's `<|eom_id|>`.
fn with_other_ends(separator: &Separator, prompt: &PromptForm, ends: &[String]) -> Vec<Separator> {
    let text = separator.pattern.first_text();
    let header = ends.iter().find_map(|end| text.strip_prefix(end)).unwrap_or_default();
    // GLM's end tokens are themselves the headers
    if separator.from != Role::Assistant || separator.to == Role::Assistant || !prompt.has_marker(header) {
        return Vec::new();
    }

    let mut separators = Vec::new();
    for end in ends.iter().filter(|end| !prompt.follows_answers(end.trim_start())) {
        let mut pieces = separator.pattern.0.clone();
        pieces[0] = Piece::Text([end, header].concat());
        separators.extend(changed(separator, pieces));
    }
    separators
}

fn changed(separator: &Separator, pieces: Vec<Piece>) -> Option<Separator> {
    if pieces == separator.pattern.0 { None } else { Some(Separator { pattern: Pattern(pieces), ..*separator }) }
}
