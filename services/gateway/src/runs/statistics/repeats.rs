//! Recognises conversations that a run has scored before. Unlike the cache of scores, this
//! survives a promotion, and cannot be switched off.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::mem;

use dispatch::TenantId;

use super::ScoredResponse;
use crate::runs::id::RunId;

/// The hashes of recent conversations of all tenants. When `recent` is full it replaces `older`.
#[derive(Default)]
pub(super) struct SeenResponses {
    hasher: RandomState,
    recent: HashSet<u64>,
    older: HashSet<u64>,
}

/// Maximum number of hashes in each of the two sets. Together they take under 5 MB.
pub(super) const MAX_HASHES: usize = 200_000;

// === impl SeenResponses ===

impl SeenResponses {
    /// Remembers the responses. Returns the number of those that were seen before, in this call or an earlier one.
    pub(super) fn count_repeated(&mut self, tenant: &TenantId, run: &RunId, responses: &[ScoredResponse]) -> u64 {
        let scope = self.hasher.hash_one((tenant.as_str(), run));

        let mut repeated = 0;
        for response in responses {
            if self.recent.len() >= MAX_HASHES {
                mem::swap(&mut self.recent, &mut self.older);
                self.recent.clear();
            }

            let hash = scope ^ response.outline.conversation_hash;
            let is_new = self.recent.insert(hash) && !self.older.contains(&hash);
            repeated += u64::from(!is_new);
        }
        repeated
    }
}
