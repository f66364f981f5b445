//! Gives a reward to responses without a score, for calls with the option `missing`. They keep their status.
//!
//! Only failures that a response can cause are covered. An outage or a wrong rubric must not pass for a bad response.

use std::collections::{BTreeSet, HashMap};
use std::iter;
use std::sync::{Mutex, PoisonError};

use conversation::{Content, Input, Message};
use proto::v1::{ProblemCode as Code, Status};
use protocol::ReadoutKind;
use reward::MissingReward;

use super::answer::{Answer, RawAnswers};
use super::input::ScoreInput;
use super::model_options::ModelOptions;
use super::options::CallOptions;
use super::size::ResultMeter;
use crate::problem::Problem;
use crate::tokenizers::IsWanted;

/// Maximum size of the end of a response that an error quotes.
const MAX_QUOTED_BYTES: usize = 80;
/// Maximum number of reasons that a process logs. Each has a few hundred bytes.
const MAX_LOGGED_REASONS: usize = 1024;
/// The place of an excess length that no response has caused. The Python client reads it too.
const PROMPT: &str = "prompt";

/// Tells the faults of responses from those of the set-up, by trials with neutral responses. For a judge, `answers`
/// belong to its questions.
pub(super) fn mark_faults_of_responses(
    options: &ModelOptions,
    input: &ScoreInput,
    answers: &mut [Answer],
    is_wanted: IsWanted<'_>,
) {
    let Ok(content) = &input.content else { return };

    // without a reward file, `missing` covers every excess length
    if options.model.definition.kind.has_file()
        && answers.iter().any(is_too_long)
        && let Some(prompt) = content.first_prompt_alone()
        && encode_trial(options, input, prompt, is_wanted).is_some_and(|trial| trial.iter().any(is_too_long))
    {
        let too_long = answers.iter_mut().filter(|answer| is_too_long(answer));
        for problem in too_long.filter_map(|answer| answer.result.as_mut().err()) {
            problem.path = PROMPT.into();
            problem.message += "; no response fits after this prompt: shorten it, or set truncation in the reward file";
        }
    }

    if answers.iter().any(is_invalid)
        && !content.is_refused_by_setup(options.encoding.messages)
        && let Some(neutral) = content.with_neutral_responses()
        && encode_trial(options, input, neutral, is_wanted).is_some_and(|trial| !trial.iter().any(is_invalid))
    {
        let may_be_episode = content.has_undeclared_turns(options.encoding.messages.reading().format);
        for answer in answers.iter_mut().filter(|answer| is_invalid(answer)) {
            answer.is_fault_of_response = true;
            if may_be_episode && let Err(problem) = &mut answer.result {
                problem.message += "; if the responses are episodes, add ,turns to the policy";
            }
        }
    }
}

/// Encodes other conversations in place of those of an input.
fn encode_trial(
    options: &ModelOptions,
    input: &ScoreInput,
    content: Input,
    is_wanted: IsWanted<'_>,
) -> Option<Vec<Answer>> {
    let trial = ScoreInput { rubric: input.rubric.clone(), steps: input.steps.clone(), ..ScoreInput::valid(content) };
    let meter = ResultMeter::default();
    Some(options.scorer().encode(&options.context(None, &meter, is_wanted), &trial).ok()?.answers)
}

fn is_too_long(answer: &Answer) -> bool {
    answer.status() == Status::TooLong
}

fn is_invalid(answer: &Answer) -> bool {
    answer.status() == Status::Invalid
}

/// Sets the substitutes in the answers to a call, and returns their number.
pub(super) fn substitute(options: &CallOptions, inputs: &[ScoreInput], raw: &mut RawAnswers) -> u64 {
    let RawAnswers { answers, outlines, .. } = raw;
    let has_failure = answers.iter().flatten().any(|answer| answer.result.is_err());
    if options.missing == MissingReward::Raise || !has_failure {
        return 0;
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

    let mut count = 0;
    for ((input, prompt), answers) in iter::zip(inputs, &prompts).zip(answers) {
        let reward = if let MissingReward::Fixed(reward) = options.missing {
            Some(reward)
        } else {
            let lowest_of_rubric =
                options.single().and_then(|model| model.scorer().lowest_reward(input.rubric.as_deref()));
            lowest_of_rubric.or(lowest_by_prompt.get(prompt).copied()).or(lowest_of_call)
        };
        for answer in answers.iter_mut().filter(|answer| is_covered(options, input, answer)) {
            answer.substitute = reward;
            if let (Some(_), Err(problem)) = (reward, &answer.result) {
                log_new_reason(&options.reward().name, problem);
                count += 1;
            }
        }
    }
    count
}

/// Warns once of each reason for the substitutes of a model. A trainer sees only the numbers.
fn log_new_reason(model: &str, problem: &Problem) {
    static LOGGED: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());

    // other messages differ with each response, and may quote it
    let reason = match problem.code {
        Code::Unsupported => problem.message.clone(),
        code => code.word(),
    };
    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    if logged.len() < MAX_LOGGED_REASONS && logged.insert((model.to_owned(), reason.clone())) {
        tracing::warn!(model, reason, "a response without a score gets the reward of `missing`");
    }
}

/// Adds the response and the remedy to each failure that a substitute would avoid.
pub(crate) fn advise_substitutes(options: &CallOptions, inputs: &[ScoreInput], answers: &mut [Vec<Answer>]) {
    let advice = if options.missing == MissingReward::Lowest {
        "the request has no other score, so none is the lowest: set missing= to a number"
    } else {
        // `lowest` needs other scores, and most trainers send one response at a time
        "`?missing=NUMBER` in the address, or the server's --missing, gives it a reward"
    };

    for (input, answers) in iter::zip(inputs, answers) {
        for (index, answer) in answers.iter_mut().enumerate() {
            if is_covered(options, input, answer)
                && let (Ok(content), Err(problem)) = (&input.content, &mut answer.result)
            {
                problem.message += &format!("; {}{advice}", quote_response(content, index));
            }
        }
    }
}

/// Returns true if the answer is a failure that `missing` covers.
fn is_covered(options: &CallOptions, input: &ScoreInput, answer: &Answer) -> bool {
    match options.single() {
        Some(model) => is_covered_for_model(model, input, answer),
        None => answer.result.is_err() && answer.is_fault_of_response,
    }
}

/// Does the same for the answer of one model.
pub(super) fn is_covered_for_model(options: &ModelOptions, input: &ScoreInput, answer: &Answer) -> bool {
    let Err(problem) = &answer.result else { return false };

    // larger replicas might give a score, under the same digest
    let may_fit = options.is_limited_by_replicas() && answer.tokens as usize <= options.model.lengths.max;
    if problem.code == Code::TooLong
        && (may_fit || problem.path.starts_with(PROMPT))
        && options.model.definition.kind.has_file()
    {
        return false;
    }

    let wants_reward = options.kind == ReadoutKind::Score && !input.is_state && input.content.is_ok();
    wants_reward
        && (answer.is_fault_of_response
            || matches!(problem.code, Code::LowMass | Code::NoVerdict | Code::TooLong | Code::SpecialToken))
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
    format!("the response ends with {:?}; ", &text[start..])
}
