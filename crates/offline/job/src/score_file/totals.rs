//! Adds up the lines of a score file: those that a run writes, and those that an interrupted run has left.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use proto::v1::Status;
use serde::Deserialize;

use super::findings::LineFacts;
use crate::row::{ScoreOutcome, TEMPORARY_STATUSES};
use crate::stats::ScoreStats;

/// Maximum number of fingerprints to record.
const MAX_FINGERPRINTS: usize = 16;

/// The totals of the lines of one run.
#[derive(Default)]
pub(super) struct RunTotals {
    pub(super) rows: usize,
    pub(super) stats: ScoreStats,
    /// The error of the first conversation without a score.
    pub(super) first_failure: Option<String>,
    pub(super) has_temporary_failure: bool,
    pub(super) has_too_long: bool,
    fingerprints: BTreeSet<String>,
}

/// The fields of a stored line that the totals need.
#[derive(Deserialize)]
pub(super) struct StoredCounts {
    status: Vec<String>,
    tokens: Vec<u32>,
    #[serde(default)]
    errors: Vec<Option<String>>,
    #[serde(default)]
    scores: Vec<Option<f32>>,
    #[serde(default)]
    part_scores: Vec<Option<BTreeMap<String, Option<f32>>>>,
    #[serde(default)]
    substitutes: Vec<Option<f32>>,
    #[serde(default)]
    substitute_reasons: Vec<Option<String>>,
    #[serde(default)]
    unread: Vec<Option<Vec<String>>>,
    #[serde(default)]
    guesses: Vec<Option<Vec<String>>>,
}

// === impl StoredCounts ===

impl StoredCounts {
    pub(super) fn parse(number: u64, line: &[u8]) -> io::Result<Self> {
        serde_json::from_slice(line).map_err(|error| io::Error::other(format!("line {number}: {error}")))
    }

    pub(super) fn has_temporary_failure(&self) -> bool {
        self.status.iter().any(|status| TEMPORARY_STATUSES.map(Status::word).contains(status))
    }

    /// Returns true if a conversation has a score here, and none among the outcomes of the same row.
    pub(super) fn has_score_missing_from(&self, outcomes: &[ScoreOutcome]) -> bool {
        self.status.iter().zip(outcomes).any(|(status, outcome)| is_scored(status) && outcome.is_err())
    }

    pub(super) fn facts(&self) -> LineFacts<'_, String, Vec<String>> {
        let Self { scores, part_scores, status, substitutes, substitute_reasons, unread, guesses, .. } = self;
        LineFacts { scores, part_scores, status, substitutes, substitute_reasons, unread, guesses }
    }
}

fn is_scored(status: &str) -> bool {
    [Status::Ok, Status::Truncated].iter().any(|scored| scored.word() == status)
}

// === impl RunTotals ===

impl RunTotals {
    /// Counts a row that has just been scored.
    pub(super) fn count_row(&mut self, outcomes: &[ScoreOutcome], first_error: Option<&str>) {
        for outcome in outcomes {
            self.stats.count(outcome);
            match outcome {
                Ok(score) => self.record_fingerprint(&score.fingerprint),
                Err(failure) => {
                    self.has_temporary_failure |= TEMPORARY_STATUSES.contains(&failure.status);
                    self.has_too_long |= failure.status == Status::TooLong;
                }
            }
        }

        self.rows += 1;
        if self.first_failure.is_none() {
            self.first_failure = first_error.map(str::to_owned);
        }
    }

    /// Counts a line that an earlier run has written.
    pub(super) fn count_stored_line(&mut self, line: StoredCounts) {
        self.has_temporary_failure |= line.has_temporary_failure();
        for (status, tokens) in line.status.iter().zip(line.tokens) {
            if is_scored(status) {
                self.stats.conversations += 1;
                self.stats.input_tokens += u64::from(tokens);
            } else {
                self.stats.failed += 1;
                self.has_too_long |= *status == Status::TooLong.word();
                self.stats.low_mass += u64::from(*status == Status::LowMass.word());
                self.stats.no_verdict += u64::from(*status == Status::NoVerdict.word());
            }
        }

        self.rows += 1;
        if self.first_failure.is_none() {
            self.first_failure = line.errors.into_iter().flatten().next();
        }
    }

    /// Records the fingerprint of a score. Warns of each further one, because their scores are not comparable.
    fn record_fingerprint(&mut self, fingerprint: &str) {
        if self.fingerprints.contains(fingerprint) || self.fingerprints.len() >= MAX_FINGERPRINTS {
            return;
        }

        self.fingerprints.insert(fingerprint.to_owned());
        if self.fingerprints.len() > 1 {
            tracing::warn!(fingerprint, "the gateway has started serving another version of the model");
        }

        let fingerprints: Vec<&str> = self.fingerprints.iter().map(String::as_str).collect();
        self.stats.fingerprint = fingerprints.join(", ");
    }
}
