//! A reward of several parts. Its value depends on the scores of one response, and on nothing else.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::range::FittedRange;

/// The parts of a reward, and the rule that combines their values.
#[derive(Debug, Clone, PartialEq)]
pub struct Combination {
    /// The rule.
    pub rule: CombineRule,
    /// The parts, ordered by name. They are added in this order.
    pub parts: Vec<RewardPart>,
}

/// The way from the values of the parts to the reward.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CombineRule {
    /// Their sum.
    #[default]
    Sum,
    /// The lowest of them.
    Min,
}

/// A part of a reward. Its value is weight × (score − offset) / scale.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize, JsonSchema)]
pub struct RewardPart {
    /// Its name in results.
    pub name: String,
    /// The source of its score.
    pub source: ScoreSource,
    /// A finite number.
    pub weight: f64,
    /// A finite number.
    pub offset: f64,
    /// A finite number above 0.
    pub scale: f64,
    /// The scores on which it was calibrated. A score outside them is bounded first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range: Option<FittedRange>,
    /// The fingerprint of the scores with which these numbers were measured.
    #[serde(skip)]
    pub calibrated_for: Option<String>,
}

/// The source of a score.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ScoreSource {
    /// A model, an adapter or a judge.
    Model,
    /// The length of the response.
    Length(LengthPenalty),
    /// The number that the caller sends in this column.
    Column(String),
}

/// A score that falls evenly from 0 to -1, like the penalty of DAPO (arXiv 2503.14476).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "numbers of characters, as in { free = 400, limit = 800 }")]
pub struct LengthPenalty {
    /// Number of characters up to which the score is 0.
    pub free: usize,
    /// Number of characters from which it is -1; above `free`.
    pub limit: usize,
}

// === impl Combination ===

impl Combination {
    /// True if a part counts the characters of the response.
    pub fn has_length(&self) -> bool {
        self.parts.iter().any(|part| matches!(part.source, ScoreSource::Length(_)))
    }

    /// Returns the reward for a score of each part. It is computed in f64, and rounded once.
    pub fn reward(&self, scores: &[f32]) -> f32 {
        self.join(self.parts.iter().zip(scores).map(|(part, score)| part.value(*score)))
    }

    /// Returns the lowest possible reward. `assume` gives the lowest and the highest score of a part without limits.
    pub fn lowest_reward(&self, assume: impl Fn(&RewardPart) -> Option<[f64; 2]>) -> Option<f32> {
        let mut values = Vec::new();
        for part in &self.parts {
            let [low, high] = part.limits().or_else(|| assume(part))?;
            values.push(part.scaled(low).min(part.scaled(high)));
        }
        Some(self.join(values.into_iter()))
    }

    fn join(&self, values: impl Iterator<Item = f64>) -> f32 {
        match self.rule {
            CombineRule::Sum => values.fold(0.0, |sum, value| sum + value) as f32,
            CombineRule::Min => values.fold(f64::INFINITY, f64::min) as f32,
        }
    }

    /// Returns the parts that a model scores.
    pub fn model_parts(&self) -> impl Iterator<Item = &RewardPart> {
        self.parts.iter().filter(|part| part.source == ScoreSource::Model)
    }

    /// Returns its inputs to the identity of the reward.
    pub fn entries(&self) -> BTreeMap<String, String> {
        let rule = match self.rule {
            CombineRule::Sum => "sum",
            CombineRule::Min => "min",
        };

        let mut entries = BTreeMap::from([("combine".to_owned(), rule.to_owned())]);
        for part in &self.parts {
            entries.insert(format!("parts.{}", part.name), part.formula());
        }
        entries
    }
}

// === impl RewardPart ===

impl RewardPart {
    /// Returns its value as a formula. Digests cover this text.
    pub fn formula(&self) -> String {
        let Self { source, weight, offset, scale, .. } = self;
        match self.range {
            Some(FittedRange(low, high)) => {
                format!("{weight} * (bounded({source}, {low}, {high}) - {offset}) / {scale}")
            }
            None => format!("{weight} * ({source} - {offset}) / {scale}"),
        }
    }

    /// Returns its value for a score.
    pub fn value(&self, score: f32) -> f64 {
        self.scaled(self.range.map_or(score.into(), |range| range.bound(score)))
    }

    /// Returns the numbers between which its scores count; None if they have no bounds.
    pub fn limits(&self) -> Option<[f64; 2]> {
        match self.range {
            Some(range) => Some(range.limits()),
            None => matches!(self.source, ScoreSource::Length(_)).then_some([-1.0, 0.0]),
        }
    }

    fn scaled(&self, score: f64) -> f64 {
        self.weight * (score - self.offset) / self.scale
    }
}

// === impl ScoreSource ===

impl ScoreSource {
    /// Returns the name of its column, if it is one.
    pub fn column(&self) -> Option<&str> {
        if let Self::Column(name) = self { Some(name) } else { None }
    }
}

impl fmt::Display for ScoreSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Model => f.write_str("score"),
            Self::Length(LengthPenalty { free, limit }) => write!(f, "length({free}, {limit})"),
            Self::Column(column) => write!(f, "column({column})"),
        }
    }
}

// === impl LengthPenalty ===

impl LengthPenalty {
    /// Returns the score of a response with this many characters.
    pub fn score(self, characters: usize) -> f32 {
        let counted = characters.clamp(self.free, self.limit);
        ((self.free as f64 - counted as f64) / (self.limit - self.free) as f64) as f32
    }
}
