//! A judge that reasons: it writes a *critique*, then a marker, and then a label.
//!
//! The labels are read where the model has written one, after its own tokens. No text is tokenized again.

use std::sync::Arc;

use conversation::{ItemError, REASONING_TAGS};
use prompt::{Encoder, QuestionEncoder};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::limits::{MAX_CRITIQUE_TOKENS, MAX_LABEL_BYTES};

/// Bytes of a critique that are kept for each token of its limit. Prose has about four.
const KEPT_BYTES_PER_TOKEN: usize = 8;

const READING_ADVICE: &str = ": read `critiques` of `assay score`, with reasoning.keep_critiques in the judge's file";

/// The section `[reasoning]` of a judge's file.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CritiqueSection {
    max_tokens: Option<usize>,
    marker: Option<String>,
    thinking: Option<bool>,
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

/// The reason why a critique has no verdict.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoVerdict {
    /// The limit has ended it. A marker in it may be a quote.
    #[error(
        "the judge has not finished within {0} tokens: raise reasoning.max_tokens, or ask it to end with its verdict"
    )]
    Unfinished(usize),
    /// It lacks the marker.
    #[error("the judge has not written the marker {0:?} outside its thinking{READING_ADVICE}")]
    NoMarker(String),
    /// The last marker opens a quotation, which may be of the response.
    #[error("the judge has only quoted its last {0:?}{READING_ADVICE}")]
    Quoted(String),
    /// Something else than a label alone follows the last marker.
    #[error("the judge has written no label alone after its last {0:?}, where case and spaces count{READING_ADVICE}")]
    NoLabel(String),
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

    /// Returns the number of tokens before the label of a finished critique, which has this `text` and these `ids`.
    ///
    /// # Errors
    /// If it has no marker, or if no label follows the last one.
    pub fn find_verdict(&self, encoder: &Encoder, text: &str, ids: &[u32], labels: &[u32]) -> Result<usize, NoVerdict> {
        let marker_end = self.find_marker_end(text).ok_or_else(|| NoVerdict::NoMarker(self.marker.clone()))?;
        let through_marker = &text[..marker_end];
        // a marker in JSON has quotation marks of its own
        if text[..marker_end - self.stem().len()].ends_with(['"', '“', '\'', '‘']) && !self.marker.contains('"') {
            return Err(NoVerdict::Quoted(self.marker.clone()));
        }

        let decode = |tokens: usize| encoder.decode(&ids[..tokens]).unwrap_or_default();
        let first = Vec::from_iter(0..ids.len()).partition_point(|tokens| !decode(*tokens).starts_with(through_marker));

        // the marker's space may be a token of its own
        for position in (first..ids.len()).take(2) {
            if labels.contains(&ids[position])
                && matches!(decode(position).strip_prefix(through_marker), Some("" | " "))
                && text.get(decode(position + 1).len()..).is_some_and(ends_line)
            {
                return Ok(position);
            }
        }
        Err(NoVerdict::NoLabel(self.marker.clone()))
    }

    /// Finds the last marker. An earlier one may quote the response, and one among the model's thoughts is a draft.
    fn find_marker_end(&self, text: &str) -> Option<usize> {
        let end = text.rfind(self.stem())? + self.stem().len();
        let is_draft = REASONING_TAGS.iter().any(|[_, close]| text[end..].contains(close));
        if is_draft { None } else { Some(end) }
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

/// True if only punctuation and closing tags follow a label in its line. `10` is not the verdict 1, nor `A tie` A.
fn ends_line(after_label: &str) -> bool {
    let line = after_label.lines().next().unwrap_or_default();
    let before_tag = line.split_once("</").map_or(line, |(before, _)| before);
    !before_tag.contains(char::is_alphanumeric)
}

/// Removes case, Markdown's emphasis and invisible characters, which a judge may drop when it repeats a text.
pub(crate) fn simplify(text: &str) -> String {
    let is_dropped = |character| matches!(character, '*' | '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
    text.replace(is_dropped, "").trim().to_lowercase()
}
