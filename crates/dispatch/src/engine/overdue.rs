//! Finds the questions that take too long.
//!
//! - One that takes far longer than at the fastest server is *overdue*. It also goes to another server.
//! - One that takes far longer than usual at its own server is *stuck*. Its call is closed, and it is asked again with
//!   twice the patience.
//! - One that may go to no server fails: at once if it has used up its attempts, or else if no server returns.

use std::time::Duration;

use super::EngineCore;
use super::event::{AttemptId, EngineAction};
use super::retry::{Fleet, MAX_FAILURES};
use super::server::{Attempt, Server};
use crate::{ScoringFailure, Time};

/// The multiple of its expected time that a question may take.
const PATIENCE: u32 = 3;
const OVERDUE_MARGIN: Duration = Duration::from_secs(2);
/// This margin is wider, because a closed call loses its place in the engine.
const STUCK_MARGIN: Duration = Duration::from_secs(10);

/// Time for which a suspect that is kept from the last server waits for another. An engine needs minutes to start.
const SUSPECT_WAIT: Duration = Duration::from_secs(300);

impl EngineCore {
    pub(super) fn move_late_questions(&mut self, now: Time) {
        let fastest = self.fastest_server().map(|(server, _)| server);
        let mut stuck = Vec::new();
        let mut overdue = Vec::new();
        for server in &self.servers {
            for (id, attempt) in &server.attempts {
                if self.is_stuck(*id, attempt, now) {
                    stuck.push(*id);
                } else if !attempt.is_overdue && self.servers.len() > 1 && is_overdue(attempt, server, fastest, now) {
                    overdue.push(*id);
                }
            }
        }

        for id in stuck {
            let Some(attempt) = self.abort(id) else { continue };
            self.actions.push(EngineAction::ReportStuck(id.server, now.since(attempt.sent)));
            self.backlog.questions.entry(id.question).and_modify(|open| open.aborts += 1);
            self.record_trouble(id, attempt);
            self.retry(id.question, now);
        }
        for id in overdue {
            self.servers[id.server].attempts.entry(id).and_modify(|attempt| attempt.is_overdue = true);
            self.backlog.questions.entry(id.question).and_modify(|open| open.history.add(id.server));
            self.retry(id.question, now);
        }
    }

    fn is_stuck(&self, id: AttemptId, attempt: &Attempt, now: Time) -> bool {
        let server = &self.servers[id.server];
        let Some(expected) = server.expected_time(attempt, server) else { return false };
        let aborts = self.backlog.questions.get(&id.question).map_or(0, |open| open.aborts);
        now.since(attempt.sent) > (STUCK_MARGIN + PATIENCE * expected).saturating_mul(2_u32.saturating_pow(aborts))
    }

    pub(super) fn fail_barred_questions(&mut self, now: Time) {
        let fleet = Fleet::new(&self.servers, now);
        let mut barred = Vec::new();
        for id in &self.backlog.due {
            let Some(open) = self.backlog.questions.get(id) else { continue };
            let has_waited = open.due_at.is_some_and(|due_at| now.since(due_at) > SUSPECT_WAIT);
            let is_hopeless = has_waited || open.history.failures >= MAX_FAILURES;
            // a silent server may only be slow
            let are_lost = open.history.tried_at.iter().all(|server| self.servers[*server].window.is_none());
            if is_hopeless && are_lost && open.attempts.is_empty() && fleet.is_barred(&open.history) {
                barred.push(*id);
            }
        }

        for id in barred {
            let problem = "has gone down at several URLs with this conversation or its group, so the other URLs do not \
                           get it: see the engine's log";
            self.finish(id, Err(ScoringFailure::Engine(problem.to_owned())), now..now);
        }
    }
}

fn is_overdue(attempt: &Attempt, holder: &Server, fastest: Option<&Server>, now: Time) -> bool {
    let expected = fastest.unwrap_or(holder).expected_time(attempt, holder);
    holder.window.is_none() || expected.is_some_and(|time| now.since(attempt.sent) > OVERDUE_MARGIN + PATIENCE * time)
}
