//! Tells the faults of a response from those of the set-up. Only the former have a [`FallbackReason`].

use std::iter;

use conversation::{Input, PolicyFormat};
use proto::v1::{ProblemCode as Code, Status};
use protocol::ReadoutKind;
use reward::FallbackReason;

use super::answer::{Answer, Blame};
use super::input::ScoreInput;
use super::model_options::ModelOptions;
use super::size::ResultMeter;
use crate::tokenizers::IsWanted;

/// The place of an excess length that the policy has not caused. Python clients know such an error by it.
const PROMPT: &str = "prompt";

/// Encodes an input again without what the policy has written.
pub(super) struct Trial<'a> {
    pub(super) options: &'a ModelOptions,
    pub(super) input: &'a ScoreInput,
    pub(super) is_wanted: IsWanted<'a>,
}

impl Trial<'_> {
    /// Finds the cause of each failure. For a judge, `answers` belong to its questions.
    pub(super) fn assign_blame(&self, answers: &mut [Answer]) {
        let Ok(content) = &self.input.content else { return };
        let reading = self.options.encoding.messages.reading();
        let format = reading.format;

        if self.options.finds_cause_of_length && answers.iter().any(is_too_long) {
            let parsed = content.parse_text(reading);
            self.excuse_lengths(parsed.as_ref().unwrap_or(content), format, answers);
        }

        if answers.iter().any(|answer| matches!(answer.blame, Blame::Suspected(_)))
            && self.encode(content.with_neutral_responses(format)).is_some_and(|trial| !trial.iter().any(is_invalid))
        {
            self.confirm_suspicions(content, format, answers);
        }
    }

    /// Marks the excess lengths that the prompt or the environment has caused.
    fn excuse_lengths(&self, content: &Input, format: PolicyFormat, answers: &mut [Answer]) {
        let has_file = self.options.model.definition.kind.has_file();
        let remedy = if has_file { "set truncation in the reward file to left" } else { "set truncation=left" };

        if self.encode(content.prompt_alone(format)).is_some_and(|trial| trial.iter().any(is_too_long)) {
            for answer in answers {
                excuse_length(answer, &format!("no response fits after this prompt: shorten it, or {remedy}"));
            }
        } else if let Some(trial) = self.encode(content.with_neutral_environment(format)) {
            for (answer, _) in iter::zip(answers, &trial).filter(|(_, neutral)| !is_too_long(neutral)) {
                excuse_length(answer, &format!("the environment's text has caused that: {remedy}"));
            }
        }
    }

    /// Blames the responses for failures that neutral ones do not meet, unless honest ones would.
    fn confirm_suspicions(&self, content: &Input, format: PolicyFormat, answers: &mut [Answer]) {
        let mut stray_tags = Vec::new();
        let mut may_be_episode = false;
        for rollout in (0..content.conversation_count()).filter_map(|index| content.rollout(index, format)) {
            stray_tags.push(rollout.has_stray_tags());
            may_be_episode = may_be_episode || rollout.has_undeclared_turns();
        }
        let any_stray_tags = stray_tags.contains(&true);
        let keeps_ordinary_end = content.keeps_ordinary_end(format);

        for (index, answer) in answers.iter_mut().enumerate() {
            let Blame::Suspected(reason) = answer.blame else { continue };
            let is_confirmed = match reason {
                FallbackReason::StrayTags if self.options.scorer().judge().is_some() => any_stray_tags,
                FallbackReason::StrayTags => stray_tags.get(index) == Some(&true),
                FallbackReason::SpecialToken => !keeps_ordinary_end,
                _ => true,
            };
            if is_confirmed {
                answer.blame = Blame::Response(reason);
            }
            if may_be_episode && let Err(problem) = &mut answer.result {
                problem.message += "; if the responses are episodes, add ,turns to the policy";
            }
        }
    }

    fn encode(&self, content: Option<Input>) -> Option<Vec<Answer>> {
        let Self { options, input, is_wanted } = *self;
        let trial =
            ScoreInput { rubric: input.rubric.clone(), steps: input.steps.clone(), ..ScoreInput::valid(content?) };
        let meter = ResultMeter::default();
        Some(options.scorer().encode(&options.context(None, &meter, is_wanted), &trial).ok()?.answers)
    }
}

/// Makes an excess length an error of the set-up.
fn excuse_length(answer: &mut Answer, advice: &str) {
    if is_too_long(answer)
        && let Err(problem) = &mut answer.result
    {
        problem.path = PROMPT.into();
        problem.message = format!("{}; {advice}", problem.message);
    }
}

fn is_too_long(answer: &Answer) -> bool {
    answer.status() == Status::TooLong
}

fn is_invalid(answer: &Answer) -> bool {
    answer.status() == Status::Invalid
}

/// Returns the reason for which `missing` covers the answer of one model; `None` if it does not.
pub(super) fn fallback_reason(options: &ModelOptions, input: &ScoreInput, answer: &Answer) -> Option<FallbackReason> {
    let problem = answer.result.as_ref().err()?;
    if options.kind != ReadoutKind::Score || input.is_state || input.content.is_err() {
        return None;
    }

    // larger replicas might give a score, under the same digest
    let may_fit = options.is_limited_by_replicas() && answer.tokens as usize <= options.model.lengths.max;
    match problem.code {
        Code::TooLong if may_fit && options.model.definition.kind.has_file() => None,
        Code::TooLong if problem.path.starts_with(PROMPT) => None,
        Code::TooLong => Some(FallbackReason::TooLong),
        Code::SpecialToken => Some(FallbackReason::SpecialToken),
        Code::LowMass => Some(FallbackReason::LowMass),
        Code::NoVerdict => Some(FallbackReason::NoVerdict),
        _ => answer.blame.reason(),
    }
}
