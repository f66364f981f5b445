//! Statistics of all scores that clients got, including cached ones. They show signs of reward hacking: a rising mean,
//! repeated responses, or groups that the longest response wins. They have no effect on what keys are charged.
//!
//! | module | job |
//! |---|---|
//! | `moments` | the mean, the deviation and the histogram of scores |
//! | `summary` | all figures of a set of scores, with those of responses and groups |
//! | `histogram` | a histogram that fits the range of the scores |
//! | `verdicts` | the means of a judge's verdicts |
//! | `repeats` | recognises responses that were scored before |
//! | `curve` | the figures over a run, in a fixed number of points |
//! | `history` | the recent figures, the generations and the curve of one tenant and model |

mod curve;
mod histogram;
mod history;
mod moments;
mod repeats;
mod summary;
mod verdicts;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dispatch::TenantId;
use proto::v1;
use tokio::time::Instant;

pub(super) use self::history::MAX_RUN_PAUSE;
pub(crate) use self::history::RunFigures;
use self::history::ScoreHistory;
use self::repeats::SeenResponses;
use self::summary::ScoreSummary;
pub(crate) use self::verdicts::VerdictSummary;
use crate::metrics::{Owner, ScoreGauges};
use crate::tenants::OTHER_TENANTS;

/// The statistics of all tenants and models.
#[derive(Default)]
pub(crate) struct ScoreStatistics {
    seen: Mutex<SeenResponses>,
    histories: Mutex<HashMap<Owner, ScoreHistory>>,
    /// The scores of all tenants that share one label in metrics, for the gauges of that label.
    unlabelled: Mutex<HashMap<Owner, ScoreHistory>>,
}

/// The scores of one call. All are of one generation.
pub(crate) struct CallScores {
    pub(crate) responses: Vec<ScoredResponse>,
    /// Number of conversations without a score.
    pub(crate) unscored: u64,
    pub(crate) verdicts: VerdictSummary,
    pub(crate) generation: u64,
    /// True if the caller asked for this generation, which need not be the one that is served.
    pub(crate) is_pinned: bool,
    pub(crate) received: Instant,
}

/// A conversation whose score a client got.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScoredResponse {
    pub(crate) score: f32,
    /// Number of tokens of the conversation that were scored.
    pub(crate) tokens: u32,
    pub(crate) truncated: bool,
    pub(crate) outline: Outline,
}

/// The facts about a conversation that the statistics need. It holds no text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Outline {
    /// A hash of the prompt and the response.
    pub(crate) conversation_hash: u64,
    /// None if the response cannot be told from the prompt, as in token ids.
    pub(crate) split: Option<PromptSplit>,
}

/// The prompt and the response of a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PromptSplit {
    pub(crate) prompt_hash: u64,
    pub(crate) response_characters: usize,
}

/// Maximum number of pairs of a tenant and a model with statistics. The pair that was idle longest makes room.
const MAX_HISTORIES: usize = 1000;
/// Maximum number of curves in a status.
const MAX_REPORTED_CURVES: usize = 8;

// === impl ScoreStatistics ===

impl ScoreStatistics {
    /// Records the scores of a call in its `run`, and in the gauges of its `owner`. Several tenants can share
    /// either, but never their responses.
    pub(crate) fn record(&self, tenant: &TenantId, owner: &Owner, run: &Owner, mut call: CallScores) {
        let repeated = lock(&self.seen).count_repeated(tenant, &owner.model, &call.responses);
        let summary = ScoreSummary::of_call(&mut call.responses, repeated);

        let has_label = owner.tenant != OTHER_TENANTS;
        if !has_label {
            let mut unlabelled = lock(&self.unlabelled);
            let history = unlabelled.entry(owner.clone());
            history.or_insert_with(|| ScoreHistory::new(Some(ScoreGauges::new(owner)))).add(&call, summary);
        }

        let mut histories = lock(&self.histories);
        if let Some(history) = histories.get_mut(run) {
            return history.add(&call, summary);
        }

        if histories.len() >= MAX_HISTORIES
            && let Some((idlest, _)) = histories.iter().min_by_key(|(_, history)| history.updated_at())
        {
            let idlest = idlest.clone();
            histories.remove(&idlest);
        }
        let gauges = if has_label { Some(ScoreGauges::new(owner)) } else { None };
        histories.entry(run.clone()).or_insert(ScoreHistory::new(gauges)).add(&call, summary);
    }

    /// Returns the curves and the histogram of a run.
    pub(crate) fn figures(&self, run: &Owner) -> RunFigures {
        lock(&self.histories).get(run).map(ScoreHistory::figures).unwrap_or_default()
    }

    /// Removes the statistics of a tenant.
    pub(super) fn forget(&self, tenant: &str) {
        lock(&self.histories).retain(|run, _| run.tenant != tenant);
    }

    /// Fills in the statistics of these rows. Only the rows that were active last get their curves.
    pub(crate) fn fill_in(&self, rows: &mut [v1::Usage]) {
        let mut histories = lock(&self.histories);

        let mut active_rows = Vec::new();
        for row in rows {
            let owner = Owner { model: row.model.clone(), tenant: row.tenant.clone() };
            let Some(history) = histories.get_mut(&owner) else { continue };
            row.lately = Some(history.recent_spread());
            row.generations = history.generation_spreads();
            active_rows.push((history.updated_at(), owner, row));
        }

        active_rows.sort_by_key(|(updated_at, ..)| Reverse(*updated_at));
        for (_, owner, row) in active_rows.into_iter().take(MAX_REPORTED_CURVES) {
            row.curve = histories.get(&owner).map(ScoreHistory::curve_points).unwrap_or_default();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
