//! The time within which a server should answer. Its window follows from it.

use std::time::Duration;

use crate::Time;

/// The timeouts that answers must meet.
pub(super) struct Timeouts {
    /// The limit of one attempt at a question.
    attempt: Duration,
    /// The shortest timeout of a recent call, and the time of that call.
    shortest_call: Option<(Duration, Time)>,
}

/// The times of an answer, in seconds.
#[derive(Clone, Copy)]
pub(super) struct Target {
    /// The time that the limit in tokens aims at, if questions are quick.
    usual: f64,
    /// The shortest timeout that an answer must meet.
    timeout: f64,
    /// The time that not even the floor should exceed.
    longest: f64,
}

/// Quick answers do not lower the target, because hits in the prefix cache hide how long a question takes alone. Slow
/// ones do not raise it further: gateways that share an engine would take each other's queue for a slow question.
const MAX_TARGET: Duration = Duration::from_secs(4);
/// Below the time of one long question, a target or a floor would leave most pods behind a URL without work.
const MIN_TARGET: Duration = Duration::from_millis(1100);
/// A call waits for a place, and then behind a floor that is rounded up to whole questions.
const FLOORS_PER_TIMEOUT: u32 = 3;
/// A call waits for one window. At a server that hangs, it is overdue after three more, and then needs time at another.
const TARGETS_PER_TIMEOUT: u32 = 8;
/// A slow pod needs one question to compute and one that is ready. Answers would narrowly miss a target of just two, and
/// the window would stay below them. With a wider margin, small calls wait longer.
const QUESTIONS_PER_TARGET: f64 = 2.25;
/// A short timeout takes that margin away, but no more: slow pods behind a URL would lack work.
const MIN_QUESTIONS_PER_TARGET: f64 = 2.0;
/// The time of a floor, in slow questions. One GPU then gets two of them, and several GPUs get one each.
const QUESTIONS_PER_FLOOR: f64 = 1.25;
/// A floor is rounded up to whole questions, so with this time it takes about as long as the largest target.
const MIN_FLOOR_TIME: Duration = Duration::from_secs(3);
/// Time for which the timeout of a call counts.
const MEMORY: Duration = Duration::from_secs(60);
/// Clients send the time that they have left, so calls with one timeout differ a little.
const TIMEOUT_JITTER: Duration = Duration::from_millis(250);

impl Target {
    /// Returns the time that the limit in tokens aims at, for questions that take this long without a queue.
    pub(super) fn for_questions_of(self, seconds: f64) -> f64 {
        let slow = self.timeout.clamp(MIN_QUESTIONS_PER_TARGET * seconds, QUESTIONS_PER_TARGET * seconds);
        slow.clamp(self.usual, MAX_TARGET.as_secs_f64())
    }

    /// Returns the time that the floor aims at, for such questions.
    pub(super) fn for_floor_of(self, seconds: f64) -> f64 {
        (QUESTIONS_PER_FLOOR * seconds).max(MIN_FLOOR_TIME.as_secs_f64()).min(self.longest)
    }
}

impl Timeouts {
    pub(super) fn new(attempt: Duration) -> Self {
        Self { attempt, shortest_call: None }
    }

    pub(super) fn record_call(&mut self, timeout: Duration, now: Time) {
        let shortest = self.shortest(now);
        if timeout <= shortest.saturating_add(TIMEOUT_JITTER) {
            self.shortest_call = Some((timeout.min(shortest), now));
        }
    }

    pub(super) fn target(&self, now: Time) -> Target {
        let timeout = self.shortest(now);
        let usual = (timeout / TARGETS_PER_TIMEOUT).clamp(MIN_TARGET, MAX_TARGET);
        let longest = (timeout / FLOORS_PER_TIMEOUT).max(MIN_TARGET).min(self.attempt / 2);
        Target { usual: usual.as_secs_f64(), timeout: timeout.as_secs_f64(), longest: longest.as_secs_f64() }
    }

    fn shortest(&self, now: Time) -> Duration {
        match self.shortest_call {
            Some((timeout, time)) if now.since(time) < MEMORY => timeout,
            _ => self.attempt,
        }
    }
}
