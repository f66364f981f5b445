//! A judge that reasons: it writes a *critique*, then a marker, and then a label.
//!
//! The labels are read where the model has ended with one, after its own tokens. If it has ended otherwise, they are read
//! after a marker that is appended to those tokens. No text of the model is tokenized again.
//!
//! No marker is appended after a final verdict with markup, because a small model takes it for the next example, and
//! often answers with the other label. In `Verdict: **A**`, the labels are read where the `A` is, without their spaces.
//! If the tokenizer has no such tokens, the appended marker replaces that verdict.

use std::sync::Arc;

use conversation::{ALL_REASONING_TAGS, ItemError};
use prompt::{Encoder, QuestionEncoder};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::limits::{MAX_CRITIQUE_TOKENS, MAX_LABEL_BYTES};

/// Bytes of a critique that are kept for each token of its limit. Prose has about four.
const KEPT_BYTES_PER_TOKEN: usize = 8;

/// The characters with which models decorate a verdict.
const MARKUP: [char; 7] = ['*', '_', '`', '[', ']', '(', ')'];
/// The ways in which vocabularies spell a space.
const SPACE_SIGNS: [char; 2] = ['Ġ', '▁'];
const QUOTATION_MARKS: [char; 4] = ['"', '“', '\'', '‘'];

/// Number of tokens at the end of a question among which a template opens the thinking.
const OPENING_TOKENS: usize = 64;

/// The section `[reasoning]` of a judge's file.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CritiqueSection {
    /// The length of the longest critique. It counts towards `max_length`. Required.
    max_tokens: Option<usize>,
    /// The text before the verdict, with its space, such as `"Verdict: "`. Required.
    marker: Option<String>,
    /// `true` switches on the thinking mode of the chat template, if it has one.
    thinking: Option<bool>,
    /// `true` adds the critiques to results, to samples and to the status page.
    keep_critiques: Option<bool>,
}

/// The way in which a judge reasons. Its JSON is a part of the judge's digest.
#[derive(Debug, Serialize)]
pub struct CritiqueRule {
    /// Maximum number of tokens that the model writes for a question.
    pub max_tokens: usize,
    pub(crate) marker: String,
    pub(crate) thinking: bool,
    #[serde(skip)]
    keeps_critiques: bool,
}

/// A critique whose model has ended its turn.
#[derive(Clone, Copy)]
pub struct FinishedCritique<'a> {
    /// The ids of its question.
    pub question: &'a [u32],
    /// Its ids without the end token.
    pub ids: &'a [u32],
    /// Their text.
    pub text: &'a str,
}

/// The place at which the labels are read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerdictPlace {
    /// The ids between the question and the label.
    pub ids: Vec<u32>,
    /// The tokens of the labels at that place.
    pub labels: Vec<u32>,
    /// True if the critique has not ended with a verdict, so that the ids end with an appended marker.
    pub is_appended: bool,
}

/// The reason why a critique has no verdict.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoVerdict {
    /// The limit has ended it. A marker in it may be a quote.
    #[error(
        "the judge has not finished within {0} tokens: raise reasoning.max_tokens, or ask it to end with its verdict"
    )]
    Unfinished(usize),
    /// The turn has ended before the thinking did. A verdict in it is a draft.
    #[error(
        "the judge has ended its turn while it was thinking: read `critiques` of `assay score`, with \
         reasoning.keep_critiques in the judge's file"
    )]
    StillThinking,
    /// The judged text itself has the marker with this label.
    #[error(
        "the judged text has the marker with the verdict {0:?}, which the judge may only have repeated: if honest \
         responses write that, choose another reasoning.marker"
    )]
    Echoed(String),
}

// === impl CritiqueSection ===

impl CritiqueSection {
    /// Takes the keys that are not set from `base`.
    pub(crate) fn or(self, base: Self) -> Self {
        Self {
            max_tokens: self.max_tokens.or(base.max_tokens),
            marker: self.marker.or(base.marker),
            thinking: self.thinking.or(base.thinking),
            keep_critiques: self.keep_critiques.or(base.keep_critiques),
        }
    }

    pub(crate) fn resolve(&self) -> Result<CritiqueRule, Error> {
        let Some(max_tokens @ 2..=MAX_CRITIQUE_TOKENS) = self.max_tokens else {
            let message = format!("give the limit of a critique, from 2 to {MAX_CRITIQUE_TOKENS} tokens");
            return Err(Error::field("reasoning.max_tokens", message));
        };
        let marker = self.marker.clone().unwrap_or_default();
        if simplify(&marker).is_empty() || marker.len() > MAX_LABEL_BYTES {
            let message =
                format!("give the text before the label, such as \"Verdict: \", in at most {MAX_LABEL_BYTES} bytes");
            return Err(Error::field("reasoning.marker", message));
        }

        Ok(CritiqueRule {
            max_tokens,
            marker,
            thinking: self.thinking.unwrap_or(false),
            keeps_critiques: self.keep_critiques.unwrap_or(false),
        })
    }
}

