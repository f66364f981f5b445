//! The gauges of recent scores. They cover all runs with the same labels, which may be those of several tenants.

use std::collections::HashMap;

use tokio::time::Instant;

use super::CallScores;
use super::summary::ScoreSummary;
use super::totals::RunTotals;
use crate::metrics::{self, Owner};

/// The last minutes of each owner.
#[derive(Default)]
pub(super) struct ScoreGauges(HashMap<Owner, RecentScores>);

struct RecentScores {
    totals: RunTotals,
    /// The time of the first scores of the latest generation.
    served_since: Instant,
}

impl ScoreGauges {
    /// Adds the scores of a call, and sets the gauges of its owner.
    pub(super) fn add(&mut self, owner: &Owner, call: &CallScores, summary: ScoreSummary, now: f64) {
        // only a score proves a promotion
        let is_known = self.0.get(owner).is_some_and(|recent| recent.totals.generation == Some(call.generation));
        if call.is_pinned || (call.responses.is_empty() && !is_known) {
            return;
        }
        if !self.0.contains_key(owner) {
            self.0.retain(|_, recent| recent.totals.recent(now).next().is_some());
        }
        let empty = || RecentScores { totals: RunTotals::new(now), served_since: Instant::now() };
        let RecentScores { totals, served_since } = self.0.entry(owner.clone()).or_insert_with(empty);

        if totals.generation.is_some_and(|generation| generation != call.generation) {
            // a call that began before a promotion and ends after it is no rollback
            if call.received < *served_since {
                return;
            }
            *served_since = Instant::now();
        }
        totals.updated_at = now;
        let recent = totals.add_recent(call.generation, summary, &[]);
        if recent.scores() > 0 {
            metrics::set_recent_scores(owner, &recent.to_spread(call.generation));
        }
    }
}
