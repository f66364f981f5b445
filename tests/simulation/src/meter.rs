//! Measures how well replicas are used, and how fast the cores of gateways are.

use std::mem;
use std::time::{Duration, Instant};

use shard::leader::LeaderStats;

use crate::time::Micros;

/// A clock that runs only while at least one gateway holds work that it has not sent. A replica that is idle while it
/// runs is wasted.
#[derive(Clone, Copy, Default)]
pub(crate) struct BacklogClock {
    gateways_with_backlog: usize,
    last_read_at: Micros,
    elapsed: Micros,
}

/// The counters of a measurement. Times are sums over all replicas.
#[derive(Default)]
pub(crate) struct LoadMeter {
    pub(crate) started_at: Micros,

    pub(crate) alive_time: Micros,
    pub(crate) busy_time: Micros,
    /// Time in which a replica was idle while a gateway held work.
    pub(crate) idle_time: Micros,

    // Of epochs that have ended, minus what was computed before the measurement.
    pub(crate) steps: i64,
    pub(crate) tokens: i64,
    pub(crate) input_tokens: i64,
    pub(crate) reused_tokens: i64,

    /// Number of events of all cores.
    pub(crate) core_events: u64,
    timed_events: u64,
    timed_duration: Duration,
}

/// One of this number of events is timed.
const TIMING_INTERVAL: u64 = 16;

// === impl BacklogClock ===

impl BacklogClock {
    /// Returns the total time in which at least one gateway held work.
    pub(crate) fn read(&mut self, now: Micros) -> Micros {
        let last_read_at = mem::replace(&mut self.last_read_at, now);
        if self.gateways_with_backlog > 0 {
            self.elapsed += now - last_read_at;
        }
        self.elapsed
    }

    /// Returns the time on this clock since an earlier reading; 0 if there is none.
    pub(crate) fn since(&mut self, reading: Option<Micros>, now: Micros) -> Micros {
        reading.map_or(0, |reading| self.read(now) - reading)
    }

    /// Records that a gateway has started or stopped to hold work.
    pub(crate) fn record_change(&mut self, has_backlog: bool, now: Micros) {
        self.read(now);
        if has_backlog {
            self.gateways_with_backlog += 1;
        } else {
            self.gateways_with_backlog -= 1;
        }
    }
}

// === impl LoadMeter ===

impl LoadMeter {
    /// Creates a meter that starts to measure now.
    pub(crate) fn new(now: Micros) -> Self {
        Self { started_at: now, ..Self::default() }
    }

    /// Records an epoch that ends, or that lasts until the end of the measurement.
    pub(crate) fn record_epoch(&mut self, start: Micros, end: Micros, stats: LeaderStats) {
        self.alive_time += end - start.max(self.started_at);
        self.count(stats, 1);
    }

    /// Adds the counters of a leader, multiplied by `sign`.
    pub(crate) fn count(&mut self, stats: LeaderStats, sign: i64) {
        self.steps += sign * stats.steps as i64;
        self.tokens += sign * stats.computed_tokens as i64;
        self.input_tokens += sign * stats.input_tokens as i64;
        self.reused_tokens += sign * stats.reused_tokens as i64;
    }

    /// Counts an event of a core, and measures the real time of some.
    pub(crate) fn measure_event<T>(&mut self, handle: impl FnOnce() -> T) -> T {
        self.core_events += 1;
        if !self.core_events.is_multiple_of(TIMING_INTERVAL) {
            return handle();
        }

        let start = Instant::now();
        let result = handle();
        self.timed_events += 1;
        self.timed_duration += start.elapsed();
        result
    }

    /// Returns the number of events that a core handles in a second of real time.
    pub(crate) fn events_per_second(&self) -> f64 {
        self.timed_events as f64 / self.timed_duration.as_secs_f64()
    }
}
