//! The figures of a run apart from its curve: the last minutes, and each generation. Times are seconds since 1970.
//!
//! Scores of different weights cannot be compared, so a promotion starts the last minutes anew.

use std::mem;
use std::time::Duration;

use proto::v1;
use serde::{Deserialize, Serialize};

use super::ScoredResponse;
use super::callers::RunCaller;
use super::histogram::FittedHistogram;
use super::moments::ScoreHistogram;
use super::summary::ScoreSummary;

/// The totals of the calls that one gateway has answered.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct RunTotals {
    pub(super) started_at: f64,
    pub(super) updated_at: f64,
    /// The generation of the latest scores of the run.
    pub(super) generation: Option<u64>,
    period_started_at: f64,
    current: PeriodScores,
    previous: PeriodScores,
    pub(super) generations: Generations,
    /// Shares that were stored before 0.13.0 have none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) callers: Vec<RunCaller>,
}

/// The scores of some minutes.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct PeriodScores {
    summary: ScoreSummary,
    histogram: ScoreHistogram,
    pub(super) fitted_histogram: FittedHistogram,
}

/// The scores of each generation. The one that was used last is at the end.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Generations(Vec<(u64, ScoreSummary)>);

/// Length of a period. The recent figures cover the current one and the previous one.
pub(super) const RECENT_PERIOD: Duration = Duration::from_secs(600);
pub(super) const MAX_GENERATIONS: usize = 8;

// === impl RunTotals ===

impl RunTotals {
    pub(super) fn new(now: f64) -> Self {
        Self { started_at: now, updated_at: now, ..Self::default() }
    }

    /// Adds the scores of a call to the last minutes, and returns the figures of those.
    pub(super) fn add_recent(
        &mut self,
        generation: u64,
        summary: ScoreSummary,
        responses: &[ScoredResponse],
    ) -> ScoreSummary {
        let ended_periods = self.ended_periods(self.updated_at);
        if self.generation != Some(generation) || ended_periods > 1 {
            self.generation = Some(generation);
            self.previous = PeriodScores::default();
            self.current = PeriodScores::default();
            self.period_started_at = self.updated_at;
        } else if ended_periods == 1 {
            self.previous = mem::take(&mut self.current);
            self.period_started_at += RECENT_PERIOD.as_secs_f64();
        }

        self.current.summary = self.current.summary.merge(summary);
        for response in responses {
            self.current.histogram.add(response.score);
            self.current.fitted_histogram.add(response.score.into(), 1);
        }
        self.previous.summary.merge(self.current.summary)
    }

    /// Returns the periods that count as the last minutes at this time.
    pub(super) fn recent(&self, now: f64) -> impl Iterator<Item = &PeriodScores> {
        [&self.previous, &self.current].into_iter().skip(self.ended_periods(now))
    }

    fn ended_periods(&self, now: f64) -> usize {
        ((now - self.period_started_at) / RECENT_PERIOD.as_secs_f64()) as usize
    }
}

// === impl PeriodScores ===

impl PeriodScores {
    pub(super) fn merge(self, other: &Self) -> Self {
        Self {
            summary: self.summary.merge(other.summary),
            histogram: self.histogram.merge(&other.histogram),
            fitted_histogram: self.fitted_histogram.merge(&other.fitted_histogram),
        }
    }

    /// Returns the figures with a histogram.
    pub(super) fn to_spread(&self, generation: u64) -> v1::ScoreSpread {
        let (histogram, histogram_from) = self.histogram.trimmed();
        v1::ScoreSpread { histogram, histogram_from, ..self.summary.to_spread(generation) }
    }
}

// === impl Generations ===

impl Generations {
    pub(super) fn add(&mut self, generation: u64, mut summary: ScoreSummary) {
        if let Some(index) = self.0.iter().position(|(known, _)| *known == generation) {
            summary = self.0.remove(index).1.merge(summary);
        } else if self.0.len() == MAX_GENERATIONS {
            self.0.remove(0);
        }
        self.0.push((generation, summary));
    }

    pub(super) fn merge(mut self, later: &Self) -> Self {
        later.0.iter().for_each(|(generation, summary)| self.add(*generation, *summary));
        self
    }

    /// Returns the figures of each generation, ordered by its number.
    pub(super) fn to_spreads(&self) -> Vec<v1::ScoreSpread> {
        let mut spreads: Vec<_> = self.0.iter().map(|(generation, summary)| summary.to_spread(*generation)).collect();
        spreads.sort_by_key(|spread| spread.generation);
        spreads
    }
}
