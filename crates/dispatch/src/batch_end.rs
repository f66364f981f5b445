//! Arranges the last pieces of a request, so that replicas can finish it at the same time.
//! A trainer waits for the last score. The cost is that several replicas may compute the prompt of a split group.
//!
//! Pieces get smaller towards the end (guided self-scheduling), and the most expensive ones start first. Earlier pieces
//! keep their size and their order, in which neighbours share prefixes.

use std::cmp::Reverse;

use protocol::CostModel;

use crate::Item;
use crate::request::PieceRange;

/// The replicas that share the end of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchEnd {
    pub(crate) replicas: u64,
    pub(crate) step_tokens: u64,
    pub(crate) cost: CostModel,
}

/// Number of steps of each replica that count as the end.
const END_STEPS: u64 = 4;
/// A piece is cut when it has a replica's share of the later tokens, divided by this.
const SHARE_DIVISOR: u64 = 2;
/// A piece is not cut before it has this many times the tokens of its prompt, which the next one repeats.
const MIN_PROMPT_MULTIPLE: u64 = 3;
/// Nor before it has a step divided by this: smaller steps take about as long.
const MIN_PIECE_DIVISOR: u64 = 16;

impl BatchEnd {
    /// Returns the number of a request's last tokens that count as its end.
    pub(crate) fn tokens(self) -> u64 {
        self.step_tokens.saturating_mul(END_STEPS * self.replicas)
    }

    /// Returns pieces with the same conversations as `ranges`, which are ranges of `items`.
    pub(crate) fn arrange(self, items: &[Item], mut ranges: &[PieceRange]) -> Vec<PieceRange> {
        let mut end = Vec::new();
        let mut later_tokens = 0;
        while later_tokens < self.tokens()
            && let Some(range) = ranges.split_off_last()
        {
            self.cut(&items[range.item], range, later_tokens, &mut end);
            later_tokens += range.tokens;
        }

        end.sort_by_cached_key(|range| {
            let cost = items[range.item].size_of(range.conversations.clone()).cost(self.cost);
            (Reverse(cost), range.item, range.conversations.start)
        });
        [ranges, &end].concat()
    }

    /// Appends the parts of a range that is followed by this many tokens.
    fn cut(self, item: &Item, range: &PieceRange, later_tokens: u64, parts: &mut Vec<PieceRange>) {
        let prompt_tokens = item.prefix.len() as u64;
        let min_tokens = (MIN_PROMPT_MULTIPLE * prompt_tokens).max(self.step_tokens / MIN_PIECE_DIVISOR);
        let full_tokens = min_tokens.max(later_tokens / (SHARE_DIVISOR * self.replicas));

        let mut start = range.conversations.start;
        let mut tokens = prompt_tokens;
        for index in range.conversations.clone() {
            tokens += item.tails[index].ids.len() as u64;
            if tokens >= full_tokens || index + 1 == range.conversations.end {
                parts.push(PieceRange { item: range.item, conversations: start..index + 1, tokens });
                start = index + 1;
                tokens = prompt_tokens;
            }
        }
    }
}
