//! The state of one URL of an engine: its health, its window and its speed. The status lists it like a replica.

use std::sync::Arc;
use std::time::Duration;

use completion::{Endpoint, Engine, Error};
use dispatch::{ReplicaRole, ReplicaView};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::window::Window;

/// Number of failures in a row after which a server gets no questions until it has passed a check.
const MAX_FAILURES_IN_A_ROW: u32 = 8;
/// Time without an answer after which a server is probed, unless its answers usually take half as long or longer.
const MIN_SILENCE: Duration = Duration::from_secs(5);
/// Time for which the status shows a remark.
const REMARK_DURATION: Duration = Duration::from_secs(60);
/// The factor from which a server counts as slower than another.
const MIN_SLOWDOWN: f64 = 3.0;
/// The weight that earlier answers keep in the averages, at each answer.
const DECAY: f64 = 0.95;
/// The weight of about eight answers, before which servers are not compared.
const MIN_COMPARED_ANSWERS: f64 = 6.5;

/// One URL.
pub(super) struct Server {
    pub(super) endpoint: Endpoint,
    /// The engine, or the reason why it gets no questions; None until the first check has ended.
    health: Option<Result<Arc<Engine>, Error>>,
    failures_in_a_row: u32,
    /// The latest trouble that has not taken it out of service.
    remark: Option<(Instant, String)>,

    /// The window in the settings.
    chosen_window: Option<usize>,
    window: Window,
    /// Number of its open questions.
    pub(super) taken: usize,
    /// Cancels its current calls.
    pub(super) calls: CancellationToken,
    recent: RecentAnswers,
    /// The time of the first question since its last answer.
    silent_since: Option<Instant>,
}

/// Sums over answers, in which earlier ones fade.
#[derive(Default)]
struct RecentAnswers {
    count: f64,
    tokens: f64,
    seconds: f64,
    /// The seconds of each, divided by the number of questions that shared them.
    own_seconds: f64,
}

impl Server {
    pub(super) fn new(endpoint: Endpoint, chosen_window: Option<usize>) -> Self {
        Self {
            endpoint,
            health: None,
            failures_in_a_row: 0,
            remark: None,
            chosen_window,
            window: Window::default(),
            taken: 0,
            calls: CancellationToken::new(),
            recent: RecentAnswers::default(),
            silent_since: None,
        }
    }

    /// Returns the engine if it accepts questions.
    pub(super) fn engine(&self) -> Option<&Arc<Engine>> {
        self.health.as_ref()?.as_ref().ok()
    }

    /// Returns the number of questions that it may have now.
    pub(super) fn window(&self) -> usize {
        self.window.size(self.full_window())
    }

    /// Records that the engine had no room for a question, which still counts as open. Returns the pause.
    pub(super) fn record_refusal(&mut self, retry_after: Option<Duration>) -> Duration {
        self.window.shrink(self.full_window(), self.taken - 1, retry_after)
    }

    /// Returns the window of an engine that has refused nothing.
    pub(super) fn full_window(&self) -> usize {
        self.engine().map_or(0, |engine| self.chosen_window.unwrap_or(engine.slots()))
    }

    /// Records the result of a check. One that was not `thorough` keeps a server in service, but brings none back.
    pub(super) fn record_check(&mut self, result: Result<Arc<Engine>, Error>, was_thorough: bool) {
        match result {
            Ok(engine) if was_thorough => {
                tracing::info!(url = self.endpoint.url(), "the engine is ready");
                self.health = Some(Ok(engine));
                self.failures_in_a_row = 0;
                self.window = Window::default();
                self.record_sign_of_life();
            }
            Ok(_) => {}
            Err(Error::Busy(_)) if self.engine().is_some() => {}
            Err(error) => {
                // its questions would wait for their own, much longer timeout
                if matches!(error, Error::Timeout(_) | Error::Mismatch(_)) {
                    std::mem::take(&mut self.calls).cancel();
                }
                self.take_out(error);
            }
        }
    }

    pub(super) fn record_question(&mut self) {
        self.taken += 1;
        self.silent_since.get_or_insert_with(Instant::now);
    }

    /// Returns the time without an answer, if that is unusually long. It goes on after callers have given up.
    pub(super) fn long_silence(&self) -> Option<Duration> {
        let usual = Duration::from_secs_f64(self.recent.seconds / self.recent.count.max(1.0));
        let silence = self.silent_since?.elapsed();
        (self.engine().is_some() && silence > MIN_SILENCE.max(2 * usual)).then_some(silence)
    }

