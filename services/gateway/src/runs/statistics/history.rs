//! The statistics of one tenant and model: the last minutes, each generation, and the curve of the run.
//!
//! Scores of different weights cannot be compared, so a promotion starts the last minutes anew. Calls that ask for a
//! particular generation count only for that generation: they are no part of the run.

use std::mem;
use std::time::Duration;

use proto::v1;
use serde::Serialize;
use tokio::time::Instant;

use super::CallScores;
use super::curve::{PointFigures, PointSums, RunCurve};
use super::histogram::{FittedHistogram, HistogramBins};
use super::moments::ScoreHistogram;
use super::summary::ScoreSummary;
use crate::metrics::ScoreGauges;

/// The scores that one tenant got from one model.
pub(super) struct ScoreHistory {
    /// The generation of the latest scores of the run, and the time of its first ones.
    served: Option<ServedGeneration>,
    period_started_at: Instant,
    current: PeriodScores,
    previous: PeriodScores,

    /// The generation that was used last is at the end.
    generations: Vec<GenerationScores>,
    curve: RunCurve,

    updated_at: Instant,
    gauges: Option<ScoreGauges>,
}

/// A run as the status page draws it.
#[derive(Default, Serialize)]
pub(crate) struct RunFigures {
    pub(super) points: Vec<PointFigures>,
    /// The scores of the run's last minutes.
    pub(super) histogram: HistogramBins,
}

#[derive(Clone, Copy)]
struct ServedGeneration {
    generation: u64,
    since: Instant,
}

#[derive(Default)]
struct PeriodScores {
    summary: ScoreSummary,
    histogram: ScoreHistogram,
    fitted_histogram: FittedHistogram,
}

struct GenerationScores {
    generation: u64,
    summary: ScoreSummary,
}

/// Length of a period. The recent figures cover the current one and the previous one.
pub(super) const RECENT_PERIOD: Duration = Duration::from_secs(600);
/// Time without scores after which the next ones start a new curve.
pub(crate) const MAX_RUN_PAUSE: Duration = Duration::from_secs(6 * 3600);
pub(super) const MAX_GENERATIONS: usize = 8;

// === impl ScoreHistory ===

impl ScoreHistory {
    pub(super) fn new(gauges: Option<ScoreGauges>) -> Self {
        Self {
            served: None,
            period_started_at: Instant::now(),
            current: PeriodScores::default(),
            previous: PeriodScores::default(),
            generations: Vec::new(),
            curve: RunCurve::default(),
            updated_at: Instant::now(),
            gauges,
        }
    }

    /// Adds the scores of a call, with their summary.
    pub(super) fn add(&mut self, call: &CallScores, summary: ScoreSummary) {
        let now = Instant::now();
        if now - self.updated_at >= MAX_RUN_PAUSE {
            self.curve = RunCurve::default();
        }
        self.updated_at = now;

        let generation = call.generation;
        if !call.responses.is_empty() {
            self.add_to_generation(generation, summary);
        }
        if call.is_pinned {
            return;
        }

        let sums = PointSums { summary, unscored: call.unscored, verdicts: call.verdicts.clone() };
        if call.responses.is_empty() {
            // only a score proves a promotion
            return self.curve.append(self.served.map_or(generation, |served| served.generation), sums);
        }

        match self.served {
            Some(served) if served.generation == generation => self.advance(now),
            // a call that began before a promotion and ends after it is no rollback
            Some(served) if call.received < served.since && self.curve.has_generation(generation) => {
                return self.curve.add_late(generation, &sums);
            }
            _ => {
                self.served = Some(ServedGeneration { generation, since: now });
                self.clear_periods(now);
            }
        }

        self.curve.append(generation, sums);
        self.current.summary = self.current.summary.merge(summary);
        for response in &call.responses {
            self.current.histogram.add(response.score);
            self.current.fitted_histogram.add(response.score.into(), 1);
        }
        if let Some(gauges) = &self.gauges {
            gauges.set(&self.previous.summary.merge(self.current.summary).to_spread(generation));
        }
    }

    fn add_to_generation(&mut self, generation: u64, mut summary: ScoreSummary) {
        if let Some(index) = self.generations.iter().position(|scores| scores.generation == generation) {
            summary = self.generations.remove(index).summary.merge(summary);
        } else if self.generations.len() == MAX_GENERATIONS {
            self.generations.remove(0);
        }
        self.generations.push(GenerationScores { generation, summary });
    }

    /// Starts a new period if the current one is over.
    fn advance(&mut self, now: Instant) {
        let elapsed = now - self.period_started_at;
        if elapsed >= 2 * RECENT_PERIOD {
            self.clear_periods(now);
        } else if elapsed >= RECENT_PERIOD {
            self.previous = mem::take(&mut self.current);
            self.period_started_at += RECENT_PERIOD;
        }
    }

    fn clear_periods(&mut self, now: Instant) {
        self.previous = PeriodScores::default();
        self.current = PeriodScores::default();
        self.period_started_at = now;
    }

    /// Returns the time of the last scores.
    pub(super) fn updated_at(&self) -> Instant {
        self.updated_at
    }

    /// Returns the figures of the last minutes, with a histogram.
    pub(super) fn recent_spread(&mut self) -> v1::ScoreSpread {
        self.advance(Instant::now());

        let generation = self.served.map_or(0, |served| served.generation);
        let spread = self.previous.summary.merge(self.current.summary).to_spread(generation);
        let (histogram, histogram_from) = self.previous.histogram.merge(&self.current.histogram).trimmed();
        v1::ScoreSpread { histogram, histogram_from, ..spread }
    }

    /// Returns the figures of each generation, ordered by its number.
    pub(super) fn generation_spreads(&self) -> Vec<v1::ScoreSpread> {
        let spreads = self.generations.iter().map(|scores| scores.summary.to_spread(scores.generation));
        let mut spreads: Vec<_> = spreads.collect();
        spreads.sort_by_key(|spread| spread.generation);
        spreads
    }

    pub(super) fn curve_points(&self) -> Vec<v1::CurvePoint> {
        self.curve.to_points()
    }

    pub(super) fn figures(&self) -> RunFigures {
        let histogram = self.previous.fitted_histogram.merge(&self.current.fitted_histogram);
        RunFigures { points: self.curve.to_figures(), histogram: histogram.to_bins() }
    }
}

// === impl RunFigures ===

impl RunFigures {
    pub(crate) fn without_criteria(mut self) -> Self {
        for point in &mut self.points {
            point.criteria.clear();
        }
        self
    }
}
