//! The work that a server gets at a time. More would wait in the engine, where tenants take no turns.
//!
//! An engine tells neither its speed nor the size of its steps. So the limit in tokens follows the time of the answers:
//! it grows while they come sooner than a target, and shrinks while they come later.
//!
//! The limit in questions shrinks to what the engine accepts, and slowly grows back.

use std::time::Duration;

use super::event::WindowLimit;
use crate::Time;

/// The window of one server.
pub(super) struct Window {
    limit: WindowLimit,
    /// The limit in questions.
    places: usize,
    /// Number of answers since that has changed.
    answers: usize,
    /// The end of the pause after a refusal.
    resumes_at: Time,

    /// The limit in tokens.
    tokens: f64,
    /// The shortest time of an answer, and the shortest for each of its tokens. They show the engine without a queue.
    min_seconds: f64,
    min_seconds_per_token: f64,
}

/// The least that a question counts. A very short one costs an engine more than its tokens.
pub(super) const MIN_QUESTION_TOKENS: u64 = 128;
/// The lower limit: two of vLLM's smallest default steps, one to compute and one that is ready.
const MIN_TOKENS: f64 = 4096.0;
const MIN_QUESTIONS: usize = 2;

/// The target, as a multiple of the time that a question would take alone. Many pods behind a URL all get work then.
const TARGET_FACTOR: f64 = 2.5;
/// With a shorter target, the pauses between the steps of a GPU would cost speed.
const MIN_TARGET_SECONDS: f64 = 0.4;
/// A gateway that has never seen the engine without a queue must not lengthen that queue without end.
const MAX_TARGET_SECONDS: f64 = 4.0;
const MAX_GROWTH: f64 = 2.0;

/// Number of answers after which a place is added. A refusal by llama.cpp wastes all questions that it has begun.
const ANSWERS_PER_PLACE: usize = 8;
/// The pause after a refusal, unless the engine names one.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(30);

impl Window {
    pub(super) fn new(limit: WindowLimit, check_time: Duration) -> Self {
        Self {
            limit,
            places: max_places(limit),
            answers: 0,
            resumes_at: Time::default(),
            tokens: MIN_TOKENS,
            min_seconds: check_time.as_secs_f64(),
            min_seconds_per_token: f64::MAX,
        }
    }

    /// Returns true if a question may join these open ones, at a server that is `slowdown` times slower than another.
    pub(super) fn has_room(&self, questions: usize, tokens: u64, slowdown: f64) -> bool {
        // the next question is taken to be like the others
        let with_next = tokens + tokens / questions.max(1) as u64;
        let is_busy = questions >= MIN_QUESTIONS && with_next as f64 > self.tokens.max(MIN_TOKENS / slowdown);
        questions < self.places && (!is_busy || matches!(self.limit, WindowLimit::Chosen(_)))
    }

    pub(super) fn is_paused(&self, now: Time) -> bool {
        now < self.resumes_at
    }

    /// Records a refusal beside this many other open questions.
    pub(super) fn record_refusal(&mut self, others: usize, retry_after: Option<Duration>, now: Time) {
        // other gateways may fill the engine for a moment, so one refusal takes at most a tenth
        self.places = others.max(self.places * 9 / 10).clamp(1, self.places);
        self.answers = 0;
        self.resumes_at = self.resumes_at.max(now + retry_after.unwrap_or_default().clamp(MIN_PAUSE, MAX_PAUSE));
    }

    pub(super) fn record_answer(&mut self) {
        self.answers += 1;
        if self.answers == ANSWERS_PER_PLACE {
            self.answers = 0;
            self.places = max_places(self.limit).min(self.places + 1);
        }
    }

    /// Adapts to a question with `tokens`, which has raised those at the server to `open_tokens`.
    pub(super) fn record_time(&mut self, tokens: f64, open_tokens: f64, seconds: f64) {
        self.min_seconds = self.min_seconds.min(seconds);
        self.min_seconds_per_token = self.min_seconds_per_token.min(seconds / tokens);
        let alone = self.min_seconds.max(self.min_seconds_per_token * tokens);
        let target = (TARGET_FACTOR * alone).clamp(MIN_TARGET_SECONDS, MAX_TARGET_SECONDS);

        // by Little's law, the target would have been met with this window
        let ideal = open_tokens * (target / seconds).min(MAX_GROWTH);
        // a quick answer of an idle server is no reason to shrink
        if (seconds > target) == (ideal < self.tokens) {
            self.tokens += (ideal - self.tokens) * tokens / self.tokens.max(open_tokens);
        }
    }
}

fn max_places(limit: WindowLimit) -> usize {
    let (WindowLimit::Slots(places) | WindowLimit::Chosen(places)) = limit;
    places
}
