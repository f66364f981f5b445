//! Decides where a question may be asked again, so that one which crashes engines does not end all of them.
//!
//! A crash fails all questions at the server, and any of them may be its cause. They are *suspects* while it is down.
//! Most servers stop for other reasons, and often one after another. So a suspect first waits until no more go down.
//!
//! | the question | it may go to a further server |
//! |---|---|
//! | is a suspect | at first only alone. One server gets no suspects, unless it is the last |
//! | was at two servers that are down, or one of its group was | after a longer wait, and not to the last one |
//! | has used up its attempts at those, and is sent again | no |

use std::time::Duration;

use super::server::Server;
use crate::Time;

/// The trouble that a question has had.
#[derive(Clone, Default)]
pub(super) struct History {
    /// The servers at which it has failed or was overdue, the latest last.
    pub(super) tried_at: Vec<usize>,
    /// Number of its failed calls, including those of earlier requests.
    pub(super) failures: u32,
}

/// The state of all servers at one moment.
pub(super) struct Fleet<'a> {
    pub(super) servers: &'a [Server],
    pub(super) now: Time,
    /// True for each server that gets questions. One that is in doubt gets them only if all are.
    is_up: Vec<bool>,
    pub(super) up: usize,
    up_without_suspects: usize,
    /// The time at which the latest of the lost servers went down.
    last_loss: Option<Time>,
}

/// Maximum number of failed calls of a question, without those that no engine has accepted.
pub(super) const MAX_FAILURES: u32 = 4;
/// The time without a further loss for which a suspect of one server waits, and that for a suspect of several.
const FIRST_CALM: Duration = Duration::from_secs(5);
const LATER_CALM: Duration = Duration::from_secs(20);
/// Time for which it then waits to be the only suspect of a server.
const MAX_ISOLATION_WAIT: Duration = Duration::from_secs(15);

// === impl History ===

impl History {
    pub(super) fn add(&mut self, server: usize) {
        self.tried_at.retain(|known| *known != server);
        self.tried_at.push(server);
    }

    /// Returns the order in which servers are preferred: new ones, and then those that it has left first.
    fn rank(&self, server: usize) -> Option<usize> {
        self.tried_at.iter().position(|known| *known == server)
    }
}

// === impl Fleet ===

impl<'a> Fleet<'a> {
    pub(super) fn new(servers: &'a [Server], now: Time) -> Self {
        let mut is_up = Vec::from_iter(servers.iter().map(|server| server.is_healthy(now)));
        if !is_up.contains(&true) {
            is_up = servers.iter().map(|server| server.window.is_some()).collect();
        }
        let up = servers.iter().zip(&is_up).filter(|(_, is_up)| **is_up);
        let up_without_suspects = up.clone().filter(|(server, _)| server.suspects == 0).count();
        let last_loss = servers.iter().filter_map(|server| server.lost_at).max();
        Self { servers, now, up: up.count(), is_up, up_without_suspects, last_loss }
    }

    /// Returns false for a server that is down, or pauses after a refusal.
    pub(super) fn is_open(&self, server: usize) -> bool {
        self.is_up[server] && self.servers[server].window.as_ref().is_some_and(|window| !window.is_paused(self.now))
    }

    /// Returns the number of servers that a question was at, and that are down.
    pub(super) fn fallen(&self, history: &History) -> usize {
        history.tried_at.iter().filter(|server| !self.is_up[**server]).count()
    }

    /// Returns true if a question that has waited since `due_at` may go to this server now.
    pub(super) fn may_retry(&self, history: &History, server: usize, due_at: Time, deadline: Time) -> bool {
        let rank = history.rank(server);
        if rank.is_some() {
            let mut better =
                (0..self.servers.len()).filter(|other| self.is_open(*other) && history.rank(*other) < rank);
            return !better.any(|other| history.rank(other).is_some() || !self.is_confined(history));
        }
        if self.is_confined(history) {
            return false;
        }
        let fallen = self.fallen(history);
        if fallen == 0 || self.up == 1 {
            return true;
        }

        let calm = if fallen == 1 { FIRST_CALM } else { LATER_CALM };
        let mut may_go_at = self.last_loss.map_or(due_at, |loss| due_at.max(loss + calm));
        if self.servers[server].suspects > 0 {
            may_go_at = may_go_at + MAX_ISOLATION_WAIT;
        } else if self.up_without_suspects == 1 {
            return false;
        }
        // caution must leave time for the answer
        self.now >= may_go_at.min(due_at + deadline.since(due_at) / 2)
    }

    /// Returns true if servers are up, but the question must wait for one of those that are down.
    pub(super) fn is_barred(&self, history: &History) -> bool {
        self.up > 0 && self.is_confined(history) && self.fallen(history) == history.tried_at.len()
    }

    /// Returns true if a question may go to no further server.
    fn is_confined(&self, history: &History) -> bool {
        self.fallen(history) > 1 && (self.up == 1 || history.failures >= MAX_FAILURES)
    }
}
