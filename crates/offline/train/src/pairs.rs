//! Preference pairs as token ids. The rows of a batch are the tokens of its pairs, one after the other and without
//! padding. The tokens that both responses of a pair start with are computed once.

use std::ops::Range;

/// A preference pair as token ids. Each conversation ends with the token at which its score is read.
#[derive(Debug, Clone, PartialEq)]
pub struct TokenPair {
    /// The conversation with the preferred response.
    pub chosen: Vec<u32>,
    /// The conversation with the other response.
    pub rejected: Vec<u32>,
    /// The difference that the rewards should have at least.
    pub margin: f64,
    /// A number that no other pair has. [`LayerInputs`](crate::LayerInputs) are stored by it.
    pub number: usize,
}

/// Consecutive rows of one conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RowSpan {
    /// The rows.
    pub(crate) rows: Range<usize>,
    /// Rows with the tokens before them, if these are elsewhere.
    pub(crate) prefix: Range<usize>,
}

/// The rows of several pairs.
#[derive(Debug, Default)]
pub(crate) struct PackedPairs {
    pub(crate) tokens: Vec<u32>,
    /// The position of each token in its conversation.
    pub(crate) positions: Vec<u32>,
    pub(crate) spans: Vec<RowSpan>,
    /// The rows at which scores are read: chosen and rejected alternate.
    pub(crate) pooled: Vec<u32>,
}

// === impl TokenPair ===

impl TokenPair {
    /// Returns the number of tokens that both conversations start with. The last token of each is its own.
    fn shared_tokens(&self) -> usize {
        let same = self.chosen.iter().zip(&self.rejected).take_while(|(a, b)| a == b).count();
        same.min(self.chosen.len().saturating_sub(1)).min(self.rejected.len().saturating_sub(1))
    }

    /// Returns the number of rows that the pair needs.
    pub fn rows(&self) -> usize {
        self.chosen.len() + self.rejected.len() - self.shared_tokens()
    }
}

// === impl RowSpan ===

impl RowSpan {
    /// Returns the last `count` rows of the conversation up to this one: those before the span, and those in it.
    #[inline(always)]
    pub(crate) fn last_rows(&self, count: usize, row: usize) -> [Range<usize>; 2] {
        let own_rows = row + 1 - self.rows.start;
        let prefix = self.prefix.len().min(count.saturating_sub(own_rows));
        [self.prefix.end - prefix..self.prefix.end, row + 1 - own_rows.min(count)..row + 1]
    }
}

// === impl PackedPairs ===

impl PackedPairs {
    /// Packs pairs into rows.
    pub(crate) fn new(pairs: &[&TokenPair]) -> Self {
        let mut packed = Self::default();
        for pair in pairs {
            let start = packed.tokens.len();
            let shared_tokens = pair.shared_tokens();
            packed.push(&pair.chosen, 0..0);
            packed.push(&pair.rejected[shared_tokens..], start..start + shared_tokens);
        }
        packed
    }

    fn push(&mut self, tokens: &[u32], prefix: Range<usize>) {
        let start = self.tokens.len();
        self.tokens.extend(tokens);
        self.positions.extend((prefix.len() as u32..).take(tokens.len()));
        self.spans.push(RowSpan { rows: start..self.tokens.len(), prefix });
        self.pooled.push(self.tokens.len().saturating_sub(1) as u32);
    }
}

/// Divides pairs into batches of at most `max_rows` rows. A pair that is longer gets a batch of its own.
pub(crate) fn batches<'a>(pairs: &[&'a TokenPair], max_rows: usize) -> Vec<Vec<&'a TokenPair>> {
    let mut batches = Vec::<Vec<_>>::new();
    let mut rows = 0;
    for pair in pairs {
        rows += pair.rows();
        match batches.last_mut().filter(|_| rows <= max_rows) {
            Some(batch) => batch.push(*pair),
            None => {
                rows = pair.rows();
                batches.push(vec![*pair]);
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(chosen: &[u32], rejected: &[u32]) -> TokenPair {
        TokenPair { chosen: chosen.to_vec(), rejected: rejected.to_vec(), margin: 0.0, number: 0 }
    }

    #[test]
    fn the_common_prefix_of_a_pair_is_packed_once() {
        let pairs = [pair(&[1, 2, 3, 4], &[1, 2, 5]), pair(&[7, 8], &[7, 8, 9]), pair(&[6], &[6])];
        let packed = PackedPairs::new(&pairs.iter().collect::<Vec<_>>());

        assert_eq!(packed.tokens, [1, 2, 3, 4, 5, 7, 8, 8, 9, 6, 6]);
        assert_eq!(packed.positions, [0, 1, 2, 3, 2, 0, 1, 1, 2, 0, 0]);
        assert_eq!(packed.pooled, [3, 4, 6, 8, 9, 10]);
        assert_eq!(packed.spans[3], RowSpan { rows: 7..9, prefix: 5..6 });
        assert_eq!(pairs.iter().map(TokenPair::rows).sum::<usize>(), packed.tokens.len());
    }

    #[test]
    fn batches_have_a_limit_of_rows() {
        let pairs = [pair(&[1, 2], &[3]), pair(&[1], &[2]), pair(&[1; 9], &[2]), pair(&[1], &[2])];
        let sizes =
            |max_rows| batches(&pairs.iter().collect::<Vec<_>>(), max_rows).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!((sizes(5), sizes(4), sizes(100)), (vec![2, 1, 1], vec![1, 1, 1, 1], vec![4]));
    }
}
