//! Replaces a version by another one where memory holds only one: replica by replica, while the others serve.
//!
//! The old version is served until half of the replicas have the new one. Then the new one is promoted, and the others
//! change at once, as they serve nothing.

use std::collections::{BTreeMap, BTreeSet};

/// The state of a replica while a version is replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplacementState {
    /// True if it accepts work for the old version.
    pub has_old: bool,
    /// True if it accepts work for the new version.
    pub has_new: bool,
    /// The reason why it cannot load the new version.
    pub problem: Option<String>,
}

/// The next step of a replacement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplacementStep {
    /// Wait until a replica is ready.
    Wait,
    /// Let this replica unload the old version and load the new one.
    Change(String),
    /// Serve the new version, and let the other replicas change to it.
    Promote,
    /// Go back to the old version, for this reason.
    GiveUp(String),
}

// === impl ReplacementStep ===

impl ReplacementStep {
    /// Returns the next step. `changing` has the names of the replicas that were told to change.
    pub fn next(changing: &BTreeSet<String>, replicas: &BTreeMap<String, ReplacementState>) -> Self {
        let state = |name: &String| replicas.get(name).cloned().unwrap_or_default();

        if let Some((name, problem)) = changing.iter().find_map(|name| Some((name, state(name).problem?))) {
            return Self::GiveUp(format!("{name}: {problem}"));
        }

        // A replica that restarts has no record for a while.
        let replica_count = replicas.keys().chain(changing).collect::<BTreeSet<_>>().len();
        if changing.iter().any(|name| !state(name).has_new) {
            return Self::Wait;
        }
        if !changing.is_empty() && 2 * changing.len() >= replica_count {
            return Self::Promote;
        }

        let still_old: Vec<_> =
            replicas.iter().filter(|(name, state)| state.has_old && !changing.contains(*name)).collect();
        match still_old.as_slice() {
            // The last replica that serves stays.
            [] | [_] => Self::Wait,
            [(next, _), ..] => Self::Change((*next).clone()),
        }
    }
}

#[cfg(test)]
mod tests;
