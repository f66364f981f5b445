//! One URL of an engine: its open calls, its window and its speed.

use std::collections::BTreeMap;
use std::time::Duration;

use super::event::{AttemptId, WindowLimit};
use super::question::Question;
use super::target::Target;
use super::window::{MIN_QUESTION_TOKENS, Window};
use crate::{ComputedScore, Time};

/// One URL.
#[derive(Default)]
pub(super) struct Server {
    /// None while it is out of service.
    pub(super) window: Option<Window>,
    /// The time at which it went down, until it returns.
    pub(super) lost_at: Option<Time>,
    pub(super) attempts: BTreeMap<AttemptId, Attempt>,
    /// The tokens of these in its window.
    tokens: u64,
    /// Number of these whose question may have crashed another server.
    pub(super) suspects: usize,

    /// Its speed for questions that it only reads, by the tokens that were open with each.
    reading: Pace,
    /// Its speed for critiques, by their tokens.
    writing: Pace,
    check_time: Duration,
    /// The time of the first question since its last answer. It stays after callers have given up.
    silent_since: Option<Time>,
    /// True from a failed call until its next sign of life.
    pub(super) may_have_crashed: bool,
}

/// An open call.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    pub(super) sent: Time,
    work: Work,
    pub(super) is_suspect: bool,
    /// True if its question was queued for another server. The call goes on, because the first answer counts.
    pub(super) is_overdue: bool,
}

#[derive(Clone, Copy)]
enum Work {
    /// One pass over `tokens`. With it, the server had `open_tokens`.
    Read { tokens: u64, open_tokens: u64 },
    /// A critique. It takes a slot, and only a small part of each step.
    Write { max_tokens: u64 },
}

/// Sums over answers, in which earlier ones fade.
#[derive(Default)]
struct Pace {
    count: f64,
    seconds: f64,
    /// The tokens on which the time of each has depended.
    size: f64,
    tokens: f64,
    /// The seconds of each, divided by the number of questions that shared them.
    own_seconds: f64,
}

/// The time that a server without answers may take for one, and the shortest silence that is unusual.
const MIN_SILENCE: Duration = Duration::from_secs(5);
/// The weight that earlier answers keep in the sums, at each answer.
const DECAY: f64 = 0.95;
/// The weight of about eight answers, before which servers are not compared.
const MIN_COMPARED_ANSWERS: f64 = 6.5;

// === impl Server ===

impl Server {
    pub(super) fn enter_service(&mut self, limit: WindowLimit, check_time: Duration, now: Time) {
        self.window = Some(Window::new(limit));
        self.lost_at = None;
        self.check_time = check_time;
        self.record_sign_of_life(now);
    }

    pub(super) fn has_room(&self) -> bool {
        self.window.as_ref().is_some_and(|window| window.has_room(self.attempts.len(), self.tokens))
    }

    /// Returns true if it reads a single suspect. Other work would make each such trial take as long as a whole window.
    pub(super) fn is_trying_suspect(&self) -> bool {
        self.suspects == 1 && self.tokens > 0
    }

    pub(super) fn is_at_floor(&self) -> bool {
        self.window.as_ref().is_some_and(|window| window.is_at_floor(self.attempts.len(), self.tokens))
    }

    /// Describes a call that starts now. `has_prompt` is true if the server has got another question of the group.
    pub(super) fn new_attempt(&self, question: &Question, has_prompt: bool, is_suspect: bool, now: Time) -> Attempt {
        let tokens = MIN_QUESTION_TOKENS.max(if has_prompt { question.tail.len() as u64 } else { question.tokens() });
        let work = match question.critique_tokens {
            Some(max_tokens) => Work::Write { max_tokens },
            None => Work::Read { tokens, open_tokens: self.tokens + tokens },
        };
        Attempt { sent: now, work, is_suspect, is_overdue: false }
    }

    pub(super) fn insert(&mut self, id: AttemptId, attempt: Attempt) {
        self.tokens += attempt.work.window_tokens();
        self.suspects += usize::from(attempt.is_suspect);
        self.silent_since.get_or_insert(attempt.sent);
        self.attempts.insert(id, attempt);
    }

