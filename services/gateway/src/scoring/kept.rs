//! A cache of recent scores, and of scores that are being computed. Trainers repeat a request when a connection breaks,
//! or when one of many conversations has failed. Cached conversations are not computed or charged again, and their
//! scores have the same bits.
//!
//! Each tenant has its own entries. Otherwise the response time would reveal what other tenants have scored.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dispatch::{ComputedScore, TenantId, Version};
use protocol::Readout;
use sha2::{Digest as _, Sha256};
use tokio::sync::oneshot;

/// A cache key: the digest of a tenant, a model and token ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct CacheKey([u8; 32]);

/// The cache of recent scores, with a memory limit.
pub(crate) struct ScoreCache {
    /// Memory limit in bytes. With 0 nothing is cached, and no call waits for another.
    room: usize,
    scores: Mutex<ScoreTable>,
}

#[derive(Default)]
struct ScoreTable {
    /// Conversations that are being computed: the size of the call that computes them, and the calls that wait.
    open: HashMap<CacheKey, (usize, Vec<oneshot::Sender<ComputedScore>>)>,
    /// Recent scores in two generations of half the memory each. When `late` is full it replaces `before`.
    late: HashMap<CacheKey, ComputedScore>,
    before: HashMap<CacheKey, ComputedScore>,
    /// Bytes used by `late`.
    bytes: usize,
}

/// The result of a lookup.
pub(crate) enum CacheLookup {
    /// The score is cached.
    Score(ComputedScore),
    /// Another call is computing the score. The channel closes if that fails.
    Soon(oneshot::Receiver<ComputedScore>),
    /// There is no score, and the caller has to compute it. With a promise, other calls may wait for it.
    Nothing(Option<Promise>),
}

/// The duty to compute a conversation. Other calls wait for the score until this is dropped.
pub(crate) struct Promise {
    kept: Arc<ScoreCache>,
    name: CacheKey,
    /// Boxed, because most promises have no score for most of their time.
    score: Option<Box<ComputedScore>>,
}

/// Memory in bytes for a score with its key, including unused slots of the hash table.
const ENTRY_BYTES: usize = 2 * size_of::<(CacheKey, ComputedScore)>();
/// Number of token ids that are hashed at a time.
const BLOCK: usize = 64;

// === impl CacheKey ===

impl CacheKey {
    pub(crate) fn new(tenant: &TenantId, model: &str, ids: &[u32]) -> Self {
        let mut digest = Sha256::new();
        for part in [tenant.as_str(), model] {
            digest.update((part.len() as u64).to_le_bytes());
            digest.update(part);
        }
        let mut bytes = [0; size_of::<u32>() * BLOCK];
        for block in ids.chunks(BLOCK) {
            for (place, id) in bytes.as_chunks_mut().0.iter_mut().zip(block) {
                *place = id.to_le_bytes();
            }
            digest.update(&bytes[..size_of_val(block)]);
        }
        Self(digest.finalize().into())
    }

    /// Extends the key by what is read of the conversation.
    pub(crate) fn with_readout(self, readout: &Readout) -> Self {
        if *readout == Readout::default() {
            return self;
        }
        let mut digest = Sha256::new_with_prefix(self.0);
        digest.update([readout.kind as u8]);
        readout.positions.iter().for_each(|position| digest.update(position.to_le_bytes()));
        Self(digest.finalize().into())
    }
}

// === impl ScoreCache ===

impl ScoreCache {
    /// Creates a cache with this memory limit in bytes.
    pub(crate) fn new(room: usize) -> Self {
        Self { room, scores: Mutex::default() }
    }

    /// Returns true if the cache is enabled.
    pub(crate) fn is_used(&self) -> bool {
        self.room > 0
    }

    /// Looks up the score of a conversation for the weights that are served. `together` is the number of conversations
    /// in the call. If another call is computing the score, the caller waits for it only if that call has at most
    /// `most` conversations. The scores of larger calls arrive all at once, and late.
    pub(crate) fn find(
        self: &Arc<Self>,
        name: CacheKey,
        served: Option<&Version>,
        together: usize,
        most: usize,
    ) -> CacheLookup {
        let mut scores = self.lock();
        let kept = scores.late.get(&name).or_else(|| scores.before.get(&name));
        let is_served = |score: &&ComputedScore| {
            let served = served.map(|version| (version.generation, &version.fingerprint));
            served == Some((score.stamp.generation, &score.fingerprint))
        };
        if let Some(score) = kept.filter(is_served) {
            return CacheLookup::Score(score.clone());
        }
        match scores.open.get_mut(&name) {
            Some((others, waiting)) if *others <= most => {
                let (tell, told) = oneshot::channel();
                waiting.push(tell);
                CacheLookup::Soon(told)
            }
            Some(_) => CacheLookup::Nothing(None),
            None => {
                scores.open.insert(name, (together, Vec::new()));
                CacheLookup::Nothing(Some(Promise { kept: Arc::clone(self), name, score: None }))
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, ScoreTable> {
        self.scores.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl Promise ===

impl Promise {
    /// Sets the score. It is cached and sent to waiting calls when the promise is dropped.
    pub(crate) fn keep(&mut self, score: &ComputedScore) {
        self.score = Some(Box::new(score.clone()));
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        let mut scores = self.kept.lock();
        let (_, waiting) = scores.open.remove(&self.name).unwrap_or_default();
        let Some(score) = self.score.take() else { return };
        for tell in waiting {
            // ignore callers that have gone
            let _ = tell.send((*score).clone());
        }
        let others = size_of_val(&*score.outputs.others) * (1 + score.reads.len());
        let bytes = ENTRY_BYTES + others + size_of_val(&*score.reads);
        if scores.bytes + bytes > self.kept.room / 2 {
            scores.before = std::mem::take(&mut scores.late);
            scores.bytes = 0;
        }
        scores.bytes += bytes;
        scores.late.insert(self.name, *score);
    }
}

#[cfg(test)]
mod tests;
