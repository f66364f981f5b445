//! Scores with a judge. An input becomes questions, which are computed like conversations. Their answers are then
//! combined into one answer for each response.

use std::ops::Range;
use std::sync::Arc;

use dispatch::ComputedScore;
use judge::{Judge, Judgement, Questionnaire, Subject, Tally};
use prompt::{ItemError, Steps};
use proto::v1::{self, ProblemCode};
use protocol::Outputs;

use super::answer::Answer;
use super::input::ScoreInput;
use super::options::{CallOptions, judges_have_no_steps};
use crate::problem::Problem;

/// Memory in bytes for each question besides its text: its answer, its verdict, and containers.
const QUESTION_BYTES: usize = 2048;

/// Renders and tokenizes the questions about an input, and stops early once `is_wanted` returns false.
pub(super) fn ask(
    judge: &Judge,
    options: &CallOptions,
    input: &ScoreInput,
    is_wanted: &(dyn Fn() -> bool + Sync),
) -> Result<Questionnaire, ItemError> {
    let content = input.content.as_ref().map_err(Clone::clone)?;
    if input.steps != Steps::None {
        return Err(judges_have_no_steps("step_positions"));
    }

    let subject = Subject { input: content, rubric: input.rubric.as_deref(), is_state: input.is_state };
    judge.ask(&options.model.encoder, subject, &options.encoding(), is_wanted)
}

/// Returns the approximate memory in bytes for the questions about an input.
pub(super) fn memory_for_questions(judge: &Judge, input: &ScoreInput) -> usize {
    // an input beyond the limits is refused before anything is rendered
    let Ok(size) = judge.size(input.rubric.as_deref(), input.conversations) else { return input.bytes };

    // a question shows up to two responses
    let judged_bytes = (input.bytes / input.conversations.max(1)).saturating_mul(2);
    let bytes_per_question = judged_bytes.saturating_add(size.bytes_per_question + QUESTION_BYTES);
    size.questions.saturating_mul(bytes_per_question)
}

/// Divides the questions into ranges that are sent together. The questions about a response share it as their prefix.
/// If each response has only one, they share the prompt.
pub(super) fn shared_ranges(tally: &Tally, responses: usize) -> Vec<Range<usize>> {
    let ranges: Vec<_> = (0..responses).map(|response| tally.own_questions(response)).collect();
    let questions = ranges.last().map_or(0, |last| last.end);
    if questions > responses { ranges } else { std::iter::once(0..questions).collect() }
}

/// Combines the answers to the questions into the answer for a response.
pub(super) fn judge_response(judge: &Judge, tally: &Tally, questions: &[Answer], response: usize) -> Answer {
    let needed: Vec<&Answer> = tally.needed_questions(response).into_iter().map(|index| &questions[index]).collect();

    // a retry cannot help if any failure is permanent
    let is_permanent = |answer: &&&Answer| matches!(answer.status(), v1::Status::Invalid | v1::Status::TooLong);
    let failure = needed.iter().find(is_permanent).or_else(|| needed.iter().find(|answer| answer.result.is_err()));
    if let Some(failure) = failure {
        return (*failure).clone();
    }
    let Some(Ok(first)) = needed.first().map(|answer| &answer.result) else { return Answer::pending() };

    let outputs_of = |question: usize| &questions[question].result.as_ref().unwrap_or(first).outputs;
    let Judgement { reward, verdicts } = tally.judge(response, outputs_of);

    let own = &questions[tally.own_questions(response)];
    let result = match reward {
        Ok(score) => Ok(ComputedScore {
            outputs: Outputs { score, others: Box::default() },
            output_names: Arc::default(),
            fingerprint: judge.fingerprint(&first.fingerprint).into(),
            tokens: sum(own, |answer| answer.result.as_ref().map_or(0, |score| score.tokens)),
            reused_tokens: sum(own, |answer| answer.result.as_ref().map_or(0, |score| score.reused_tokens)),
            ..first.clone()
        }),
        Err(low_mass) => Err(Problem::new(ProblemCode::LowMass, low_mass.to_string())),
    };

    let is_truncated = needed.iter().any(|answer| answer.truncated_from > 0);
    Answer {
        result,
        tokens: sum(own, |answer| answer.tokens),
        truncated_from: if is_truncated { sum(own, |answer| answer.truncated_from.max(answer.tokens)) } else { 0 },
        cached: needed.iter().all(|answer| answer.cached),
        verdicts,
    }
}

fn sum(answers: &[Answer], count: impl Fn(&Answer) -> u32) -> u32 {
    answers.iter().map(count).fold(0, u32::saturating_add)
}
