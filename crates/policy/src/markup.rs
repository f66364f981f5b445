//! Splits the text of a template into units: special tokens, words and single characters.

use std::iter;

use prompt::ChatFiles;

/// Finds the special tokens of a policy: the added tokens, and names in brackets, which some templates use instead.
pub(crate) struct Markup {
    /// The longest come first.
    tokens: Vec<String>,
}

impl Markup {
    pub(crate) fn new(files: &ChatFiles, literals: &str) -> Self {
        let added = files.added_tokens.values().filter(|token| literals.contains(*token));
        let mut tokens: Vec<_> =
            added.chain(files.named_tokens.values()).filter(|token| is_token(token)).cloned().collect();
        tokens.sort_by_key(|token| std::cmp::Reverse(token.len()));
        Self { tokens }
    }

    /// Returns the units of a text, each with its position.
    pub(crate) fn units<'t>(&self, text: &'t str) -> Vec<(usize, &'t str)> {
        let mut units = Vec::new();
        let mut start = 0;
        while let Some(length) = self.unit_length(&text[start..]) {
            units.push((start, &text[start..start + length]));
            start += length;
        }
        units
    }

    /// Returns the special tokens of a text, each with its position.
    pub(crate) fn tokens<'t>(&self, text: &'t str) -> Vec<(usize, &'t str)> {
        self.units(text).into_iter().filter(|(_, unit)| is_token(unit)).collect()
    }

    /// Returns the units with which both texts start.
    pub(crate) fn common_start<'t>(&self, text: &'t str, other: &str) -> &'t str {
        &text[..equal_bytes(self.units(text).iter(), self.units(other).iter())]
    }

    /// Returns the units with which both texts end.
    pub(crate) fn common_end<'t>(&self, text: &'t str, other: &str) -> &'t str {
        &text[text.len() - equal_bytes(self.units(text).iter().rev(), self.units(other).iter().rev())..]
    }

    fn unit_length(&self, text: &str) -> Option<usize> {
        let first = text.chars().next()?;
        if let Some(token) = self.tokens.iter().find(|token| text.starts_with(*token)) {
            return Some(token.len());
        }
        if first.is_alphanumeric() {
            return Some(text.find(|next: char| !next.is_alphanumeric()).unwrap_or(text.len()));
        }
        Some(bracketed_length(text).unwrap_or(first.len_utf8()))
    }
}

/// Returns the length of the `<name>` or `[name]` with which a text starts.
fn bracketed_length(text: &str) -> Option<usize> {
    let name = text.strip_prefix(['<', '['])?;
    let length = name.find(|next: char| !next.is_alphanumeric() && !"|｜_▁/:-".contains(next))?;
    (length > 0 && name[length..].starts_with(['>', ']'])).then_some(length + 2)
}

/// False for a word, a single character and whitespace.
fn is_token(unit: &str) -> bool {
    unit.chars().count() > 1 && !unit.chars().all(|next| next.is_alphanumeric() || next.is_whitespace())
}

fn equal_bytes<'a, I: Iterator<Item = &'a (usize, &'a str)>>(units: I, others: I) -> usize {
    iter::zip(units, others).take_while(|(unit, other)| unit.1 == other.1).map(|(unit, _)| unit.1.len()).sum()
}
