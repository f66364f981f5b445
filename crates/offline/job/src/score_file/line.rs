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
#[derive(Clone)]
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
        let mut line = Self {
            id: tag.id.as_deref(),
            scores: Vec::new(),
            part_scores: Vec::new(),
            substitutes: Vec::new(),
            substitute_reasons: Vec::new(),
            features: Vec::new(),
            steps: Vec::new(),
            score_name: "",
            named_outputs: Vec::new(),
            criteria: outcomes.iter().map(criteria).collect(),
            critiques: outcomes.iter().map(critiques).collect(),
            tokens: outcomes.iter().map(token_count).collect(),
            status: outcomes.iter().map(|outcome| status(outcome).word()).collect(),
            unread: Vec::new(),
            guesses: Vec::new(),
            errors: Vec::new(),
        };

        let scores = outcomes.iter().map(|outcome| outcome.as_ref().ok());
        if kind == Output::Features {
            line.features = scores.map(|score| score.map(|score| score.outputs.as_slice())).collect();
        } else {
            line.scores = scores.map(|score| score.map(|score| score.score)).collect();
        }

        // the other lists appear only if a conversation has an entry for them
        if line.critiques.iter().all(Option::is_none) {
            line.critiques.clear();
        }
        if line.criteria.iter().all(Option::is_none) {
            line.criteria.clear();
        }
        for (index, outcome) in outcomes.iter().enumerate() {
            if let parts @ [_, ..] = part_scores(outcome) {
                line.part_scores.resize(outcomes.len(), None);
                line.part_scores[index] = Some(parts.iter().map(|part| (part.name.as_str(), part.score)).collect());
            }
            let (Ok(Score { guesses, .. }) | Err(ScoreFailure { guesses, .. })) = outcome;
            if !guesses.is_empty() {
                line.guesses.resize(outcomes.len(), None);
                line.guesses[index] = Some(guesses);
            }
            match outcome {
                Ok(score) => line.add_optional_outputs(index, score),
                Err(failure) => {
                    line.errors.resize(outcomes.len(), None);
                    line.errors[index] = Some(format!("{}: {}", tag.place, failure.message));
                    if let Some(reward) = failure.substitute {
                        line.add_substitute(index, reward, failure.substitute_reason.as_deref());
                    }
                }
            }
        }
        line
    }

    fn add_substitute(&mut self, index: usize, reward: f32, reason: Option<&'a str>) {
        self.substitutes.resize(self.status.len(), None);
        self.substitutes[index] = Some(reward);
        self.substitute_reasons.resize(self.status.len(), None);
        self.substitute_reasons[index] = reason;
    }

    fn add_optional_outputs(&mut self, index: usize, score: &'a Score) {
        let conversations = self.status.len();

        if score.is_fallback {
            self.add_substitute(index, score.score, Some(FallbackReason::NoAnswer.as_str()));
        }
        if !score.steps.is_empty() {
            self.steps.resize(conversations, None);
            self.steps[index] = Some(&score.steps);
        }
        if !score.unread.is_empty() {
            self.unread.resize(conversations, None);
            self.unread[index] = Some(&score.unread);
        }
        if !score.named_outputs.is_empty() {
            self.score_name = &score.score_name;
            self.named_outputs.resize(conversations, None);
            self.named_outputs[index] = Some(NamedOutputs(&score.named_outputs));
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
