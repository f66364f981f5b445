//! Watchdog: detects that a step takes much longer than the measured speed of the ranks allows. Times are estimated
//! from the cost of a step, because attention makes late tokens slower.

use std::collections::VecDeque;
use std::time::Duration;

use model::PackedBatch;
use protocol::CostModel;

/// The time limit of a step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct StepTimeLimit {
    /// Minimum limit.
    pub min: Duration,
    /// The limit grows with the step: this factor times the expected duration at the measured rate.
    pub factor: f64,
    /// Lower bound of the rate, in tokens per second. It is also used before the first measurement.
    pub min_rate: f64,
}

/// The work of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepWork {
    /// Number of computed tokens.
    pub tokens: usize,
    /// Their cost, as a number of tokens at the start of a conversation.
    pub cost: u64,
}

/// Tracks the steps that were sent to the ranks, which compute them one after another.
#[derive(Debug)]
pub struct Watchdog {
    time_limit: StepTimeLimit,
    /// The unfinished steps, oldest first.
    steps: VecDeque<RunningStep>,
    /// Start of the oldest step: when it was sent, or when the step before it was finished.
    oldest_started_at: Duration,
    /// Time at which the ranks were last seen to advance within a step.
    progressed_at: Duration,
    /// Tokens of finished steps, their cost, and the seconds they took. All decay, so that recent steps count more.
    tokens: f64,
    cost: f64,
    seconds: f64,
}

/// A step that the ranks have not finished.
#[derive(Debug)]
struct RunningStep {
    number: u64,
    work: StepWork,
}

/// The factor by which earlier measurements decay with each new one.
const MEASUREMENT_DECAY: f64 = 0.9;

/// The next step is sent to the ranks when the current one is done to this fraction, minus [`PLAN_AHEAD_MARGIN`].
const PLAN_AHEAD_FRACTION: f64 = 0.75;
/// A margin for planning the next step and sending it.
const PLAN_AHEAD_MARGIN: Duration = Duration::from_millis(20);

// === impl StepWork ===

impl StepWork {
    /// Measures a batch.
    pub fn of(batch: &PackedBatch, cost: CostModel) -> Self {
        let costs =
            batch.segments.iter().map(|segment| cost.cost(segment.position..segment.position + segment.rows.len()));
        Self { tokens: batch.tokens.len(), cost: costs.sum() }
    }
}

// === impl StepTimeLimit ===

impl StepTimeLimit {
    /// Returns the limit for a step with this cost, at a measured rate in cost per second.
    pub fn for_step(&self, cost: u64, rate: Option<f64>) -> Duration {
        let rate = rate.unwrap_or(self.min_rate).max(self.min_rate);
        self.min.saturating_add(duration_at_rate(self.factor * cost as f64, rate))
    }
}

// === impl Watchdog ===

impl Watchdog {
    /// Creates a watchdog without steps or measurements.
    pub fn new(time_limit: StepTimeLimit) -> Self {
        Self {
            time_limit,
            steps: VecDeque::new(),
            oldest_started_at: Duration::ZERO,
            progressed_at: Duration::ZERO,
            tokens: 0.0,
            cost: 0.0,
            seconds: 0.0,
        }
    }

    /// Records a step that was sent to the ranks.
    pub fn start_step(&mut self, now: Duration, step: u64, work: StepWork) {
        if self.steps.is_empty() {
            self.oldest_started_at = now;
        }
        self.steps.push_back(RunningStep { number: step, work });
    }

    /// Records that the ranks have advanced within a step. Its time limit starts anew.
    pub fn record_progress(&mut self, now: Duration) {
        self.progressed_at = now;
    }

    /// Records that all ranks have finished the oldest step, and returns its duration. Returns None if `step` is not
    /// the oldest.
    pub fn finish_step(&mut self, now: Duration, step: u64) -> Option<Duration> {
        let RunningStep { work, .. } = self.steps.pop_front_if(|oldest| oldest.number == step)?;
        let duration = now.saturating_sub(self.oldest_started_at);
        self.oldest_started_at = now;

        self.tokens = self.tokens * MEASUREMENT_DECAY + work.tokens as f64;
        self.cost = self.cost * MEASUREMENT_DECAY + work.cost as f64;
        self.seconds = self.seconds * MEASUREMENT_DECAY + duration.as_secs_f64();
        Some(duration)
    }

    /// Returns the tokens computed per second, idle time excluded; None before the first measurement.
    pub fn rate(&self) -> Option<f64> {
        (self.seconds > 0.0).then(|| self.tokens / self.seconds)
    }

    /// Returns the cost computed per second; None before the first measurement.
    pub fn cost_rate(&self) -> Option<f64> {
        (self.seconds > 0.0).then(|| self.cost / self.seconds)
    }

    /// Returns the time at which the step after the oldest should be sent to the ranks: early enough to keep them busy,
    /// and late enough to include recent arrivals. Zero before the first measurement.
    pub fn next_due(&self) -> Duration {
        let Some((oldest, rate)) = self.steps.front().zip(self.cost_rate()) else { return Duration::ZERO };
        let mostly_done = duration_at_rate(PLAN_AHEAD_FRACTION * oldest.work.cost as f64, rate);
        self.oldest_started_at.saturating_add(mostly_done.saturating_sub(PLAN_AHEAD_MARGIN))
    }

    /// Returns the expected duration of a step with this cost; zero before the first measurement.
    pub fn expected_duration(&self, cost: u64) -> Duration {
        self.cost_rate().map_or(Duration::ZERO, |rate| duration_at_rate(cost as f64, rate))
    }

    /// Returns the time at which the ranks will have finished all their steps; zero if they are idle.
    pub fn free_at(&self) -> Duration {
        let cost = self.steps.iter().map(|step| step.work.cost).sum();
        if cost == 0 { Duration::ZERO } else { self.oldest_started_at.saturating_add(self.expected_duration(cost)) }
    }

    /// Returns the time at which the oldest step is overdue; None if the ranks are idle.
    pub fn overdue_at(&self) -> Option<Duration> {
        let oldest = self.steps.front()?;
        let limit = self.time_limit.for_step(oldest.work.cost, self.cost_rate());
        Some(self.oldest_started_at.max(self.progressed_at).saturating_add(limit))
    }

    /// Returns the number of the oldest step if it is overdue.
    pub fn overdue(&self, now: Duration) -> Option<u64> {
        let oldest = self.steps.front()?;
        (self.overdue_at()? <= now).then_some(oldest.number)
    }
}

fn duration_at_rate(cost: f64, rate: f64) -> Duration {
    Duration::try_from_secs_f64(cost / rate).unwrap_or(Duration::MAX)
}
