//! Gives a reward to responses without a score, for calls with the option `missing`. They keep their status.
//!
//! A response that has given up counts as such a failure in statistics. But its caller gets the reward as its score.
//!
//! Only a [`FallbackReason`] is covered. An outage or a wrong rubric must not pass for a bad response.

use std::collections::{BTreeSet, HashMap};
use std::{iter, mem};

use conversation::{Content, Input, Message, Named as _, ReadOptions, TextKind};
use dispatch::ComputedScore;
use parking_lot::Mutex;
use protocol::ReadoutKind;
use reward::{FallbackReason, MissingReward};

use super::answer::{Answer, Blame, RawAnswers};
use super::blame::fallback_reason;
use super::input::ScoreInput;
use super::options::CallOptions;
use crate::problem::Problem;

/// Maximum size of the end of a response that an error quotes.
const MAX_QUOTED_BYTES: usize = 80;

/// The result that the model has computed for a response that has given up.
pub(super) struct DiscardedScore {
    input: usize,
    conversation: usize,
    result: Result<ComputedScore, Problem>,
}

impl DiscardedScore {
    /// Lets its response succeed again, if that has got a substitute.
    pub(super) fn restore(self, answers: &mut [Vec<Answer>]) {
        let answer = &mut answers[self.input][self.conversation];
        if answer.substitute.is_some() {
            answer.result = self.result;
        }
    }
}

/// Sets the substitutes in the answers to a call.
pub(super) fn substitute(options: &CallOptions, inputs: &[ScoreInput], raw: &mut RawAnswers) -> Vec<DiscardedScore> {
    let RawAnswers { answers, outlines, .. } = raw;
    if options.missing == MissingReward::Raise || options.kind() != ReadoutKind::Score {
        return Vec::new();
    }
    let discarded = discard_empty_answers(options, inputs, answers);
    if answers.iter().flatten().all(|answer| answer.result.is_ok()) {
        return discarded;
    }

    let prompts: Vec<_> = outlines.iter().map(|outlines| Some(outlines.first()?.split?.prompt_hash)).collect();
    let mut lowest_by_prompt = HashMap::new();
    for (prompt, answers) in iter::zip(&prompts, &*answers) {
        for score in answers.iter().filter_map(|answer| answer.result.as_ref().ok()) {
            let lowest = lowest_by_prompt.entry(prompt).or_insert(f32::MAX);
            *lowest = score.outputs.score.min(*lowest);
        }
    }
    let lowest_of_call = lowest_by_prompt.values().copied().reduce(f32::min);

    for ((input, prompt), answers) in iter::zip(inputs, &prompts).zip(answers) {
        let reward = stated_reward(options, input).or(lowest_by_prompt.get(prompt).copied()).or(lowest_of_call);
        let Some(reward) = reward else { continue };

        for answer in answers {
            if let Some(reason) = covered_reason(options, input, answer) {
                answer.blame = Blame::Covered(reason);
                answer.substitute = Some(reward);
                log_new_reason(&options.reward().name, reason);
            }
        }
    }
    discarded
}

/// Returns the fallback reward if it needs no other score: a number, or the lowest reward of a rubric.
fn stated_reward(options: &CallOptions, input: &ScoreInput) -> Option<f32> {
    options.missing.number().or_else(|| options.single()?.scorer().lowest_reward(input.rubric.as_deref()))
}

fn lacks_answer(answer: &Answer) -> bool {
    answer.unread.contains(TextKind::NoAnswer)
}

/// Removes the scores of responses that have given up. They are computed first, so that no comparison lacks a response.
///
/// If `lowest` finds no substitute, the call fails. Only an empty answer after reasoning has ever caused that.
fn discard_empty_answers(
    options: &CallOptions,
    inputs: &[ScoreInput],
    answers: &mut [Vec<Answer>],
) -> Vec<DiscardedScore> {
    let ReadOptions { format, drops_reasoning, .. } = options.messages().reading();
    let has_answer = answers.iter().flatten().any(|answer| answer.result.is_ok() && !lacks_answer(answer));

    let mut discarded = Vec::new();
    for (index, (input, answers)) in iter::zip(inputs, answers).enumerate() {
        let Ok(content) = &input.content else { continue };
        let has_substitute = has_answer || stated_reward(options, input).is_some();
        for (conversation, answer) in answers.iter_mut().enumerate() {
            if answer.result.is_err() || !lacks_answer(answer) {
                continue;
            }
            let is_discarded = match content.whole_episode(conversation, format) {
                Some(rollout) if has_substitute => rollout.has_given_up(drops_reasoning),
                Some(rollout) => rollout.is_empty_after_reasoning(drops_reasoning),
                None if content.start.lacks_answer => has_substitute,
                None => drops_reasoning,
            };
            if is_discarded {
                let result = mem::replace(&mut answer.result, Err(Problem::no_answer()));
                discarded.push(DiscardedScore { input: index, conversation, result });
                answer.blame = Blame::Covered(FallbackReason::NoAnswer);
            }
        }
    }
    discarded
}

/// Warns once of each reason for the substitutes of a model. A trainer sees only the numbers.
fn log_new_reason(model: &str, reason: FallbackReason) {
    static LOGGED: Mutex<BTreeSet<(String, &str)>> = Mutex::new(BTreeSet::new());

    let advice = reason.advice();
    let reason = reason.as_str();
    let mut logged = LOGGED.lock();
    if logged.insert((model.to_owned(), reason)) {
        tracing::warn!(model, reason, advice, "a response without a score gets the reward of `missing`");
    }
}

/// Adds the response and the remedy to each failure that a substitute would avoid.
pub(crate) fn advise_substitutes(options: &CallOptions, inputs: &[ScoreInput], answers: &mut [Vec<Answer>]) {
    let advice = if options.missing == MissingReward::Lowest {
        "the request has no other score, so none is the lowest: set missing= to a number, in the reward file if that \
         sets it"
    } else {
        // `lowest` needs other scores, and most trainers send one response at a time
        "`?missing=NUMBER` in the address, or the server's --missing, gives it a reward"
    };

    for (input, answers) in iter::zip(inputs, answers) {
        for (index, answer) in answers.iter_mut().enumerate() {
            if covered_reason(options, input, answer).is_some()
                && let (Ok(content), Err(problem)) = (&input.content, &mut answer.result)
            {
                problem.message += &format!("; {advice}");
                problem.quote = quote_response(content, index).into();
            }
        }
    }
}

/// Returns the reason for which `missing` covers an answer; `None` if it does not.
fn covered_reason(options: &CallOptions, input: &ScoreInput, answer: &Answer) -> Option<FallbackReason> {
    match options.single() {
        Some(model) => fallback_reason(model, input, answer),
        None => answer.blame.reason(),
    }
}

fn quote_response(input: &Input, index: usize) -> String {
    let text = match &input.content {
        Content::Group { responses, .. } => responses.get(index).map(String::as_str),
        Content::Messages(messages) => messages.last().map(Message::text),
        Content::Text(text) => Some(text.as_str()),
        _ => None,
    };
    let Some(text) = text else { return String::new() };
    let start = text.ceil_char_boundary(text.len().saturating_sub(MAX_QUOTED_BYTES));
    format!("; the response ends with {:?}", &text[start..])
}