    pub(super) fn record_sign_of_life(&mut self) {
        self.silent_since = (self.taken > 0).then(Instant::now);
    }

    /// Records that it hangs. The last server in service keeps its questions, because it may only be slow.
    pub(super) fn record_hang(&mut self, silence: Duration, is_last: bool) {
        let error = Error::Hung(silence);
        if !is_last {
            return self.take_out(error);
        }
        if self.remark().is_none() {
            tracing::warn!(url = self.endpoint.url(), "the engine {error}");
        }
        self.remark = Some((Instant::now(), error.to_string()));
    }

    /// Records an answer with this many tokens, while it still has its place in the window.
    pub(super) fn record_answer(&mut self, tokens: u64, time: Duration, timeout: Duration) {
        self.failures_in_a_row = 0;
        self.window.record_answer();
        self.silent_since = (self.taken > 1).then(Instant::now);
        if time > timeout / 2 {
            self.remark = Some((Instant::now(), format!("is slow: a question took {time:.1?} of at most {timeout:?}")));
        }

        let recent = &mut self.recent;
        recent.count = recent.count * DECAY + 1.0;
        recent.tokens = recent.tokens * DECAY + tokens as f64;
        recent.seconds = recent.seconds * DECAY + time.as_secs_f64();
        recent.own_seconds = recent.own_seconds * DECAY + time.as_secs_f64() / self.taken as f64;
    }

    /// Records that a question has failed.
    pub(super) fn record_failure(&mut self, error: &Error) {
        // the other questions of a server that has died add nothing
        if self.engine().is_none() {
            return;
        }

        // all tenants read the status, and these answers may quote the question of one
        let error = match error {
            Error::Status { status, .. } => Error::Status { status: *status, body: "see its log".to_owned() },
            Error::Malformed(_) => Error::Malformed("see its log".to_owned()),
            other => other.clone(),
        };
        if self.remark().is_none() {
            tracing::warn!(url = self.endpoint.url(), "a question has failed: the engine {error}");
        }
        self.remark = Some((Instant::now(), format!("{error} (in the last minute)")));

        self.failures_in_a_row += u32::from(!matches!(error, Error::Busy(_)));
        if error.is_outage() || self.failures_in_a_row >= MAX_FAILURES_IN_A_ROW {
            self.take_out(error);
        }
    }

    fn take_out(&mut self, error: Error) {
        if !matches!(&self.health, Some(Err(known)) if known.word() == error.word()) {
            tracing::warn!(url = self.endpoint.url(), "out of service: the engine {error}");
        }
        self.health = Some(Err(error));
    }

    /// Returns its recent trouble.
    pub(super) fn remark(&self) -> Option<&str> {
        let (time, remark) = self.remark.as_ref()?;
        (time.elapsed() < REMARK_DURATION).then_some(remark)
    }

    /// Returns the time that a question takes for each of its tokens, once that is known.
    pub(super) fn seconds_per_token(&self) -> Option<f64> {
        let is_known = self.engine().is_some() && self.recent.count >= MIN_COMPARED_ANSWERS;
        is_known.then(|| self.recent.seconds / self.recent.tokens)
    }

    /// Describes it as a replica. `fastest` is the least time for a token among the servers of its model.
    pub(super) fn view(&self, model: &str, number: usize, fastest: f64) -> ReplicaView {
        let role = match &self.health {
            None => ReplicaRole::Dialing,
            Some(Ok(_)) => ReplicaRole::Ready,
            Some(Err(error @ Error::Mismatch(_))) => ReplicaRole::Refused(error.to_string()),
            Some(Err(error)) => ReplicaRole::Lost(error.to_string()),
        };
        let slowdown = self.seconds_per_token().map_or(1.0, |seconds| seconds / fastest);
        let has_speed = role == ReplicaRole::Ready && self.recent.own_seconds > 0.0;

        ReplicaView {
            name: format!("{model}/engine-{number}"),
            model: model.to_owned(),
            address: self.endpoint.url().to_owned(),
            role,
            tokens_per_second: has_speed.then(|| (self.recent.tokens / self.recent.own_seconds) as u64),
            slowdown: (slowdown >= MIN_SLOWDOWN).then_some(slowdown as u32),
            ..ReplicaView::default()
        }
    }
}
