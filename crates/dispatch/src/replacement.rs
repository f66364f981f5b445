//! Replaces a version by another one where memory holds only one: replica by replica, while the others serve.
//!
//! All replicas check the files first. The old version is served until half of the replicas have the new one. Then the
//! new one is promoted, and the others change at once, as they serve nothing. If one of them cannot, all go back.
//!
//! Each decision gets `unchanged_for`: the time for which neither the replacement nor the state of a replica has changed.
//!
//! A replacement that fails after its promotion is undone by one in the other direction, which begins with the replicas
//! that do not serve. So the others keep the new weights if the old files are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The state of a replica while a version is replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplacementState {
    /// True if it accepts work for the old version.
    pub has_old: bool,
    /// True if it accepts work for the new version.
    pub has_new: bool,
    /// The reason why it cannot load the new version.
    pub problem: Option<String>,
    /// The progress of its check of the new version's files.
    pub check: FileCheck,
}

/// The progress of a replica's check of a version's files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FileCheck {
    /// It has not begun.
    #[default]
    Silent,
    /// The replica reads the files.
    Running,
    /// All ranks have read the files.
    Passed,
}

/// The next step of a replacement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplacementStep {
    /// Wait until a replica is ready.
    Wait,
    /// Let this replica unload the old version and load the new one.
    Change(String),
    /// Go on without this replica, which was told to change and is gone.
    Skip(String),
    /// Serve the new version, and let the other replicas change to it.
    Promote,
    /// Forget the old version.
    Finish,
    /// Go back to the old version, for this reason.
    GiveUp(String),
}

/// Time in which replicas show up that have just been woken or told to change.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Time limit for a replica to begin its check.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a replica may have no record. One that restarts, or changes its version, has none for a moment.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for any progress. A replica may have to download the weights.
const STALL_TIMEOUT: Duration = Duration::from_secs(3600);

// === impl ReplacementStep ===

impl ReplacementStep {
    /// Returns the step while replicas check the files; None once the first one may change. Replicas that sleep are
    /// known only when they report, so `replicas` may be empty.
    pub fn while_checking(replicas: &BTreeMap<String, ReplacementState>, unchanged_for: Duration) -> Option<Self> {
        if let Some(reason) = failure(replicas, unchanged_for) {
            return Some(Self::GiveUp(reason));
        }

        let any_is = |check| replicas.values().any(|state| state.check == check);
        let may_report = replicas.is_empty() || any_is(FileCheck::Silent);
        let patience = if may_report { SILENCE_TIMEOUT } else { SETTLE_TIME };
        (any_is(FileCheck::Running) || unchanged_for < patience).then_some(Self::Wait)
    }

    /// Returns the next step before the promotion. `changing` has the names of the replicas that were told to change.
    pub fn next(
        changing: &BTreeSet<String>,
        replicas: &BTreeMap<String, ReplacementState>,
        unchanged_for: Duration,
    ) -> Self {
        if let Some(reason) = failure(replicas, unchanged_for) {
            return Self::GiveUp(reason);
        }

        let absence_counts = unchanged_for >= ABSENCE_TIMEOUT;
        if let Some(gone) = changing.iter().find(|name| !replicas.contains_key(*name)) {
            return if absence_counts { Self::Skip(gone.clone()) } else { Self::Wait };
        }
        if replicas.iter().any(|(name, state)| changing.contains(name) && !state.has_new) {
            return Self::Wait;
        }
        if !changing.is_empty() && 2 * changing.len() >= replicas.len() {
            return Self::Promote;
        }
        if replicas.len() < 2 && absence_counts {
            return Self::GiveUp("no second replica is left to serve meanwhile".to_owned());
        }

        let still_old: Vec<_> =
            replicas.iter().filter(|(name, state)| state.has_old && !changing.contains(*name)).collect();
        match still_old.as_slice() {
            // The last replica that serves stays.
            [] | [_] => Self::Wait,
            [(next, _), ..] => Self::Change((*next).clone()),
        }
    }

    /// Returns the next step after the promotion.
    pub fn after_promotion(replicas: &BTreeMap<String, ReplacementState>, unchanged_for: Duration) -> Self {
        if replicas.is_empty() {
            return Self::Wait;
        }
        if replicas.values().all(|state| state.has_new) {
            return if unchanged_for >= SETTLE_TIME { Self::Finish } else { Self::Wait };
        }
        failure(replicas, unchanged_for).map_or(Self::Wait, Self::GiveUp)
    }
}

/// Returns the reason why not all replicas will get the new version.
fn failure(replicas: &BTreeMap<String, ReplacementState>, unchanged_for: Duration) -> Option<String> {
    let problem = replicas.iter().find_map(|(name, state)| Some(format!("{name}: {}", state.problem.as_ref()?)));
    let stalled = || format!("no replica has made progress for {} minutes", STALL_TIMEOUT.as_secs() / 60);
    problem.or_else(|| (unchanged_for >= STALL_TIMEOUT).then(stalled))
}

#[cfg(test)]
mod tests;
