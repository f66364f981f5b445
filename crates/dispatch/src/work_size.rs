//! The size of work, as admission and deadlines count it.

use std::iter::Sum;
use std::ops::{Add, Range};

use protocol::CostModel;

/// An amount of work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WorkSize {
    pub(crate) tokens: u64,
    pub(crate) conversations: u64,
    /// Number of keys that the tokens attend to.
    pub(crate) keys: u64,
}

// === impl WorkSize ===

impl Add for WorkSize {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            tokens: self.tokens + other.tokens,
            conversations: self.conversations + other.conversations,
            keys: self.keys + other.keys,
        }
    }
}

impl Sum for WorkSize {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), Add::add)
    }
}

impl WorkSize {
    /// Returns the size of a prefix with this many tokens.
    pub(crate) fn of_prefix(tokens: usize) -> Self {
        Self { conversations: 0, ..Self::of_tail(0..tokens) }
    }

    /// Returns the size of a conversation whose own tokens have these positions.
    pub(crate) fn of_tail(positions: Range<usize>) -> Self {
        Self { tokens: positions.len() as u64, conversations: 1, keys: CostModel::keys(positions) }
    }

    pub(crate) fn cost(self, model: CostModel) -> u64 {
        model.cost_with_keys(self.tokens, self.keys)
    }

    /// Subtracts work that is a part of this.
    pub(crate) fn saturating_sub(self, other: Self) -> Self {
        debug_assert!(self.tokens >= other.tokens && self.conversations >= other.conversations, "released twice");
        Self {
            tokens: self.tokens.saturating_sub(other.tokens),
            conversations: self.conversations.saturating_sub(other.conversations),
            keys: self.keys.saturating_sub(other.keys),
        }
    }
}
