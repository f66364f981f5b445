//! Keys of the registry, which are paths of short segments, and prefixes of keys.

use std::fmt;

/// Maximum length of a key, in bytes.
pub const MAX_KEY_BYTES: usize = 255;

/// A key of the registry, such as `replicas/a/ranks/0`: segments of ASCII letters, digits and `-_.:@=+`, joined by `/`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(String);

/// A prefix that matches all keys below a folder, or all keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Prefix(String);

/// A text that is not a valid key.
#[derive(Debug, thiserror::Error)]
#[error("{text:?} is not a valid key: it {reason}")]
pub struct InvalidKey {
    text: String,
    /// The reason, as the end of a sentence.
    reason: String,
}

// === impl Key ===

impl Key {
    /// Parses a key.
    ///
    /// # Errors
    /// If the text is empty or too long, if a segment is empty, or if it contains another character.
    pub fn new(text: impl Into<String>) -> Result<Self, InvalidKey> {
        let text = text.into();
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "/-_.:@=+".contains(c);

        let reason = if text.len() > MAX_KEY_BYTES {
            format!("is longer than {MAX_KEY_BYTES} bytes")
        } else if text.split('/').any(str::is_empty) {
            "has an empty segment".to_owned()
        } else if let Some(forbidden) = text.chars().find(|c| !is_allowed(*c)) {
            format!("holds {forbidden:?}")
        } else {
            return Ok(Self(text));
        };
        Err(InvalidKey { text, reason })
    }

    /// Appends segments to this key.
    ///
    /// # Errors
    /// Those of [`Key::new`].
    pub fn join(&self, rest: impl fmt::Display) -> Result<Self, InvalidKey> {
        Self::new(format!("{self}/{rest}"))
    }

    /// Returns the key as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the segments of the key.
    pub fn segments(&self) -> impl Iterator<Item = &str> {
        self.0.split('/')
    }

    /// Returns the prefix of all keys below this one, without the key itself.
    pub fn below(&self) -> Prefix {
        Prefix(format!("{self}/"))
    }

    /// Returns the prefix of all keys in the same folder.
    pub fn folder(&self) -> Prefix {
        Prefix(self.0.rfind('/').map_or_else(String::new, |slash| self.0[..=slash].to_owned()))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::str::FromStr for Key {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        Self::new(text)
    }
}

// === impl Prefix ===

impl Prefix {
    /// Returns the prefix that matches every key.
    pub fn all() -> Self {
        Self(String::new())
    }

    /// Returns true if the key has this prefix.
    pub fn contains(&self, key: &Key) -> bool {
        key.0.starts_with(&self.0)
    }

    /// Returns the prefix as text: empty, or ending in a slash.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
