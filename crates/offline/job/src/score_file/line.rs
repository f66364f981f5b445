//! Formats the results of a row as a line of a score file.

use std::collections::BTreeMap;

use client::{Score, ScoreFailure};
use conversation::Named as _;
use proto::v1::{NamedOutput, Output, Status, Verdict};
use reward::FallbackReason;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::findings::LineFacts;
use crate::input::InputRow;
use crate::row::{ScoreOutcome, ScoredRow, part_scores};

/// A line of the output. Each list has one entry for each conversation, or is left out.
#[derive(Serialize)]
pub(super) struct OutputLine<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    scores: Vec<Option<f32>>,
    /// The score of each part of the reward.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    part_scores: Vec<Option<BTreeMap<&'a str, Option<f32>>>>,
    /// The rewards in place of scores, if the reward's file sets `missing`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    substitutes: Vec<Option<f32>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    substitute_reasons: Vec<Option<&'a str>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    features: Vec<Option<&'a [f32]>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    steps: Vec<Option<&'a [f32]>>,
    /// Name of the output that the scores are, if the model has several.
    #[serde(skip_serializing_if = "str::is_empty")]
    score_name: &'a str,
    /// The other outputs of such a model.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    named_outputs: Vec<Option<NamedOutputs<'a>>>,
    /// The verdicts of a judge, also for a conversation whose label mass is too low.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    criteria: Vec<Option<Vec<CriterionVerdict<'a>>>>,
    /// The critiques of a judge that keeps them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    critiques: Vec<Option<Vec<CritiqueText<'a>>>>,
    tokens: Vec<u32>,
    status: Vec<String>,
    /// The parts that did not reach the model.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unread: Vec<Option<&'a [String]>>,
    /// The readings that came from the text.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    guesses: Vec<Option<&'a [String]>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<Option<String>>,
}

/// Outputs as an object, with their names as keys.
struct NamedOutputs<'a>(&'a [NamedOutput]);

/// The verdict on one criterion, in the form of the REST API.
#[derive(Serialize)]
struct CriterionVerdict<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    value: f32,
    label_mass: f32,
    probabilities: &'a [f32],
    #[serde(skip_serializing_if = "Option::is_none")]
    logit: Option<f32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disagreement: Option<f32>,
}

/// A critique, in the form of the REST API.
#[derive(Serialize)]
struct CritiqueText<'a> {
    criterion: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    opponent: Option<u32>,
    text: &'a str,
}

// === impl OutputLine ===

impl<'a> OutputLine<'a> {
    pub(super) fn new(row: &'a ScoredRow<InputRow>, kind: Output) -> Self {
        let ScoredRow { tag, outcomes } = row;
        let results = outcomes.iter().map(|outcome| outcome.as_ref().ok());
        let (scores, features) = match kind {
            Output::Features => (Vec::new(), results.map(|score| Some(score?.outputs.as_slice())).collect()),
            _ => (results.map(|score| Some(score?.score)).collect(), Vec::new()),
        };
        let with_names = outcomes.iter().flatten().rfind(|score| !score.named_outputs.is_empty());
        let fallbacks = column(outcomes, fallback);

        Self {
            id: tag.id.as_deref(),
            scores,
            part_scores: column(outcomes, |outcome| {
                Some(non_empty(part_scores(outcome))?.iter().map(|part| (part.name.as_str(), part.score)).collect())
            }),
            substitutes: fallbacks.iter().map(|fallback| fallback.map(|(reward, _)| reward)).collect(),
            substitute_reasons: fallbacks.iter().map(|fallback| fallback.and_then(|(_, reason)| reason)).collect(),
            features,
            steps: column(outcomes, |outcome| non_empty(&outcome.as_ref().ok()?.steps)),
            score_name: with_names.map_or("", |score| &score.score_name),
            named_outputs: column(outcomes, |outcome| {
                non_empty(&outcome.as_ref().ok()?.named_outputs).map(NamedOutputs)
            }),
            criteria: column(outcomes, criteria),
            critiques: column(outcomes, critiques),
            tokens: outcomes.iter().map(token_count).collect(),
            status: outcomes.iter().map(|outcome| status(outcome).word()).collect(),
            unread: column(outcomes, |outcome| non_empty(&outcome.as_ref().ok()?.unread)),
            guesses: column(outcomes, |(Ok(Score { guesses, .. }) | Err(ScoreFailure { guesses, .. }))| {
                non_empty(guesses)
            }),
            errors: column(outcomes, |outcome| Some(format!("{}: {}", tag.place, outcome.as_ref().err()?.message))),
        }
    }

    pub(super) fn facts(&self) -> LineFacts<'_, &'a str, &'a [String]> {
        let Self { scores, part_scores, status, substitutes, substitute_reasons, unread, guesses, .. } = self;
        LineFacts { scores, part_scores, status, substitutes, substitute_reasons, unread, guesses }
    }

    /// Returns the error of the first conversation without a score.
    pub(super) fn first_error(&self) -> Option<&str> {
        self.errors.iter().find_map(Option::as_deref)
    }
}

/// Returns the entry of each conversation; an empty list if none has one.
fn column<'a, T>(outcomes: &'a [ScoreOutcome], entry: impl Fn(&'a ScoreOutcome) -> Option<T>) -> Vec<Option<T>> {
    let entries = Vec::from_iter(outcomes.iter().map(entry));
    if entries.iter().any(Option::is_some) { entries } else { Vec::new() }
}

fn non_empty<T>(list: &[T]) -> Option<&[T]> {
    (!list.is_empty()).then_some(list)
}

/// Returns the fallback reward and its reason.
fn fallback(outcome: &ScoreOutcome) -> Option<(f32, Option<&str>)> {
    match outcome {
        Ok(score) => score.is_fallback.then(|| (score.score, Some(FallbackReason::NoAnswer.as_str()))),
        Err(failure) => Some((failure.substitute?, failure.substitute_reason.as_deref())),
    }
}

fn criteria(outcome: &ScoreOutcome) -> Option<Vec<CriterionVerdict<'_>>> {
    let verdicts = outcome.as_ref().map_or_else(|failure| &failure.criteria, |score| &score.criteria);
    (!verdicts.is_empty()).then(|| verdicts.iter().map(CriterionVerdict::from).collect())
}

fn critiques(outcome: &ScoreOutcome) -> Option<Vec<CritiqueText<'_>>> {
    let critiques = outcome.as_ref().map_or_else(|failure| &failure.critiques, |score| &score.critiques);
    let texts = critiques.iter().map(|each| CritiqueText {
        criterion: &each.criterion,
        opponent: each.opponent,
        text: &each.text,
    });
    (!critiques.is_empty()).then(|| texts.collect())
}

fn token_count(outcome: &ScoreOutcome) -> u32 {
    match outcome {
        Ok(score) => score.tokens,
        Err(failure) => failure.tokens,
    }
}

fn status(outcome: &ScoreOutcome) -> Status {
    match outcome {
        Ok(score) if score.truncated_from.is_some() => Status::Truncated,
        Ok(_) => Status::Ok,
        Err(failure) => failure.status,
    }
}

// === impl CriterionVerdict ===

impl<'a> From<&'a Verdict> for CriterionVerdict<'a> {
    fn from(verdict: &'a Verdict) -> Self {
        let Verdict { ref name, value, label_mass, ref probabilities, logit, disagreement, .. } = *verdict;
        Self { name, value, label_mass, probabilities, logit, disagreement }
    }
}

// === impl NamedOutputs ===

impl Serialize for NamedOutputs<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|output| (&output.name, output.value)))
    }
}

#[cfg(test)]
mod tests;
