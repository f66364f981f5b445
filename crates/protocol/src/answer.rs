//! Answers of a replica.

use std::sync::Arc;

use crate::{Partials, RankStep, Tag};

/// The answer of a replica for one conversation.
#[derive(Debug, Clone, PartialEq)]
pub struct ReplicaAnswer {
    /// The piece and the attempt that are answered.
    pub tag: Tag,
    /// Index of the conversation in the request's item.
    pub conversation: usize,
    /// The result.
    pub reply: Reply,
}

/// The result of a conversation on a replica.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// The ranks computed the conversation.
    Computed {
        /// The step that each rank reports, in rank order.
        ranks: Arc<[RankStep]>,
        /// The partial results of the ranks, in the same order.
        partials: Partials,
        /// Number of tokens computed for it. If conversations share a prefix, only one of them counts its tokens.
        tokens: u32,
        /// Number of its tokens that came from the prefix cache.
        reused_tokens: u32,
        /// The partial results at each position of its readout.
        reads: Vec<Partials>,
    },
    /// The conversation could not be computed.
    Failed(String),
    /// The replica did not try, because it is about to leave. It gets no more work in this epoch.
    Declined,
    /// The replica did not try, because its version was rolled back and the gateway still serves it.
    RolledBack,
}
