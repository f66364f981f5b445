//! Counts and latency histograms of a benchmark.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result};
use hdrhistogram::Histogram;
use proto::v1;
use serde::Serialize;
use tokio::time::Instant;

use super::gateway_client::CallResult;

/// A finished call.
pub(super) struct FinishedCall {
    pub(super) due: Instant,
    pub(super) finished: Instant,
    pub(super) result: CallResult,
}

/// A histogram of durations, in microseconds.
pub(super) struct DurationHistogram(Histogram<u64>);

/// The work whose scores have arrived after the warm-up. It includes the calls that were open at its end, because
/// later calls wait for them.
#[derive(Debug, Default, PartialEq)]
pub(super) struct FinishedWork {
    pub(super) conversations: u64,
    pub(super) input_tokens: u64,
    pub(super) computed_tokens: u64,
}

/// The totals of all calls that are due after the warm-up.
pub(super) struct BenchTotals {
    measure_from: Instant,
    /// The last response of the warm-up, or else its start. The server has spent the time since then on `work`.
    work_from: Instant,
    last_response: Instant,
    conversations_per_call: usize,

    pub(super) started: u64,
    pub(super) calls: u64,
    pub(super) scored: u64,
    pub(super) work: FinishedWork,

    /// Conversations by status; those of a failed call by its gRPC code.
    pub(super) statuses: BTreeMap<String, u64>,
    pub(super) first_failure: Option<String>,
    pub(super) fingerprints: BTreeSet<String>,

    pub(super) latency: DurationHistogram,
    pub(super) queue: DurationHistogram,
    pub(super) compute: DurationHistogram,
}

/// Quantiles of a histogram, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct Quantiles {
    pub(super) mean: f64,
    pub(super) p50: f64,
    pub(super) p90: f64,
    pub(super) p99: f64,
    pub(super) p999: f64,
    pub(super) max: f64,
}

/// The longest duration that a histogram can hold.
const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);

// === impl DurationHistogram ===

impl DurationHistogram {
    pub(super) fn new() -> Result<Self> {
        let micros = u64::try_from(MAX_DURATION.as_micros()).unwrap_or(u64::MAX);
        Ok(Self(Histogram::new_with_bounds(1, micros, 3).context("a histogram")?))
    }

    pub(super) fn add(&mut self, duration: Duration) {
        self.0.saturating_record(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1));
    }

    pub(super) fn quantiles(&self) -> Quantiles {
        let at = |quantile| self.0.value_at_quantile(quantile) as f64 / 1e6;
        Quantiles {
            mean: self.0.mean() / 1e6,
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: self.0.max() as f64 / 1e6,
        }
    }

    /// Returns a histogram with buckets that end at 1, 2, 5, 10, ...: upper bound in seconds, and count.
    pub(super) fn buckets(&self) -> Vec<(f64, u64)> {
        let mut buckets = Vec::new();
        let mut previous_end = 0;
        let mut remaining = self.0.len();

        for end in (0..12).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power))) {
            let count = self.0.count_between(previous_end + 1, end).min(remaining);
            remaining -= count;
            previous_end = end;
            // Empty buckets at the start are left out.
            if count > 0 || !buckets.is_empty() {
                buckets.push((end as f64 / 1e6, count));
            }
            if remaining == 0 {
                break;
            }
        }
        buckets
    }
}

// === impl FinishedWork ===

impl FinishedWork {
    fn add(&mut self, results: &[v1::Result]) {
        for result in results.iter().filter(|result| result.score.is_some()) {
            self.conversations += 1;
            self.input_tokens += u64::from(result.tokens);
            self.computed_tokens += u64::from(result.computed_tokens);
        }
    }
}

// === impl BenchTotals ===

impl BenchTotals {
    /// Counts calls that are due at `measure_from` or later.
    pub(super) fn new(start: Instant, measure_from: Instant, conversations_per_call: usize) -> Result<Self> {
        Ok(Self {
            measure_from,
            work_from: start,
            last_response: start,
            conversations_per_call,
            started: 0,
            calls: 0,
            scored: 0,
            work: FinishedWork::default(),
            statuses: BTreeMap::new(),
            first_failure: None,
            fingerprints: BTreeSet::new(),
            latency: DurationHistogram::new()?,
            queue: DurationHistogram::new()?,
            compute: DurationHistogram::new()?,
        })
    }

    /// Counts a call when it is due.
    pub(super) fn count_start(&mut self, due: Instant) {
        if due >= self.measure_from {
            self.started += 1;
        }
    }

    /// Adds the result of a call.
    pub(super) fn add(&mut self, call: FinishedCall) {
        self.last_response = self.last_response.max(call.finished);
        if call.finished < self.measure_from {
            self.work_from = self.work_from.max(call.finished);
        } else if let Ok((results, _)) = &call.result {
            self.work.add(results);
        }
        if call.due < self.measure_from {
            return;
        }

        self.calls += 1;
        match call.result {
            Ok((results, timing)) => {
                self.latency.add(call.finished - call.due);
                let seconds = |seconds: f64| Duration::try_from_secs_f64(seconds).unwrap_or_default();
                self.queue.add(seconds(timing.queue_seconds));
                self.compute.add(seconds(timing.compute_seconds));

                for result in results {
                    self.add_result(&result);
                }
            }
            Err(status) => {
                let code = format!("{:?}", status.code());
                self.first_failure.get_or_insert_with(|| format!("{code}: {}", status.message()));
                *self.statuses.entry(code).or_default() += self.conversations_per_call as u64;
            }
        }
    }

    fn add_result(&mut self, result: &v1::Result) {
        let status = result.status().word();
        if result.score.is_some() {
            self.scored += 1;
            if !self.fingerprints.contains(&result.fingerprint) {
                self.fingerprints.insert(result.fingerprint.clone());
            }
        } else {
            self.first_failure.get_or_insert_with(|| format!("{status}: {}", result.error));
        }
        *self.statuses.entry(status).or_default() += 1;
    }

    /// Returns the number of conversations without a response.
    pub(super) fn unanswered(&self) -> u64 {
        (self.started - self.calls) * self.conversations_per_call as u64
    }

    /// Returns the time from the last response of the warm-up to the last of all.
    pub(super) fn seconds(&self) -> f64 {
        (self.last_response - self.work_from).as_secs_f64()
    }
}

#[cfg(test)]
mod tests;
