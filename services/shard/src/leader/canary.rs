//! The canary: a short conversation whose bits are known from the start of a replica, and which is computed again
//! among the work of clients. Other bits show hardware that has gone bad, and faults that need a neighbor in the step.

use std::sync::Arc;
use std::time::Duration;

use protocol::{Partials, PieceId, Readout, ReplicaAnswer, Reply, Tag};

use crate::plan::{AcceptedPiece, GatewayId, TokenSequence};

/// A conversation and its results.
#[derive(Debug, Clone)]
pub struct Canary {
    /// The token ids.
    pub ids: Arc<[u32]>,
    /// The labels, for a language model.
    pub labels: Arc<[u32]>,
    /// The result of each rank, in rank order.
    pub partials: Partials,
    /// True if results that are close count as the same.
    pub allows_varying_bits: bool,
}

/// The times at which a canary is computed.
#[derive(Debug)]
pub(super) struct CanarySchedule {
    canary: Canary,
    interval: Duration,
    /// Time of the next one; None while it waits or is computed.
    due: Option<Duration>,
}

/// The sender of a canary's piece. No connection has this id.
pub(super) const CANARY_GATEWAY: GatewayId = GatewayId(u64::MAX);
/// The pause after a canary is at least this many times its duration, so that it takes 2 % of a slow CPU at most.
const MIN_PAUSE_FACTOR: u32 = 50;
/// If bits may vary, a value may differ by this much, plus [`RELATIVE_TOLERANCE`] of its size. One other bit in an
/// early layer changes the rounding in all later ones, so this must cover the whole error of bf16.
const ABSOLUTE_TOLERANCE: f32 = 0.25;
const RELATIVE_TOLERANCE: f32 = 0.05;

// === impl Canary ===

impl Canary {
    /// Returns true if these results of all ranks have the same bits, or are close and may vary. NaN matches NaN.
    pub fn matches(&self, partials: &Partials) -> bool {
        let (expected, expected_checksums) = self.partials.clone().into_parts();
        let (found, checksums) = partials.clone().into_parts();

        (self.allows_varying_bits || checksums == expected_checksums)
            && found.len() == expected.len()
            && found.iter().zip(&expected).all(|(&found, &expected)| self.value_matches(found, expected))
    }

    fn value_matches(&self, found: f32, expected: f32) -> bool {
        let is_close = (found - expected).abs() <= ABSOLUTE_TOLERANCE + RELATIVE_TOLERANCE * expected.abs();
        found.to_bits() == expected.to_bits() || (self.allows_varying_bits && is_close)
    }
}

// === impl CanarySchedule ===

impl CanarySchedule {
    pub(super) fn new(canary: Canary, interval: Duration, now: Duration) -> Self {
        Self { canary, interval, due: Some(now.saturating_add(interval)) }
    }

    pub(super) fn tokens(&self) -> usize {
        self.canary.ids.len()
    }

    pub(super) fn due(&self) -> Option<Duration> {
        self.due
    }

    /// Returns the canary's piece if it is due. It is urgent, so it also gets into the steps of a saturated replica.
    pub(super) fn take_due(&mut self, now: Duration) -> Option<AcceptedPiece> {
        self.due.take_if(|due| *due <= now)?;

        let ids = Arc::clone(&self.canary.ids);
        let readout = Readout { labels: Arc::clone(&self.canary.labels), ..Readout::default() };
        Some(AcceptedPiece {
            gateway: CANARY_GATEWAY,
            tag: Tag { piece: PieceId(0), attempt: 0 },
            sequences: vec![TokenSequence::new(0, ids, readout)],
            // it must be computed from its first token
            tenant: None,
            weight: 1,
            long_id: None,
            urgent: true,
            deadline: Duration::MAX,
            traceparent: Arc::default(),
        })
    }

    /// Returns true if the answer has the canary's bits, and schedules the next one. `cost` is the time of its tokens.
    pub(super) fn check(&mut self, answer: &ReplicaAnswer, now: Duration, cost: Duration) -> bool {
        let pause = self.interval.max(cost.saturating_mul(MIN_PAUSE_FACTOR));
        self.due = Some(now.saturating_add(pause));
        matches!(&answer.reply, Reply::Computed { partials, .. } if self.canary.matches(partials))
    }
}
