//! Counts the results that a user should see before training on them, each with its first place.

use std::collections::BTreeMap;
use std::fmt::Display;

use reward::FittedRange;

/// Something that a conversation's result says beside its number.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    /// It has neither a score nor the reward's fallback. A trainer would stop at it.
    NoReward,
    /// It has got the fallback reward, for this reason.
    Fallback(String),
    /// Its score is lower than the fallback reward.
    BelowFallback,
    /// The score of this part lies outside the range of its calibration.
    OutsideRange(String),
    /// It was truncated.
    Truncated,
    /// It has this name in `unread`.
    Unread(String),
    /// It has this name in `guesses`.
    Guess(String),
}

/// The conversations with one finding.
#[derive(Debug, Clone)]
pub struct Occurrences {
    /// Their number.
    pub count: u64,
    /// The file and the line of the first.
    pub first: String,
}

/// The findings of all lines of a score file.
#[derive(Debug, Default)]
pub struct Findings {
    /// The reward's `missing`, if that is a number.
    pub fallback: Option<f32>,
    /// The ranges of its parts, by name.
    pub ranges: BTreeMap<String, FittedRange>,
    /// The findings that have occurred.
    pub counts: BTreeMap<Finding, Occurrences>,
}

/// The lists of a line from which its findings follow. Each has an entry for each conversation, or is empty.
pub(super) struct LineFacts<'a, Name, Names> {
    pub(super) scores: &'a [Option<f32>],
    pub(super) part_scores: &'a [Option<BTreeMap<Name, Option<f32>>>],
    pub(super) status: &'a [String],
    pub(super) substitutes: &'a [Option<f32>],
    pub(super) substitute_reasons: &'a [Option<Name>],
    pub(super) unread: &'a [Option<Names>],
    pub(super) guesses: &'a [Option<Names>],
}

impl Findings {
    pub(super) fn count(&mut self, line: &LineFacts<'_, impl AsRef<str>, impl AsRef<[String]>>, place: &dyn Display) {
        for (index, status) in line.status.iter().enumerate() {
            if status == "truncated" {
                self.add(Finding::Truncated, place);
            }
            if line.substitutes.get(index).is_some_and(Option::is_some) {
                // lines that 0.7.0 has stored name no reason
                let reason = line.substitute_reasons.get(index).and_then(Option::as_ref);
                self.add(Finding::Fallback(reason.map_or(status.as_str(), AsRef::as_ref).to_owned()), place);
            } else if self.fallback.is_some() && line.scores.get(index) == Some(&None) {
                self.add(Finding::NoReward, place);
            }
        }

        for score in line.scores.iter().flatten() {
            if self.fallback.is_some_and(|fallback| *score < fallback) {
                self.add(Finding::BelowFallback, place);
            }
        }
        for (part, score) in line.part_scores.iter().flatten().flatten() {
            if self.ranges.get(part.as_ref()).zip(*score).is_some_and(|(range, score)| !range.contains(score)) {
                self.add(Finding::OutsideRange(part.as_ref().to_owned()), place);
            }
        }

        for name in line.unread.iter().flatten().flat_map(AsRef::as_ref) {
            self.add(Finding::Unread(name.clone()), place);
        }
        for name in line.guesses.iter().flatten().flat_map(AsRef::as_ref) {
            self.add(Finding::Guess(name.clone()), place);
        }
    }

    /// Counts one conversation.
    pub fn add(&mut self, finding: Finding, place: &dyn Display) {
        self.counts.entry(finding).or_insert_with(|| Occurrences { count: 0, first: place.to_string() }).count += 1;
    }
}