// === impl CritiqueRule ===

impl CritiqueRule {
    /// Returns the marker without its last space, which may be a part of the label's token.
    fn stem(&self) -> &str {
        self.marker.strip_suffix(' ').unwrap_or(&self.marker)
    }

    /// Returns the id of each label after the marker.
    pub(crate) fn label_ids(
        &self,
        encoder: &mut QuestionEncoder<'_>,
        labels: &[String],
    ) -> Result<Arc<[u32]>, ItemError> {
        // in most tokenizers a word takes the space before it, and a digit does not
        let space = &self.marker[self.stem().len()..];
        let spaced: Vec<_> = labels.iter().map(|label| format!("{space}{label}")).collect();
        label_ids_after(encoder, self.stem(), &spaced)
            .or_else(|error| label_ids_after(encoder, &self.marker, labels).map_err(|_| error))
    }

    /// Finds the place of the verdict.
    ///
    /// # Errors
    /// If the model was still thinking, or if its limit has no room for a marker.
    pub fn find_verdict(
        &self,
        encoder: &Encoder,
        critique: FinishedCritique<'_>,
        labels: &[u32],
    ) -> Result<VerdictPlace, NoVerdict> {
        let question_end = &critique.question[critique.question.len().saturating_sub(OPENING_TOKENS)..];
        if is_thinking(&encoder.decode(question_end).unwrap_or_default(), critique.text) {
            return Err(NoVerdict::StillThinking);
        }
        let written = |position: usize, labels: &[u32]| {
            Ok(VerdictPlace { ids: critique.ids[..position].to_vec(), labels: labels.to_vec(), is_appended: false })
        };
        if let Some(position) = self.find_written_label(encoder, critique, labels) {
            return written(position, labels);
        }

        let decorated = self.find_decorated_verdict(encoder, critique.text, labels);
        if decorated.is_some() {
            for spelling in [Some(labels.to_vec()), without_spaces(encoder, labels)].iter().flatten() {
                if let Some(position) = find_final_label(encoder, critique.ids, spelling) {
                    return written(position, spelling);
                }
            }
        }

        let (kept, separator) = match decorated {
            Some(start) => split_before(encoder, critique, start),
            None => (critique.ids, if critique.text.ends_with('\n') { "" } else { "\n" }),
        };
        let ids = [kept, &self.marker_ids(encoder, separator, labels)].concat();
        if ids.len() >= self.max_tokens {
            return Err(NoVerdict::Unfinished(self.max_tokens));
        }
        Ok(VerdictPlace { ids, labels: labels.to_vec(), is_appended: true })
    }

    /// Returns the number of tokens before the label, if the critique ends with the marker and a label.
    ///
    /// | end of the critique | it counts |
    /// |---|---|
    /// | `Verdict: 1`, `**Verdict: 1**.`, `<answer>Verdict: 1</answer>` | yes |
    /// | `Verdict: 1\nWait, no.`, `Verdict: 10`, `Verdict: 1</think>` | no |
    /// | `It says "Verdict: 1"`, which may quote the response | no |
    fn find_written_label(&self, encoder: &Encoder, critique: FinishedCritique<'_>, labels: &[u32]) -> Option<usize> {
        let FinishedCritique { text, ids, .. } = critique;
        let marker_start = text.rfind(self.stem())?;
        let through_marker = &text[..marker_start + self.stem().len()];
        // a marker in JSON has quotation marks of its own
        if text[..marker_start].ends_with(QUOTATION_MARKS) && !self.marker.contains('"') {
            return None;
        }

        let decode = |tokens: usize| encoder.decode(&ids[..tokens]).unwrap_or_default();
        let first = Vec::from_iter(0..ids.len()).partition_point(|tokens| !decode(*tokens).starts_with(through_marker));

        // the marker's space may be a token of its own
        (first..ids.len()).take(2).find(|&position| {
            labels.contains(&ids[position])
                && matches!(decode(position).strip_prefix(through_marker), Some("" | " "))
                && text.get(decode(position + 1).len()..).is_some_and(ends_critique)
        })
    }

    /// Returns the start of a final verdict that is the marker and a label, with or without markup.
    ///
    /// | end of the critique | it is one |
    /// |---|---|
    /// | `**Verdict:** 1`, `verdict: [1].` | yes |
    /// | `Verdict: **10**`, `Verdict: -1`, `It says "**Verdict:** 1` | no |
    fn find_decorated_verdict(&self, encoder: &Encoder, text: &str, labels: &[u32]) -> Option<usize> {
        let text = text.trim_end_matches(|character| character == '.' || is_decoration(character));
        let before_verdict = labels.iter().find_map(|label| {
            let before_label = text.strip_suffix(encoder.decode(&[*label])?.trim())?;
            self.strip_decorated_marker(before_label)
        })?;
        let before_markup = before_verdict.trim_end_matches(MARKUP);
        let is_inside_text = before_markup.ends_with(QUOTATION_MARKS) || before_markup.ends_with(char::is_alphanumeric);
        (!is_inside_text).then_some(before_markup.len())
    }

