//! Splits a text into words like scikit-learn's `CountVectorizer`: lower-cased sequences of at least two letters,
//! digits and underscores (`(?u)\b\w\w+\b`). Punctuation and single letters are dropped.
//!
//! Searching a large data set spends most of its time here. A text is first copied in lower case, with a space for
//! every character that is not part of a word. Compilers turn this code into vector instructions. Then the words are
//! hashed, eight bytes at a time.

use std::ops::Range;

use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup};

/// The words of a text. The memory is reused for the next text.
#[derive(Debug, Default)]
pub(crate) struct Words {
    /// The lower-cased text with spaces between the words, and [`CHUNK_BYTES`] spaces at the end.
    text: Vec<u8>,
}

/// A word of a text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HashedWord {
    /// Hash of the word. Different words can have the same hash.
    pub(crate) hash: u64,
    /// Position of the word in the lower-cased text.
    pub(crate) range: Range<usize>,
}

/// Number of bytes that are processed together.
const CHUNK_BYTES: usize = 8;
const BLANK: u8 = b' ';
const BLANK_CHUNK: u64 = u64::from_le_bytes([BLANK; CHUNK_BYTES]);
const LOW_BITS: u64 = u64::from_le_bytes([0x01; CHUNK_BYTES]);
const HIGH_BITS: u64 = u64::from_le_bytes([0x80; CHUNK_BYTES]);

// === impl Words ===

impl Words {
    /// Replaces the words with those of another text.
    pub(crate) fn read(&mut self, text: &str) {
        self.text.clear();
        // these are the only letters whose lower case depends on their neighbours or has two characters
        if !text.is_ascii() && (text.contains('Σ') || text.contains('İ')) {
            self.append(&text.to_lowercase());
        } else {
            self.append(text);
        }
        self.text.extend([BLANK; CHUNK_BYTES]);
    }

    /// Appends a text in lower case. ASCII is processed in long runs.
    fn append(&mut self, mut text: &str) {
        loop {
            let ascii = text.bytes().position(|byte| !byte.is_ascii()).unwrap_or(text.len());
            self.text.extend(text[..ascii].bytes().map(lower_ascii));

            let mut others = text[ascii..].chars();
            let Some(char) = others.next() else { return };
            match lower_char(char) {
                Some(char) => self.text.extend(char.encode_utf8(&mut [0; 4]).bytes()),
                None => self.text.push(BLANK),
            }
            text = others.as_str();
        }
    }

    /// Returns the words in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = HashedWord> {
        let mut position = 0;
        let next = move || {
            let word = self.word_at(position)?;
            position = word.range.end + 1;
            Some(word)
        };
        // words of a single letter are dropped
        std::iter::from_fn(next).filter(move |word| word.range.len() > self.letter_bytes(word.range.start))
    }

    /// Returns the length in bytes of the letter at a position.
    fn letter_bytes(&self, start: usize) -> usize {
        self.text[start].leading_ones().max(1) as usize
    }

    /// Returns the word at a position, which is empty if there is a space; `None` at the end of the text.
    fn word_at(&self, start: usize) -> Option<HashedWord> {
        let mut position = start;
        let mut hash = 0;
        loop {
            let chunk = u64::from_le_bytes(*self.text.get(position..)?.first_chunk()?);
            let blanks = zero_bytes(chunk ^ BLANK_CHUNK);
            if blanks != 0 {
                let length = blanks.trailing_zeros() / 8;
                let rest = chunk & !(u64::MAX << (8 * length));
                return Some(HashedWord { hash: mix(hash ^ rest), range: start..position + length as usize });
            }

            hash = mix(hash ^ chunk);
            position += CHUNK_BYTES;
        }
    }

    /// Returns the lower-cased text of a word.
    pub(crate) fn text(&self, word: &Range<usize>) -> &[u8] {
        &self.text[word.clone()]
    }
}

/// Lower-cases an ASCII byte. Bytes that cannot be in a word become spaces.
fn lower_ascii(byte: u8) -> u8 {
    if byte.is_ascii_alphanumeric() | (byte == b'_') { byte.to_ascii_lowercase() } else { BLANK }
}

/// Lower-cases a letter or number beyond ASCII; `None` for other characters. Rust's `is_alphanumeric` also accepts some
/// combining marks, which Python's `\w` does not match.
fn lower_char(char: char) -> Option<char> {
    let category = CodePointMapData::<GeneralCategory>::new().get(char);
    let in_words = [GeneralCategoryGroup::Letter, GeneralCategoryGroup::Number];
    if in_words.iter().any(|group| group.contains(category)) { char.to_lowercase().next() } else { None }
}

/// Sets the highest bit of each byte that is zero. Only the first of these bits is reliable.
fn zero_bytes(chunk: u64) -> u64 {
    chunk.wrapping_sub(LOW_BITS) & !chunk & HIGH_BITS
}

/// Mixes the bits, so that each depends on all others.
fn mix(bits: u64) -> u64 {
    let product = u128::from(bits ^ 0x9e37_79b9_7f4a_7c15) * 0xd6e8_feb8_6659_fd93;
    (product >> 64) as u64 ^ product as u64
}

#[cfg(test)]
mod tests;
