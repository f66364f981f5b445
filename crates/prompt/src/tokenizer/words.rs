//! A cache of the ids of words, with bounded memory.
//!
//! The library spends most of its time on patterns and offsets, before it reaches its own cache. A word here is the
//! text between two spaces at which [`Slicer`](super::slices::Slicer) may split, so its ids are the same in every text.

use conversation::ItemError;

use crate::cache::{IdsByText, ids_by_text};

/// Token ids by word. Threads can share it.
pub(super) struct WordCache(IdsByText);

const CAPACITY_BYTES: usize = 8 << 20;
const TYPICAL_ENTRY_BYTES: usize = 150;
/// Longer words rarely return.
const MAX_WORD_BYTES: usize = 64;

impl WordCache {
    pub(super) fn new() -> Self {
        Self(ids_by_text(CAPACITY_BYTES, TYPICAL_ENTRY_BYTES))
    }

    /// Returns the ids of all words. Calls `encode` for those that it does not know.
    pub(super) fn encode<'t>(
        &self,
        words: impl Iterator<Item = &'t str>,
        encode: impl Fn(&str) -> Result<Vec<u32>, ItemError>,
    ) -> Result<Vec<u32>, ItemError> {
        let mut ids = Vec::new();
        for word in words {
            if let Some(known) = self.0.get(word) {
                ids.extend_from_slice(&known);
                continue;
            }

            let new = encode(word)?;
            ids.extend_from_slice(&new);
            if word.len() <= MAX_WORD_BYTES {
                self.0.insert(word.into(), new.into());
            }
        }
        Ok(ids)
    }
}
