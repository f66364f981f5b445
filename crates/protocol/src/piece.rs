//! Pieces of work that gateways send to replicas, and the demand that they report.

use std::sync::Arc;
use std::time::Duration;

use crate::{Readout, Tag};

/// Conversations with a common prompt that are sent together. Their tokens fit into one step, unless it is
/// a single conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// The id that answers refer to.
    pub tag: Tag,
    /// The token ids that all conversations start with; may be empty.
    pub prefix: Arc<[u32]>,
    /// The conversations.
    pub tails: Vec<Tail>,
    /// True if the piece goes before others of the same gateway.
    pub urgent: bool,
    /// True if it goes to this replica because the gateway serves the replica's version, and not because its request
    /// names the generation or began with it.
    pub is_for_served: bool,
    /// The name of the adapter to compute with; empty for the model itself.
    pub adapter: Arc<str>,
    /// The tenant whose cached prefixes it may use. Without one, nothing is cached.
    pub tenant: Option<Arc<str>>,
    /// Time after which nobody needs the results, on the clock of the process that holds the piece.
    pub deadline: Duration,
    /// The `traceparent` of the piece's trace; empty if there is none.
    pub traceparent: Arc<str>,
}

/// One conversation of a piece.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tail {
    /// The number of the conversation in the request's item.
    pub conversation: u32,
    /// The token ids after the prefix.
    pub ids: Arc<[u32]>,
    /// The values to return.
    pub readout: Readout,
}

/// The demand of a tenant at a gateway, in tokens. It replaces the previous report for the tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Demand {
    /// The tenant.
    pub tenant: Arc<str>,
    /// The tenant's [`Weight`](crate::Weight), as it is sent.
    pub weight: u32,
    /// Tokens of all pieces in the queue.
    pub tokens: u64,
    /// Tokens of the next piece.
    pub next_tokens: u64,
    /// Tokens of the request that the next piece belongs to; 0 if unknown.
    pub request_tokens: u64,
    /// True if part of that request was sent before.
    pub is_begun: bool,
    /// Credits of the tenant that the gateway returns.
    pub unused: u64,
}

// === impl Piece ===

impl Piece {
    /// Returns the credits that the piece uses: the tokens of the prefix and of all tails.
    pub fn tokens(&self) -> u64 {
        let tails: usize = self.tails.iter().map(|tail| tail.ids.len()).sum();
        (self.prefix.len() + tails) as u64
    }
}
