//! The work that a server gets at a time. More would wait in the engine, where tenants take no turns.
//!
//! An engine tells neither its speed nor the size of its steps. So the limit in tokens follows the time of the answers:
//! it grows while they come sooner than a target, and shrinks while they come later.
//!
//! The limit in questions shrinks to what the engine accepts, and grows back in doubling strides.

use std::time::Duration;

use super::event::WindowLimit;
use super::target::Target;
use crate::Time;

/// The window of one server.
pub(super) struct Window {
    limit: WindowLimit,
    /// The limit in questions.
    places: usize,
    /// Number of answers since that has changed.
    answers: usize,
    /// Number of places that are added next.
    stride: usize,
    /// The end of the pause after a refusal.
    resumes_at: Time,

    /// The limit in tokens.
    tokens: f64,
    /// The tokens from which the floor takes no further question.
    floor_tokens: f64,
    /// The best speed since a question last had the server to itself. It can only raise the target.
    best_seconds_per_token: f64,
}

/// The least that a question counts. A very short one costs an engine more than its tokens.
pub(super) const MIN_QUESTION_TOKENS: u64 = 128;
/// The *floor* has two of vLLM's smallest default steps, and a question for each GPU of a node.
const MIN_TOKENS: f64 = 4096.0;
const FLOOR_QUESTIONS: usize = 8;
/// Fewer remain until answers show that those are answered in time. Each rank has one to compute, and one that is ready.
const MIN_QUESTIONS_PER_RANK: usize = 2;
const MAX_GROWTH: f64 = 2.0;

/// Number of answers after which places are added. A refusal by llama.cpp wastes all questions that it has begun.
const ANSWERS_PER_STRIDE: usize = 8;
/// The pause after a refusal, unless the engine names one.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(30);

impl Window {
    pub(super) fn new(limit: WindowLimit) -> Self {
        Self {
            limit,
            places: max_places(limit),
            answers: 0,
            stride: 1,
            resumes_at: Time::default(),
            tokens: MIN_TOKENS,
            floor_tokens: 0.0,
            best_seconds_per_token: f64::INFINITY,
        }
    }

    /// Returns true if a question may join these open ones.
    pub(super) fn has_room(&self, questions: usize, tokens: u64) -> bool {
        questions < self.places && !self.has_enough_tokens(questions, tokens)
    }

    /// Returns true if these open questions fill it, and it is no larger than its floor.
    pub(super) fn is_at_floor(&self, questions: usize, tokens: u64) -> bool {
        self.has_enough_tokens(questions, tokens)
            && (self.tokens <= MIN_TOKENS || self.is_below_floor(questions - 1, tokens - tokens / questions as u64))
    }

    /// Returns true if a question may join these whatever the limit in tokens. A chosen window has no such limit.
    fn is_below_floor(&self, questions: usize, tokens: u64) -> bool {
        let WindowLimit::Adaptive { ranks, .. } = self.limit else { return true };
        questions < MIN_QUESTIONS_PER_RANK * ranks
            || (questions < FLOOR_QUESTIONS && (tokens as f64) < self.floor_tokens)
    }

    fn has_enough_tokens(&self, questions: usize, tokens: u64) -> bool {
        if self.is_below_floor(questions, tokens) {
            return false;
        }
        // the next question is taken to be like the others
        (tokens + tokens / questions as u64) as f64 > self.tokens.max(MIN_TOKENS)
    }

    pub(super) fn is_paused(&self, now: Time) -> bool {
        now < self.resumes_at
    }

    /// Records a refusal beside this many other open questions.
    pub(super) fn record_refusal(&mut self, others: usize, retry_after: Option<Duration>, now: Time) {
        // other gateways may fill the engine for a moment, so one refusal takes at most a tenth
        self.places = others.max(self.places * 9 / 10).clamp(1, self.places);
        self.answers = 0;
        self.stride = 1;
        self.resumes_at = self.resumes_at.max(now + retry_after.unwrap_or_default().clamp(MIN_PAUSE, MAX_PAUSE));
    }

    pub(super) fn record_answer(&mut self) {
        self.answers += 1;
        if self.answers == ANSWERS_PER_STRIDE {
            self.answers = 0;
            self.places = max_places(self.limit).min(self.places + self.stride);
            self.stride = self.places.min(2 * self.stride);
        }
    }

    /// Forgets the best speed, which may be that of a hit in the cache, or of a faster pod.
    pub(super) fn forget_speed(&mut self) {
        self.best_seconds_per_token = f64::INFINITY;
    }

    /// Adapts to a question with `tokens`, which has raised those at the server to `open_tokens`.
    pub(super) fn record_time(&mut self, tokens: f64, open_tokens: f64, seconds: f64, target: Target) {
        self.best_seconds_per_token = self.best_seconds_per_token.min(seconds / tokens);
        let seconds_alone = self.best_seconds_per_token * tokens;
        self.floor_tokens = open_tokens * target.for_floor_of(seconds_alone) / seconds;
        let target = target.for_questions_of(seconds_alone);

        // by Little's law, the target would have been met with this window
        let ideal = open_tokens * (target / seconds).min(MAX_GROWTH);
        let is_late = seconds > target;
        let would_shrink = ideal < self.tokens;
        // Shrink only after a late answer, and grow only after a quick one: an idle server says little about its limit.
        if is_late == would_shrink {
            // An answer counts by its share, so one full window moves the limit once.
            self.tokens += (ideal - self.tokens) * tokens / self.tokens.max(open_tokens);
        }
    }
}

fn max_places(limit: WindowLimit) -> usize {
    let (WindowLimit::Adaptive { slots: places, .. } | WindowLimit::Chosen(places)) = limit;
    places
}
