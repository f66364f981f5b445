//! The versions of the reader that have made some scores. Neither a fingerprint nor a digest tells them.
//!
//! A file has several if a later release has continued it, or if its client and gateways were of different releases.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::identity::RewardIdentity;

/// A set of versions of the reader. Records have its [fields](Self::FIELDS) among their own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "StoredReaders", into = "StoredReaders")]
pub struct Readers(BTreeSet<u32>);

/// The file format.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct StoredReaders {
    /// The latest version. Releases up to 0.7.0 read only this, and continue no file of a later reader.
    reader: u32,
    /// All versions, if there are several.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    readers: BTreeSet<u32>,
}

// === impl Readers ===

impl Readers {
    /// The names of its fields in a record.
    pub const FIELDS: [&str; 2] = ["reader", "readers"];

    /// Returns the reader of this program.
    pub fn current() -> Self {
        conversation::READER_VERSION.into()
    }

    /// Adds the reader of the gateway that serves a reward. A client and its gateway each do a part of the reading.
    #[must_use]
    pub fn with_gateway(mut self, reward: Option<&RewardIdentity>) -> Self {
        self.0.extend(reward.and_then(RewardIdentity::reader));
        self
    }

    /// Adds other readers. Returns true if one of them is new.
    pub fn merge(&mut self, other: &Self) -> bool {
        let count = self.0.len();
        self.0.extend(&other.0);
        self.0.len() > count
    }

    /// Returns true if there are several.
    pub fn is_mixed(&self) -> bool {
        self.0.len() > 1
    }
}

impl From<u32> for Readers {
    fn from(version: u32) -> Self {
        Self([version].into())
    }
}

impl FromIterator<Self> for Readers {
    fn from_iter<I: IntoIterator<Item = Self>>(sets: I) -> Self {
        Self(sets.into_iter().flat_map(|readers| readers.0).collect())
    }
}

impl From<StoredReaders> for Readers {
    fn from(stored: StoredReaders) -> Self {
        Self(stored.readers.into_iter().chain([stored.reader]).collect())
    }
}

impl From<Readers> for StoredReaders {
    fn from(readers: Readers) -> Self {
        let reader = readers.0.last().copied().unwrap_or_default();
        Self { reader, readers: if readers.is_mixed() { readers.0 } else { BTreeSet::new() } }
    }
}

impl fmt::Display for Readers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(u32::to_string)).join(" and "))
    }
}
