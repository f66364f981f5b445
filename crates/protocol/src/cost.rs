//! The cost of computing tokens. Matmuls cost the same for every token, while attention grows with its position.

use std::num::NonZeroU64;
use std::ops::Range;

/// Estimates the cost of tokens, as a multiple of the cost of a conversation's first token. The default counts tokens.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CostModel {
    /// Number of keys whose attention costs as much as the rest of a token. None if no layer has attention.
    pub keys_per_token: Option<NonZeroU64>,
}

impl CostModel {
    /// Creates the model from its number on the wire, where 0 stands for none.
    pub const fn new(keys_per_token: u64) -> Self {
        Self { keys_per_token: NonZeroU64::new(keys_per_token) }
    }

    /// Returns the cost of the tokens at these positions of a conversation.
    pub fn cost(self, positions: Range<usize>) -> u64 {
        self.cost_with_keys(positions.len() as u64, Self::keys(positions))
    }

    /// Returns the cost of tokens that attend to this many keys in all.
    pub fn cost_with_keys(self, tokens: u64, keys: u64) -> u64 {
        tokens.saturating_add(self.keys_per_token.map_or(0, |keys_per_token| keys / keys_per_token))
    }

    /// Returns the number of earlier keys that the tokens at these positions attend to.
    pub fn keys(positions: Range<usize>) -> u64 {
        (positions.len() as u64).saturating_mul((positions.start + positions.end).saturating_sub(1) as u64) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::CostModel;

    #[test]
    fn late_tokens_cost_more() {
        let model = CostModel::new(1000);
        assert_eq!(model.cost(0..10), 10);
        assert_eq!(model.cost(3000..3010), 40);
        assert_eq!(model.cost(0..2001), 2 * 2001);
        assert_eq!(model.cost(7..7), 0);
        assert_eq!(CostModel::default().cost(3000..3010), 10);
    }
}