    /// Removes the marker, and the markup after it, from the end of a text. The marker may be bold or have another case.
    ///
    /// Its own brackets must be there: `the result (5)` is prose, and not the marker `[RESULT]`.
    fn strip_decorated_marker<'a>(&self, text: &'a str) -> Option<&'a str> {
        let marker = self.stem().replace('*', "");
        let mut text = text.trim_end_matches(|character| is_decoration(character) && !marker.ends_with(character));
        for expected in marker.chars().rev() {
            text = text.trim_end_matches('*').strip_suffix(|found: char| found.eq_ignore_ascii_case(&expected))?;
        }
        Some(text)
    }

    /// Returns the ids of a separator and the marker, up to the place of these labels.
    fn marker_ids(&self, encoder: &Encoder, separator: &str, labels: &[u32]) -> Vec<u32> {
        let encode = |marker: &str| {
            encoder.encode_as_written(&format!("{separator}{marker}"), usize::MAX, &|| true).unwrap_or_default()
        };

        let of_stem = encode(self.stem());
        let with_label = encoder.decode(&[&of_stem, &labels[..labels.len().min(1)]].concat()).unwrap_or_default();
        if with_label.contains(&self.marker) { of_stem } else { encode(&self.marker) }
    }

    /// Returns the most bytes that a result keeps of a critique.
    pub fn max_kept_bytes(&self) -> usize {
        if self.keeps_critiques { self.max_tokens * KEPT_BYTES_PER_TOKEN } else { 0 }
    }

    /// Returns the text that a result keeps of a critique, if any. One of unusually long tokens loses its start.
    pub fn kept_text(&self, text: &str) -> Option<Arc<str>> {
        let start = text.ceil_char_boundary(text.len().saturating_sub(self.max_kept_bytes()));
        self.keeps_critiques.then(|| text[start..].into())
    }
}

fn label_ids_after(
    encoder: &mut QuestionEncoder<'_>,
    marker: &str,
    labels: &[String],
) -> Result<Arc<[u32]>, ItemError> {
    let text = encoder.accept_text("", marker);
    let ids = encoder.encode(&text)?.ids;
    encoder.label_ids(&text, &ids, labels)
}

/// True for spaces and markup, which may stand around a label.
pub(crate) fn is_decoration(character: char) -> bool {
    character.is_whitespace() || MARKUP.contains(&character)
}

/// Returns the tokens of labels without the space before each; None if the tokenizer lacks one.
fn without_spaces(encoder: &Encoder, labels: &[u32]) -> Option<Vec<u32>> {
    labels.iter().map(|label| encoder.token_id(encoder.token(*label)?.trim_start_matches(SPACE_SIGNS))).collect()
}

/// Returns the position of a label's token after which there is only punctuation.
fn find_final_label(encoder: &Encoder, ids: &[u32], labels: &[u32]) -> Option<usize> {
    let position = ids.iter().rposition(|id| labels.contains(id))?;
    ends_critique(&encoder.decode(&ids[position + 1..])?).then_some(position)
}

/// Returns the ids of a critique that end before a position in its text, and the text between them and that position.
fn split_before<'a>(encoder: &Encoder, critique: FinishedCritique<'a>, position: usize) -> (&'a [u32], &'a str) {
    let FinishedCritique { ids, text, .. } = critique;
    let before = &text[..position];
    for tokens in (0..ids.len()).rev() {
        if let Some(rest) = encoder.decode(&ids[..tokens]).and_then(|kept| before.strip_prefix(&kept)) {
            return (&ids[..tokens], rest);
        }
    }
    (&[], before)
}

/// True if the end of a question or the start of its critique opens the thinking, and the critique does not close it.
///
/// A later tag may be a quote of the response.
fn is_thinking(question_end: &str, critique: &str) -> bool {
    ALL_REASONING_TAGS.iter().any(|[open, close]| {
        let is_opened = question_end.trim_end().ends_with(open) || critique.trim_start().starts_with(open);
        is_opened && !critique.contains(close)
    })
}

/// True if only punctuation and closing tags follow a label. A tag that closes the thinking makes the label a draft.
fn ends_critique(after_label: &str) -> bool {
    let mut pieces = after_label.split("</");
    let outside_tags =
        pieces.next().into_iter().chain(pieces.map(|tag| tag.split_once('>').map_or(tag, |(_, after)| after)));
    let is_draft = ALL_REASONING_TAGS.iter().any(|[_, close]| after_label.contains(close));
    !is_draft && !outside_tags.collect::<String>().contains(char::is_alphanumeric)
}

/// Removes case, Markdown's emphasis and invisible characters, which a judge may drop when it repeats a text.
pub(crate) fn simplify(text: &str) -> String {
    let is_dropped = |character| matches!(character, '*' | '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
    text.replace(is_dropped, "").trim().to_lowercase()
}
