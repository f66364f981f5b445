//! The number of questions that a server gets at a time. It shrinks to what the engine accepts, and slowly grows back.

use std::time::Duration;

use tokio::time::Instant;

/// The window of one server.
#[derive(Default)]
pub(super) struct Window {
    /// The size since the last refusal; None if there was none.
    limit: Option<usize>,
    /// Number of answers since it has changed.
    answers: usize,
    /// The end of the pause after a refusal.
    resumes_at: Option<Instant>,
}

/// The sizes of all servers' windows at one moment.
pub(super) struct Windows(pub(super) Vec<usize>);

/// Number of answers after which it grows by one. A refusal by llama.cpp wastes all questions that it has begun.
const ANSWERS_PER_PLACE: usize = 8;
/// The pause after a refusal, unless the engine names one.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(30);

impl Window {
    /// Returns its size, if the settings or the engine allow `most`. It is 0 during a pause.
    pub(super) fn size(&self, most: usize) -> usize {
        if self.resumes_at.is_some_and(|time| Instant::now() < time) { 0 } else { self.limit.unwrap_or(most).min(most) }
    }

    /// Records a refusal beside this many other open questions. Returns the pause.
    pub(super) fn shrink(&mut self, most: usize, others: usize, retry_after: Option<Duration>) -> Duration {
        // other gateways may fill the engine for a moment, so one refusal takes at most a tenth
        let size = self.limit.unwrap_or(most).min(most);
        self.limit = Some(others.max(size * 9 / 10).min(size).max(1));
        self.answers = 0;

        let pause = retry_after.unwrap_or_default().clamp(MIN_PAUSE, MAX_PAUSE);
        self.resumes_at = self.resumes_at.max(Some(Instant::now() + pause));
        pause
    }

    pub(super) fn record_answer(&mut self) {
        self.answers += 1;
        if self.answers == ANSWERS_PER_PLACE {
            self.answers = 0;
            self.limit = self.limit.map(|limit| limit + 1);
        }
    }
}

impl Windows {
    /// Returns false for a server that is out of service or pauses.
    pub(super) fn is_open(&self, server: usize) -> bool {
        self.0[server] > 0
    }

    /// Returns the number of questions that all other servers may have.
    pub(super) fn of_others(&self, server: usize) -> usize {
        self.0.iter().sum::<usize>() - self.0[server]
    }
}
