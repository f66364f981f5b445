//! Finds the cause of a failure by trials with neutral texts. `missing` covers each [`FallbackReason`].
//!
//! A policy must not be able to end its training, and a wrong set-up must not hide behind the fallback reward. In these
//! examples, the limit is 8,192 tokens.
//!
//! | example | what a trial shows | outcome |
//! |---|---|---|
//! | a response of 9,000 tokens | it stays too long with a neutral environment | `too_long` |
//! | a tool's result of 9,000 tokens | it fits with a neutral environment | `long_environment` |
//! | earlier turns of 9,000 tokens in the prompt | the prompt alone is too long | `long_prompt` |
//! | a first question of 9,000 tokens, under a reward file | that question alone is too long | an error |
//! | a call whose arguments are no JSON | a well-formed call is accepted | `broken_turn` |
//! | two parallel calls for Llama 3.1's template | only one plain call is accepted | `unsupported_calls` |
//! | `a</think>b</think>c`, of which the template keeps `c` | a neutral response is read | `stray_tags` |
//! | text before a second `<think>` block, which the template drops | the same, and all tags match | `hidden_text` |
//! | a special token that the tokenizer cannot encode as text | a neutral response is read | `special_token` |
//! | an end token that stays in every response, since no policy is named | the same | an error |
//! | a system prompt for Gemma-2's template | neutral responses fail too | an error |

use std::iter;

use conversation::{Guess, Input, PolicyFormat, ReadOptions};
use proto::v1::{ProblemCode as Code, Status};
use protocol::ReadoutKind;
use reward::FallbackReason;

use super::answer::{Answer, Blame};
use super::input::ScoreInput;
use super::model_options::ModelOptions;
use super::size::ResultMeter;
use super::slot::AnswerSlot;
use crate::tokenizers::IsWanted;

/// The place of an excess length that `missing` does not cover. Python clients know such an error by it.
const PROMPT: &str = "prompt";

/// Encodes an input again without what the policy has written.
pub(super) struct Trial<'a> {
    pub(super) options: &'a ModelOptions,
    pub(super) input: &'a ScoreInput,
    pub(super) is_wanted: IsWanted<'a>,
}

impl Trial<'_> {
    /// Finds the cause of each failure. For a judge, `answers` belong to its questions.
    pub(super) fn assign_blame(&self, answers: &mut [AnswerSlot]) {
        let Ok(content) = &self.input.content else { return };
        let reading = self.options.encoding.messages.reading();

        if self.options.finds_cause_of_length && failures(answers).any(is_too_long) {
            self.explain_lengths(content, reading, answers);
        }

        if failures(answers).any(|answer| matches!(answer.blame, Blame::Suspected(_)))
            && let Some(neutral) = content.with_neutral_responses(reading.format)
        {
            if self.is_valid(neutral.clone()) {
                self.confirm_suspicions(content, reading.format, answers);
            } else if self.is_valid(neutral.with_simplest_turns()) {
                answers.iter_mut().filter_map(AnswerSlot::filled_mut).for_each(blame_template);
            }
        }
    }

    /// Marks the excess lengths that the prompt or the environment has caused.
    fn explain_lengths(&self, content: &Input, reading: ReadOptions, answers: &mut [AnswerSlot]) {
        let format = reading.format;
        let parsed = content.parse_text(reading);
        let messages = parsed.as_ref().unwrap_or(content);

        if self.exceeds_limit(messages.prompt_alone(format)) {
            let too_long = answers.iter_mut().filter_map(AnswerSlot::filled_mut).filter(|answer| is_too_long(answer));
            if self.refuses_question(content, format) {
                too_long.for_each(refuse_question);
            } else {
                too_long.for_each(|answer| cover(answer, FallbackReason::LongPrompt));
            }
        } else if let Some(trial) = self.encode(messages.with_neutral_environment(format)) {
            for (slot, neutral) in iter::zip(answers, &trial) {
                let Some(answer) = slot.filled_mut() else { continue };
                if is_too_long(answer) && !neutral.filled().is_some_and(is_too_long) {
                    cover(answer, FallbackReason::LongEnvironment);
                }
            }
        }
    }

    /// Returns true if a reward file's limit does not even hold the first question. No release has covered that, except
    /// in an episode that ends with its environment, and in a text whose turns are a guess.
    fn refuses_question(&self, content: &Input, format: PolicyFormat) -> bool {
        self.options.model.definition.kind.has_file()
            && !content.guesses_of(0).contains(Guess::PromptTurns)
            && content.without_closing_turns(format).is_none()
            && self.exceeds_limit(content.first_question_alone(format))
    }

    /// Covers the suspected failures of an input that is valid with neutral responses: the policy has caused them.
    fn confirm_suspicions(&self, content: &Input, format: PolicyFormat, answers: &mut [AnswerSlot]) {
        let mut stray_tags = Vec::new();
        let mut may_be_episode = false;
        for rollout in (0..content.conversation_count()).filter_map(|index| content.rollout(index, format)) {
            stray_tags.push(rollout.has_stray_tags());
            may_be_episode = may_be_episode || rollout.has_undeclared_turns();
        }
        let any_stray_tags = stray_tags.contains(&true);
        let is_judge = self.options.scorer().judge().is_some();
        let keeps_ordinary_end = content.keeps_ordinary_end(format);

        for (index, slot) in answers.iter_mut().enumerate() {
            let Some(answer) = slot.filled_mut() else { continue };
            let Blame::Suspected(reason) = answer.blame else { continue };
            let has_stray_tags = if is_judge { any_stray_tags } else { stray_tags.get(index) == Some(&true) };
            match reason {
                FallbackReason::StrayTags if !has_stray_tags => cover(answer, FallbackReason::HiddenText),
                // every finished response would get the fallback
                FallbackReason::SpecialToken if keeps_ordinary_end => {}
                _ => cover(answer, reason),
            }
            if may_be_episode && let Err(problem) = &mut answer.result {
                problem.message += "; if the responses are episodes, add ,turns to the policy";
            }
        }
    }

    fn is_valid(&self, content: Input) -> bool {
        self.encode(Some(content))
            .is_some_and(|trial| failures(&trial).all(|answer| answer.status() != Status::Invalid))
    }

    fn exceeds_limit(&self, content: Option<Input>) -> bool {
        self.encode(content).is_some_and(|trial| failures(&trial).any(is_too_long))
    }

    fn encode(&self, content: Option<Input>) -> Option<Vec<AnswerSlot>> {
        let Self { options, input, is_wanted } = *self;
        let trial =
            ScoreInput { rubric: input.rubric.clone(), steps: input.steps.clone(), ..ScoreInput::valid(content?) };
        let meter = ResultMeter::default();
        Some(options.scorer().encode(&options.context(None, &meter, is_wanted), &trial).ok()?.answers)
    }
}

