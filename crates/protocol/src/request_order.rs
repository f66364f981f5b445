//! The order in which the requests of a tenant are served: large requests one after another, with small ones in
//! between.
//!
//! Serving all requests round robin would finish all large ones at the very end, or none before its deadline. So
//! requests are put in queues by size. A queue holds requests up to eight times as large as those of the queue before.
//! The first request of a queue is finished before the next one starts. The first requests of all queues and all small
//! requests are served in turn.

use std::collections::BTreeMap;

/// The size class of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SizeClass(u32);

/// The pending requests of a tenant. `K` identifies who sent them: a lane at a gateway, or a gateway at a replica.
#[derive(Debug, Clone)]
pub struct RequestOrder<K> {
    queues: BTreeMap<SizeClass, SizeQueue<K>>,
    /// The last number that was given to a request or a turn.
    last_number: u64,
}

/// The position of a request in its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestPosition {
    size: SizeClass,
    /// False for a request that was started. It goes before those that were not.
    is_new: bool,
    number: u64,
}

/// The requests of one size class.
#[derive(Debug, Clone)]
struct SizeQueue<K> {
    waiting: BTreeMap<RequestPosition, K>,
    /// The turn of the queue's first request. Small requests have a turn each instead.
    turn: u64,
}

/// Ratio of the size limits of two neighbouring queues, as a power of two.
const SIZE_RATIO_LOG2: u32 = 3;

// === impl SizeClass ===

impl SizeClass {
    /// Returns the size class of a request with this many tokens, where one turn serves up to `tokens_per_turn`.
    pub fn from_tokens(tokens: u64, tokens_per_turn: u64) -> Self {
        let extra_turns = tokens.div_ceil(tokens_per_turn.max(1)).saturating_sub(1);
        Self(extra_turns.checked_ilog2().map_or(0, |log| 1 + log / SIZE_RATIO_LOG2))
    }

    /// Returns the maximum number of turns that a request of this size takes.
    pub fn turns(self) -> u64 {
        1u64.checked_shl(SIZE_RATIO_LOG2 * self.0).unwrap_or(u64::MAX)
    }

    fn is_small(self) -> bool {
        self.0 == 0
    }
}

// === impl RequestOrder ===

impl<K> Default for RequestOrder<K> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), last_number: 0 }
    }
}

impl<K: Copy> RequestOrder<K> {
    /// Adds a request. `is_begun` is true if part of it was sent before.
    pub fn enter(&mut self, sender: K, size: SizeClass, is_begun: bool) -> RequestPosition {
        let number = self.next_number();
        let position = RequestPosition { size, is_new: !is_begun, number };
        let queue = self.queues.entry(size).or_insert_with(|| SizeQueue { waiting: BTreeMap::new(), turn: number });
        queue.waiting.insert(position, sender);
        position
    }

    /// Removes a request that is finished or cancelled.
    pub fn leave(&mut self, position: RequestPosition) {
        let number = self.next_number();
        let Some(queue) = self.queues.get_mut(&position.size) else { return };
        if queue.waiting.first_key_value().is_some_and(|(first, _)| *first == position) {
            queue.turn = number;
        }

        queue.waiting.remove(&position);
        if queue.waiting.is_empty() {
            self.queues.remove(&position.size);
        }
    }

    /// Ends the turn of a request and returns its new position.
    pub fn end_turn(&mut self, position: RequestPosition) -> RequestPosition {
        let number = self.next_number();
        let Some(queue) = self.queues.get_mut(&position.size) else { return position };
        queue.turn = number;
        if !position.size.is_small() {
            return position;
        }

        // a small request goes to the end of its queue
        let new_position = RequestPosition { number, ..position };
        if let Some(sender) = queue.waiting.remove(&position) {
            queue.waiting.insert(new_position, sender);
        }
        new_position
    }

    /// Returns the request whose turn it is.
    pub fn first(&self) -> Option<(RequestPosition, K)> {
        let heads = self.queues.values().filter_map(|queue| {
            let (position, sender) = queue.waiting.first_key_value()?;
            let turn = if position.size.is_small() { position.number } else { queue.turn };
            Some((turn, *position, *sender))
        });
        heads.min_by_key(|(turn, ..)| *turn).map(|(_, position, sender)| (position, sender))
    }

    /// Returns the number of requests of this size.
    pub fn count(&self, size: SizeClass) -> usize {
        self.queues.get(&size).map_or(0, |queue| queue.waiting.len())
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

// === impl RequestPosition ===

impl RequestPosition {
    /// Returns the size class of the request.
    pub fn size(self) -> SizeClass {
        self.size
    }
}

#[cfg(test)]
mod tests;
