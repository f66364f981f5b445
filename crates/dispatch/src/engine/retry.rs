//! Decides where a question may be asked again, so that one which crashes engines does not end all of them.
//!
//! A crash fails all questions at the server, and any of them may be its cause. They are *suspects* while it is down.
//!
//! | the question | it may go to a further server |
//! |---|---|
//! | is a suspect | at first only without other suspects. One server gets none, unless it is the last |
//! | was at two servers that are down, or one of its group was | not to the last one |
//! | has failed again as the only suspect of a server | no |

use std::time::Duration;

use super::server::Server;
use crate::Time;

/// The trouble that a question has had.
#[derive(Clone, Default)]
pub(super) struct History {
    /// The servers at which it has failed or was overdue, the latest last.
    pub(super) tried_at: Vec<usize>,
    /// True if it has failed as the only suspect of a server.
    pub(super) has_failed_alone: bool,
}

/// The state of all servers at one moment.
pub(super) struct Fleet<'a> {
    pub(super) servers: &'a [Server],
    pub(super) now: Time,
    /// True for each server that gets questions. One that is in doubt gets them only if all are.
    is_up: Vec<bool>,
    pub(super) up: usize,
    up_without_suspects: usize,
}

/// Time for which a suspect waits to be the only one at a server. Most crashes have other causes.
const MAX_ISOLATION_WAIT: Duration = Duration::from_secs(10);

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
        Self { servers, now, up: up.count(), is_up, up_without_suspects }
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
    pub(super) fn may_retry(&self, history: &History, server: usize, due_at: Time) -> bool {
        let rank = history.rank(server);
        if rank.is_some() {
            let mut better =
                (0..self.servers.len()).filter(|other| self.is_open(*other) && history.rank(*other) < rank);
            return !better.any(|other| history.rank(other).is_some() || !self.is_confined(history));
        }
        if self.is_confined(history) {
            return false;
        }
        if self.fallen(history) == 0 || self.up == 1 {
            return true;
        }
        match self.servers[server].suspects {
            0 => self.up_without_suspects > 1,
            _ => self.now.since(due_at) >= MAX_ISOLATION_WAIT,
        }
    }

    /// Returns true if servers are up, but the question must wait for one of those that are down.
    pub(super) fn is_barred(&self, history: &History) -> bool {
        self.up > 0 && self.is_confined(history) && self.fallen(history) == history.tried_at.len()
    }

    /// Returns true if a question may go to no further server.
    fn is_confined(&self, history: &History) -> bool {
        let fallen = self.fallen(history);
        (fallen > 0 && history.has_failed_alone) || (fallen > 1 && self.up == 1)
    }
}
