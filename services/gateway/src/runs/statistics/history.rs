//! The share of a run that this gateway has answered.
//!
//! Calls that ask for a particular generation count only for that generation: they are no part of the run.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::time::Duration;

use tokio::time::Instant;

use super::CallScores;
use super::callers::RunCaller;
use super::curve::{MAX_POINTS, RunCurve, RunPoint};
use super::stored::{ShareHead, TAIL_POINTS, encode};
use super::totals::RunTotals;
use crate::runs::id::RunId;

/// The scores of a run at this gateway.
pub(super) struct ScoreHistory {
    /// The random name of its share in the registry.
    pub(super) id: String,
    pub(super) totals: RunTotals,
    pub(super) curve: RunCurve,
    /// The time of the first scores of the latest generation.
    served_since: Instant,

    /// The encoded curve at some earlier time, and the points since then.
    sealed: Vec<u8>,
    sealed_until: f64,
    tail: RunCurve<TAIL_POINTS>,
    /// Number of changes.
    pub(super) revision: u64,
}

/// The bytes of a share for the registry.
pub(crate) struct EncodedShare {
    pub(crate) id: String,
    pub(crate) head: Vec<u8>,
    pub(crate) sealed: Vec<u8>,
}

/// Time without scores after which the next ones start a new curve.
pub(crate) const MAX_RUN_PAUSE: Duration = Duration::from_secs(6 * 3600);

impl ScoreHistory {
    pub(super) fn new(now: f64) -> Self {
        Self {
            id: format!("{:016x}", RandomState::new().hash_one(now.to_bits())),
            totals: RunTotals::new(now),
            curve: RunCurve::default(),
            served_since: Instant::now(),
            sealed: Vec::new(),
            sealed_until: now,
            tail: RunCurve::default(),
            revision: 0,
        }
    }

    pub(super) fn has_ended(&self, now: f64) -> bool {
        now - self.totals.updated_at >= MAX_RUN_PAUSE.as_secs_f64()
    }

    /// Adds the scores of a call, with their sums.
    pub(super) fn add(&mut self, call: &CallScores, point: &RunPoint) {
        let RunPoint { generation, started_at: now, ref sums } = *point;
        self.revision += 1;
        self.totals.updated_at = now;
        if !call.responses.is_empty() {
            self.totals.generations.add(generation, sums.summary);
        }
        if call.is_pinned {
            return;
        }
        if call.responses.is_empty() {
            // only a score proves a promotion
            if let Some(generation) = self.totals.generation {
                self.totals.generations.add(generation, sums.summary);
                self.totals.add_recent(generation, sums.summary, &[]);
            }
            return self
                .append(&RunPoint { generation: self.totals.generation.unwrap_or(generation), ..point.clone() });
        }

        self.totals.callers.retain(|caller| caller.pin != call.key_pin && caller.is_recent(now));
        self.totals.callers.push(RunCaller { pin: call.key_pin.clone(), scored_at: now });

        if self.totals.generation != Some(generation) {
            // a call that began before a promotion and ends after it is no rollback
            if self.totals.generation.is_some()
                && call.received < self.served_since
                && self.curve.has_generation(generation)
            {
                // only the whole curve has its point
                self.sealed.clear();
                return self.add_late(point);
            }
            self.served_since = Instant::now();
        }

        self.append(point);
        self.totals.add_recent(generation, sums.summary, &call.responses);
    }

    fn append(&mut self, point: &RunPoint) {
        self.curve.append(point);
        self.tail.append(point);
    }

    /// Adds scores to the point of their generation and time.
    pub(super) fn add_late(&mut self, point: &RunPoint) {
        self.revision += 1;
        self.curve.add_late(point);
        // the tail would date older scores too late, so they wait for the next seal
        if point.started_at >= self.sealed_until {
            self.tail.add_late(point);
        }
    }

    /// Returns its share. Seals the curve first if the points of the tail have become coarser than its own.
    pub(super) fn encode(
        &mut self,
        run: &RunId,
        gateway: String,
        process: String,
        is_closed: bool,
    ) -> io::Result<EncodedShare> {
        let is_coarse = self.tail.responses * MAX_POINTS as u64 > self.curve.responses * TAIL_POINTS as u64;
        if self.sealed.is_empty() || is_coarse || is_closed {
            self.sealed = encode(&self.curve)?;
            self.sealed_until = self.totals.updated_at;
            self.tail = RunCurve::default();
        }

        let head = ShareHead {
            run: run.clone(),
            gateway,
            process: Some(process),
            is_closed,
            totals: self.totals.clone(),
            tail: self.tail.clone(),
        };
        Ok(EncodedShare { id: self.id.clone(), head: encode(&head)?, sealed: self.sealed.clone() })
    }
}
