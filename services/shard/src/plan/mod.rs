//! Decisions of a replica's leader, as functions over values. No function reads a clock: times are durations since a
//! common start.
//!
//! | type | job |
//! |---|---|
//! | [`Planner`] | selects the pieces of the next step |
//! | [`Credits`] | limits the tokens that each gateway may send |
//! | [`Watchdog`] | detects steps that take too long |
//! | [`DeviceTime`] | divides the time of devices among replicas |
//!
//! Each piece is computed in one step, so its prompt is computed once. A step that is not full wastes little, because
//! its duration grows with its tokens. A step is filled in this order:
//! 1. urgent pieces
//! 2. pieces that would miss their deadline if they were left out
//! 3. the piece that shares the longest prefix with the step
//! 4. the largest piece
//!
//! The oldest piece is skipped only a few times. Fairness between tenants is decided earlier, by the credits.

mod credits;
mod device_time;
mod queue;
mod watchdog;

use std::sync::Arc;
use std::time::Duration;

use model::{PackedBatch, Packer};
use protocol::{Readout, Tag};

pub use self::credits::{CreditGrant, CreditMode, Credits};
pub use self::device_time::{DeviceDemand, DeviceTime};
use self::queue::PieceQueue;
pub use self::watchdog::{StepTimeLimit, Watchdog};

/// The id of a gateway's connection. The leader assigns it and never reuses it within an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GatewayId(pub u64);

/// Conversations of one piece that are computed in the same step: the whole piece, or as much of it as fits into a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptedPiece {
    /// The gateway that sent the piece.
    pub gateway: GatewayId,
    /// The id that answers refer to.
    pub tag: Tag,
    /// The conversations.
    pub sequences: Vec<TokenSequence>,
    /// True if the piece goes before others.
    pub urgent: bool,
    /// Time after which nobody needs the results.
    pub deadline: Duration,
    /// The `traceparent` of the piece's trace; empty if there is none.
    pub traceparent: Arc<str>,
}

/// A conversation as the ranks compute it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenSequence {
    /// The number of the conversation in the request's item.
    pub conversation: u32,
    /// All token ids of the conversation, after the id of its adapter if it has one.
    pub ids: Arc<[u32]>,
    /// The values to return.
    pub readout: Readout,
}

/// Settings for filling steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// Maximum number of tokens in a step, and of sequences.
    pub budget: usize,
    /// Number of the oldest pieces from which the next one is selected.
    pub look_ahead: usize,
    /// Number of steps that may skip the oldest piece. The next step starts with it.
    pub max_skips: u32,
    /// Time that a partial step waits for more pieces after the last arrival. Zero for interactive use.
    pub linger: Duration,
}

/// The reason why a sequence is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SequenceError {
    /// The sequence has no tokens, so there is no last token to score.
    #[error("the sequence is empty")]
    Empty,
    /// The sequence does not fit into any step.
    #[error("the sequence has {tokens} tokens, but a step holds at most {budget}")]
    TooLong {
        /// Number of tokens of the sequence.
        tokens: usize,
        /// Maximum number of tokens in a step.
        budget: usize,
    },
}

/// The queue of an epoch's pieces from all gateways, from which steps are formed.
#[derive(Debug)]
pub struct Planner {
    settings: Settings,
    queue: PieceQueue,
    /// The arrival number of the oldest piece after the last step.
    oldest: Option<u64>,
    /// Number of steps that have skipped this piece since it became the oldest.
    oldest_skips: u32,
}

// === impl Settings ===

impl Settings {
    /// Returns the default settings for steps of up to `budget` tokens.
    pub const fn new(budget: usize) -> Self {
        Self { budget, look_ahead: 64, max_skips: 4, linger: Duration::ZERO }
    }

    /// Checks that a sequence of this many tokens fits into a step.
    ///
    /// # Errors
    /// [`SequenceError`] if the sequence is empty or too long.
    pub fn check(&self, tokens: usize) -> Result<(), SequenceError> {
        if tokens == 0 {
            return Err(SequenceError::Empty);
        }
        if tokens > self.budget {
            return Err(SequenceError::TooLong { tokens, budget: self.budget });
        }
        Ok(())
    }
}

// === impl Planner ===

impl Planner {
    /// Creates an empty planner.
    pub fn new(settings: Settings) -> Self {
        Self { settings, queue: PieceQueue::default(), oldest: None, oldest_skips: 0 }
    }

    /// Adds a piece whose sequences have been checked. A piece that is larger than a step is split.
    pub fn push(&mut self, mut piece: AcceptedPiece) {
        let mut packer = Packer::default();
        let mut part = Vec::new();
        for sequence in std::mem::take(&mut piece.sequences) {
            if !packer.fits(&sequence.ids, self.settings.budget) {
                let sequences = std::mem::take(&mut part);
                self.queue.push(AcceptedPiece { sequences, ..piece.clone() }, packer.tokens());
                packer = Packer::default();
            }
            packer.push(Arc::clone(&sequence.ids));
            part.push(sequence);
        }

        if !part.is_empty() {
            self.queue.push(AcceptedPiece { sequences: part, ..piece }, packer.tokens());
        }
    }

    /// Returns true if any part of the piece is in the queue.
    pub fn contains(&self, gateway: GatewayId, tag: Tag) -> bool {
        self.queue.contains(gateway, tag)
    }

    /// Removes a piece that the gateway has withdrawn from the queue.
    pub fn cancel(&mut self, gateway: GatewayId, tag: Tag) {
        self.queue.cancel(gateway, tag);
    }

    /// Removes all pieces of a gateway from the queue.
    pub fn disconnect(&mut self, gateway: GatewayId) {
        self.queue.retain(|piece| piece.gateway != gateway);
    }

    /// Forms the step that starts at `starts_at`; None if the queue is empty. Returns its packed sequences, and the pieces
    /// that they belong to in the same order. Pieces whose deadline has passed by then are dropped. Pieces with a deadline
    /// up to `due` take precedence.
    pub fn next_step(&mut self, starts_at: Duration, due: Duration) -> Option<(PackedBatch, Vec<AcceptedPiece>)> {
        self.queue.retain(|piece| piece.deadline > starts_at);

        let is_starving = self.oldest == self.queue.oldest() && self.oldest_skips >= self.settings.max_skips;
        let mut starving = self.oldest.filter(|_| is_starving);
        let mut packer = Packer::default();
        let mut pieces = Vec::new();
        while let Some(arrival) = starving.take().or_else(|| self.queue.choose(&packer, &self.settings, due)) {
            let Some(piece) = self.queue.remove(arrival) else { break };
            for sequence in &piece.sequences {
                packer.push(Arc::clone(&sequence.ids));
            }
            pieces.push(piece);
        }

        let oldest = self.queue.oldest();
        self.oldest_skips = if oldest == self.oldest { self.oldest_skips + 1 } else { 1 };
        self.oldest = oldest;

        (!pieces.is_empty()).then(|| (packer.pack(), pieces))
    }

    /// Returns the number of sequences in the queue.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns true if the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.queue.oldest().is_none()
    }

    /// Returns the number of tokens that a single step would compute for the whole queue.
    pub fn tokens(&self) -> u64 {
        self.queue.tokens()
    }
}

#[cfg(test)]
mod tests;
