//! Quotes: sentences of a model's makers that a judge's file names by their length and hash, and does not contain.
//!
//! `<quote 74 0123...>` stands for the 74 bytes whose SHA-256 begins with these 32 hex digits. They are searched in the
//! published files, so a card may change anywhere else.

use std::ops::Range;

use serde::Deserialize;
use sha2::{Digest, Sha256};

const OPENING: &str = "<quote ";

/// The section `[published]` of a judge's file: the origin of its quotes.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Publication {
    /// The model on the hub, `owner/name`.
    pub model: String,
    /// A commit of that model that has the quotes, so that later edits do not matter.
    pub revision: Option<String>,
    /// The files of that model that contain the quotes.
    pub files: Vec<String>,
    /// The address of the only file, if its makers keep it outside the hub. The user downloads it.
    pub url: Option<String>,
    /// True if the quoted wording has a place only for the last question and its response.
    #[serde(default)]
    pub(crate) last_exchange: bool,
    /// True if the quoted wording of a rating names its scale, so that a criterion cannot have another one.
    #[serde(default)]
    pub(crate) fixed_scale: bool,
}

/// The placeholder of a quote.
struct Quote {
    place: Range<usize>,
    bytes: usize,
    hash: [u8; 16],
}

impl Quote {
    /// Parses the placeholder that begins at `start`.
    fn parse(text: &str, start: usize) -> Option<Self> {
        let (content, rest) = text[start + OPENING.len()..].split_once('>')?;
        let (bytes, hash) = content.split_once(' ')?;
        let hash = u128::from_str_radix(hash, 16).ok()?.to_be_bytes();
        Some(Self { place: start..text.len() - rest.len(), bytes: bytes.parse().ok()?, hash })
    }

    /// Finds the quoted text. It begins after a character that is no letter or digit.
    fn find<'a>(&self, published: &'a str) -> Option<&'a str> {
        let separators = published.match_indices(|character: char| !character.is_alphanumeric());
        let starts = std::iter::once(0).chain(separators.map(|(index, separator)| index + separator.len()));
        starts
            .filter_map(|start| published[start..].get(..self.bytes))
            .find(|candidate| Sha256::digest(candidate).starts_with(&self.hash))
    }
}

/// True if a text has the placeholder of a quote.
pub(crate) fn has_quotes(text: &str) -> bool {
    text.contains(OPENING)
}

/// Replaces the placeholders of those quotes that a published file contains.
pub(crate) fn fill_quotes(text: &mut String, published: &str) {
    // cards and templates have their prompts in string literals
    let published = published.replace("\\n", "\n").replace("\\\"", "\"").replace("\\'", "'");

    let quotes: Vec<_> = text.rmatch_indices(OPENING).filter_map(|(start, _)| Quote::parse(text, start)).collect();
    for quote in quotes {
        if let Some(found) = quote.find(&published) {
            text.replace_range(quote.place, found);
        }
    }
}