/// Returns the answers of the sequences that cannot be encoded. The others are still pending.
fn failures(answers: &[AnswerSlot]) -> impl Iterator<Item = &Answer> {
    answers.iter().filter_map(AnswerSlot::filled)
}

/// Sets the reason for which `missing` covers a failure, and adds its advice to the problem.
fn cover(answer: &mut Answer, reason: FallbackReason) {
    answer.blame = Blame::Covered(reason);
    if let (Some(advice), Err(problem)) = (reason.advice(), &mut answer.result) {
        problem.message += &format!("; {advice}");
    }
}

/// Covers a failure that well-formed turns meet too, unless they are of the simplest kind.
fn blame_template(answer: &mut Answer) {
    match answer.blame {
        Blame::Suspected(FallbackReason::StrayTags) => cover(answer, FallbackReason::HiddenText),
        Blame::Suspected(FallbackReason::BrokenTurn) => cover(answer, FallbackReason::UnsupportedCalls),
        _ => {}
    }
}

/// Makes an excess length an error of the set-up.
fn refuse_question(answer: &mut Answer) {
    if let Err(problem) = &mut answer.result {
        problem.path = PROMPT.into();
        problem.message +=
            "; no response fits after this prompt: shorten it, or set truncation in the reward file to left";
    }
}

fn is_too_long(answer: &Answer) -> bool {
    answer.status() == Status::TooLong
}

/// Returns the reason for which `missing` covers the answer of one model; `None` if it does not.
pub(super) fn fallback_reason(options: &ModelOptions, input: &ScoreInput, answer: &Answer) -> Option<FallbackReason> {
    let problem = answer.result.as_ref().err()?;
    if options.kind != ReadoutKind::Score || input.is_state || input.content.is_err() {
        return None;
    }

    // larger replicas might give a score, under the same digest
    let may_fit = options.is_limited_by_replicas() && answer.tokens as usize <= options.model.lengths.max;
    let has_file = options.model.definition.kind.has_file();
    match problem.code {
        Code::TooLong if has_file && (may_fit || problem.path.starts_with(PROMPT)) => None,
        Code::TooLong => answer.blame.reason().or(Some(FallbackReason::TooLong)),
        Code::SpecialToken => Some(FallbackReason::SpecialToken),
        Code::LowMass => Some(FallbackReason::LowMass),
        Code::NoVerdict => Some(FallbackReason::NoVerdict),
        _ => answer.blame.reason(),
    }
}