    pub(super) fn remove(&mut self, id: AttemptId) -> Option<Attempt> {
        let attempt = self.attempts.remove(&id)?;
        self.tokens -= attempt.work.window_tokens();
        self.suspects -= usize::from(attempt.is_suspect);
        Some(attempt)
    }

    /// Records the answer of a call that has been removed.
    pub(super) fn record_answer(&mut self, attempt: Attempt, score: &ComputedScore, target: Target, now: Time) {
        self.record_sign_of_life(now);
        let Some(window) = &mut self.window else { return };
        window.record_answer();

        let seconds = now.since(attempt.sent).as_secs_f64();
        let written = score.generated_tokens();
        let (pace, size) = match attempt.work {
            Work::Read { tokens, open_tokens } => {
                if open_tokens == tokens && self.attempts.is_empty() {
                    window.forget_speed();
                }
                window.record_time(tokens as f64, open_tokens as f64, seconds, target);
                (&mut self.reading, open_tokens)
            }
            Work::Write { .. } => (&mut self.writing, written.max(1).into()),
        };
        pace.count = pace.count * DECAY + 1.0;
        pace.seconds = pace.seconds * DECAY + seconds;
        pace.size = pace.size * DECAY + size as f64;
        pace.tokens = pace.tokens * DECAY + f64::from(score.tokens) + f64::from(written);
        pace.own_seconds = pace.own_seconds * DECAY + seconds / (self.attempts.len() + 1) as f64;
    }

    pub(super) fn record_sign_of_life(&mut self, now: Time) {
        self.may_have_crashed = false;
        self.silent_since = (!self.attempts.is_empty()).then_some(now);
    }

    /// Returns the time that it would need for a call that is at `holder`; None for its first critique.
    pub(super) fn expected_time(&self, attempt: &Attempt, holder: &Self) -> Option<Duration> {
        match attempt.work {
            // later questions can share its step
            Work::Read { open_tokens, .. } => {
                Some(self.reading.time_for(open_tokens.max(holder.tokens)).unwrap_or(self.check_time.max(MIN_SILENCE)))
            }
            Work::Write { max_tokens } => self.writing.time_for(max_tokens),
        }
    }

    /// Returns the time that an answer takes with the work that it has now.
    pub(super) fn usual_time(&self) -> Duration {
        self.reading.time_for(self.tokens).max(self.writing.time_for(0)).unwrap_or(self.check_time)
    }

    /// Returns the time without an answer, if that is unusually long.
    pub(super) fn long_silence(&self, now: Time) -> Option<Duration> {
        let silence = now.since(self.silent_since?);
        (self.window.is_some() && silence > MIN_SILENCE && silence > 2 * self.usual_time()).then_some(silence)
    }

    pub(super) fn is_healthy(&self, now: Time) -> bool {
        self.window.is_some() && !self.may_have_crashed && self.long_silence(now).is_none()
    }

    /// Returns a measure of its speed that can be compared with that of other servers, once it is known.
    pub(super) fn seconds_per_token(&self) -> Option<f64> {
        let pace = self.main_pace();
        (self.window.is_some() && pace.count >= MIN_COMPARED_ANSWERS).then(|| pace.seconds / pace.size)
    }

    pub(super) fn tokens_per_second(&self) -> Option<u64> {
        let pace = self.main_pace();
        (self.window.is_some() && pace.own_seconds > 0.0).then(|| (pace.tokens / pace.own_seconds) as u64)
    }

    fn main_pace(&self) -> &Pace {
        if self.writing.count > 0.0 { &self.writing } else { &self.reading }
    }
}

// === impl Work ===

impl Work {
    fn window_tokens(self) -> u64 {
        if let Self::Read { tokens, .. } = self { tokens } else { 0 }
    }
}

// === impl Pace ===

impl Pace {
    /// Returns the time for work of this size, but at least the mean; None before the first answer.
    fn time_for(&self, size: u64) -> Option<Duration> {
        if self.count == 0.0 {
            return None;
        }
        Duration::try_from_secs_f64(self.seconds * (size as f64 / self.size).max(1.0 / self.count)).ok()
    }
}
