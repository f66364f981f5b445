//! Chooses the next question for a server that has room.
//!
//! The conversations of a reward model's group follow the first one to its server, whose cache then has their prompt.
//! A judge's questions do not, because a critique takes much longer than its prompt. Nor do long responses to a short
//! prompt: they would wait for each other at one server while others are idle.

use std::time::Duration;

use protocol::ReadoutKind;

use super::backlog::{Backlog, TURN_TOKENS};
use super::question::QuestionId;
use super::retry::Fleet;
use crate::Time;

/// The relation of a question that has had its turn to a server.
enum Fit {
    Suits,
    /// It has waited this long for the server of its group.
    PrefersOther(Duration),
    MustWait,
}

/// Time after which a question leaves its group for a server that has nothing else to do.
const MAX_GROUP_WAIT: Duration = Duration::from_secs(1);
/// A response follows its group if it is at most this many times as long as the prompt.
const MAX_RESPONSE_RATIO: usize = 32;
/// Number of questions that may wait for each other server. They are ahead of the fair queue.
const MAX_WAITING_FOR_SERVER: usize = 64;
/// The limits of a head start: about one group, without its prompt.
const HEAD_START_QUESTIONS: usize = 16;
const HEAD_START_TOKENS: u64 = 4 * TURN_TOKENS;

impl Backlog {
    /// Takes the next question for a server.
    pub(super) fn pop(&mut self, server: usize, fleet: &Fleet<'_>) -> Option<QuestionId> {
        self.give_head_start(fleet.now);
        let index = self.find_due(server, fleet)?;
        let id = self.due.remove(index)?;
        let open = self.questions.get_mut(&id)?;
        open.due_at = None;

        if open.group_server.is_none() && open.question.readout.kind == ReadoutKind::Score {
            for (_, other) in self.questions.range_mut(self.group_of(id)).filter(|(other, _)| **other != id) {
                other.group_server = Some(server);
            }
        }
        Some(id)
    }

    /// Queues a question that has had its turn.
    pub(super) fn make_due(&mut self, id: QuestionId, time: Time) {
        if let Some(open) = self.questions.get_mut(&id)
            && open.due_at.replace(time).is_none()
        {
            self.due.push_back(id);
        }
    }

    /// Lets the first group of a tenant that has just arrived go whole, as at replicas. The tenant is charged as usual.
    fn give_head_start(&mut self, now: Time) {
        let Some(tenant) = self.queue.tenants().next().cloned() else { return };
        if !self.queue.is_behind(&tenant) || tenant.is_of_checks() {
            return;
        }

        let mut tokens = 0;
        let mut count = 0;
        while count < HEAD_START_QUESTIONS
            && tokens < HEAD_START_TOKENS
            && self.queue.peek_tenant(&tenant).is_some()
            && let Some(id) = self.queue.pop_tenant(&tenant)
        {
            self.make_due(id, now);
            tokens += self.questions.get(&id).map_or(0, |open| open.question.tail.len() as u64);
            count += 1;
        }
        self.due.rotate_right(count);
    }

    /// Returns the index of a due question for a server. Further questions get their turn until there is one.
    fn find_due(&mut self, server: usize, fleet: &Fleet<'_>) -> Option<usize> {
        let mut for_others = 0;
        let mut impatient = None;
        for index in 0.. {
            if index == self.due.len() {
                if fleet.servers[server].is_trying_suspect() && fleet.up > 1 {
                    break;
                }
                let Some(id) = self.queue.pop() else { break };
                self.make_due(id, fleet.now);
            }
            match self.fit(*self.due.get(index)?, server, fleet) {
                Fit::Suits => return Some(index),
                Fit::PrefersOther(_) if for_others >= MAX_WAITING_FOR_SERVER * (fleet.up - 1) => return Some(index),
                Fit::PrefersOther(waited) => {
                    for_others += 1;
                    if waited >= MAX_GROUP_WAIT {
                        impatient = Some(index);
                    }
                }
                Fit::MustWait => {}
            }
        }
        impatient
    }

    fn fit(&self, id: QuestionId, server: usize, fleet: &Fleet<'_>) -> Fit {
        let Some(open) = self.questions.get(&id) else { return Fit::MustWait };
        let due_at = open.due_at.unwrap_or_default();
        if fleet.now < due_at || open.attempts.iter().any(|attempt| attempt.server == server) {
            return Fit::MustWait;
        }
        if !open.history.tried_at.is_empty() {
            let deadline = self.requests.get(&open.request).map_or(due_at, |request| request.expiry_after(due_at));
            return if fleet.may_retry(&open.history, server, due_at, deadline) { Fit::Suits } else { Fit::MustWait };
        }

        let is_prompt_worth_waiting = open.question.tail.len() <= MAX_RESPONSE_RATIO * open.question.prefix.len();
        match open.group_server {
            Some(other) if other != server && fleet.is_open(other) && is_prompt_worth_waiting => {
                Fit::PrefersOther(fleet.now.since(due_at))
            }
            _ => Fit::Suits,
        }
    }
}
