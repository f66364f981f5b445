//! Combines the answers of a reward's parts. If one has no score, the reward has none.

use std::mem;
use std::sync::Arc;

use conversation::{Guess, Guesses, ItemError, ItemErrorKind};
use dispatch::{ComputedScore, Version};
use proto::v1::{self, ProblemCode};
use protocol::{Outputs, Stamp};
use reward::{Combination, FallbackReason, RewardPart, ScoreSource};

use super::answer::{Answer, Blame, RawAnswers};
use super::blame::fallback_reason;
use super::input::ScoreInput;
use super::options::CallOptions;
use crate::problem::Problem;

/// One conversation of a call.
struct ScoredParts<'a> {
    options: &'a CallOptions,
    input: &'a ScoreInput,
    conversation: usize,
    characters: Option<usize>,
    /// The answer of each part that is a model.
    answers: Vec<&'a Answer>,
}

/// The reason why a part has no score.
struct PartFailure {
    problem: Problem,
    /// The reason for which `missing` covers it.
    reason: Option<FallbackReason>,
}

/// Returns the answers of a reward from those of each of its models.
pub(super) fn combine(
    options: &CallOptions,
    combination: &Combination,
    inputs: &[ScoreInput],
    mut parts: Vec<RawAnswers>,
) -> RawAnswers {
    let weights: Option<Vec<_>> = parts.iter_mut().map(|part| part.weights.take()?.pop()).collect();
    let version = options.reward.version_with(weights.as_deref().unwrap_or_default());
    let outlines = parts.first_mut().map(|part| mem::take(&mut part.outlines)).unwrap_or_default();

    let mut combined = Vec::with_capacity(inputs.len());
    for (index, input) in inputs.iter().enumerate() {
        let combine_one = |conversation: usize| {
            let answers = parts.iter().map(|part| &part.answers[index][conversation]).collect();
            let characters =
                outlines[index].get(conversation).and_then(|outline| Some(outline.split?.response_characters));
            ScoredParts { options, input, conversation, characters, answers }.to_answer(combination, &version)
        };
        combined.push((0..input.conversations).map(combine_one).collect());
    }

    let times = parts.iter().map(|part| part.times).max_by_key(|times| times.total).unwrap_or_default();
    RawAnswers { answers: combined, outlines, weights, times }
}

/// Names the part in its problem.
pub(super) fn of_part(part: &RewardPart, problem: Problem) -> Problem {
    Problem { message: format!("the part {} has no score: {}", part.name, problem.message), ..problem }
}

fn invalid_row(message: String) -> Problem {
    Problem::from(&ItemError::from(ItemErrorKind::Row(message)))
}

impl ScoredParts<'_> {
    fn to_answer(&self, combination: &Combination, version: &Version) -> Answer {
        if let Err(error) = &self.input.content {
            return Answer::invalid(error);
        }

        let mut part_scores = Vec::with_capacity(combination.parts.len());
        let mut failures = Vec::new();
        for (part, result) in combination.parts.iter().zip(self.scores(combination)) {
            let score = result.as_ref().ok().copied();
            let value = score.map(|score| part.value(score) as f32);
            part_scores.push(v1::PartScore { name: part.name.clone(), score, value });
            if let Err(failure) = result {
                failures.push(PartFailure { problem: of_part(part, failure.problem), ..failure });
            }
        }

        // a substitute must hide no outage, and a retry cannot mend an invalid row
        let failure = failures.into_iter().min_by_key(|failure| {
            (failure.reason.is_some(), failure.problem.conversation_status() != v1::Status::Invalid)
        });
        let blame = failure.as_ref().and_then(|failure| failure.reason).map_or(Blame::Other, Blame::Covered);
        let result = match failure {
            Some(failure) => Err(failure.problem),
            None => {
                let scores: Vec<_> = part_scores.iter().filter_map(|part| part.score).collect();
                self.to_score(combination.reward(&scores), version)
            }
        };

        let is_truncated = self.answers.iter().any(|answer| answer.truncated_from > 0);
        Answer {
            result,
            tokens: self.sum(|answer| answer.tokens),
            truncated_from: if is_truncated { self.sum(|answer| answer.truncated_from.max(answer.tokens)) } else { 0 },
            unread: self.answers.iter().map(|answer| answer.unread).collect(),
            guesses: self.guesses(combination),
            blame,
            cached: self.answers.iter().all(|answer| answer.cached),
            verdicts: self.answers.iter().flat_map(|answer| answer.verdicts.clone()).collect(),
            generated_tokens: self.sum(|answer| answer.generated_tokens),
            critiques: self.answers.iter().flat_map(|answer| answer.critiques.clone()).collect(),
            substitute: None,
            part_scores: part_scores.into(),
        }
    }

    fn guesses(&self, combination: &Combination) -> Guesses {
        let mut guesses: Guesses = self.answers.iter().map(|answer| answer.guesses).collect();
        // only a length depends on who has written a turn
        if combination.has_length()
            && let Ok(input) = &self.input.content
        {
            if input.has_guessed_start() {
                guesses.insert(Guess::ResponseStart);
            }
            if input.has_split_length(self.options.messages().reading().format) {
                guesses.insert(Guess::SplitLength);
            }
        }
        guesses
    }

    /// Returns the score of the model with this index.
    fn model_score(&self, index: usize) -> Result<f32, PartFailure> {
        let answer = self.answers[index];
        match &answer.result {
            Ok(score) => Ok(score.outputs.score),
            Err(problem) => {
                let reason = fallback_reason(&self.options.models[index], self.input, answer);
                Err(PartFailure { problem: problem.clone(), reason })
            }
        }
    }

    /// Returns the score of each part.
    fn scores(&self, combination: &Combination) -> impl Iterator<Item = Result<f32, PartFailure>> {
        let uncovered = |problem| PartFailure { problem, reason: None };
        let mut model_scores = (0..self.answers.len()).map(|index| self.model_score(index));
        combination.parts.iter().map(move |part| match &part.source {
            ScoreSource::Length(penalty) => match self.characters {
                Some(count) => Ok(penalty.score(count)),
                // the first model has refused the input, and knows why
                None => self.model_score(0).and(Err(uncovered(Problem::internal()))),
            },
            ScoreSource::Column(column) => {
                self.input.number(column, self.conversation).require(column).map_err(invalid_row).map_err(uncovered)
            }
            ScoreSource::Model => model_scores.next().unwrap_or_else(|| Err(uncovered(Problem::internal()))),
        })
    }

    fn to_score(&self, reward: f32, version: &Version) -> Result<ComputedScore, Problem> {
        if !reward.is_finite() {
            let message = "the reward is not finite: correct the weights and the scales of its parts";
            return Err(Problem::new(ProblemCode::BadRequest, message));
        }

        let first = self.answers.first().ok_or_else(Problem::internal)?.result.clone()?;
        Ok(ComputedScore {
            outputs: Outputs { score: reward, others: Box::default() },
            output_names: Arc::default(),
            reads: Box::default(),
            stamp: Stamp { generation: version.generation, ..first.stamp },
            fingerprint: Arc::clone(&version.fingerprint),
            tokens: self.sum(|answer| answer.result.as_ref().map_or(0, |score| score.tokens)),
            reused_tokens: self.sum(|answer| answer.result.as_ref().map_or(0, |score| score.reused_tokens)),
            ..first
        })
    }

    fn sum(&self, count: impl Fn(&Answer) -> u32) -> u32 {
        self.answers.iter().copied().map(count).fold(0, u32::saturating_add)
    }
}
