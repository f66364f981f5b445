//! Applies `missing = "lowest"` to a row that was sent as several items. A gateway has seen each of them alone.

use conversation::Input;
use proto::v1::ProblemCode;
use reward::{MissingReward, RewardOptions};

use crate::row::ScoreOutcome;

/// The responses of such a row.
pub(crate) struct SplitGroup {
    /// True for each response that has given up.
    has_given_up: Vec<bool>,
}

impl SplitGroup {
    /// Returns None if a gateway can find the substitutes itself. `inputs` has the responses that are sent.
    pub(crate) fn new(inputs: &[Input], is_sent: &[bool], options: &RewardOptions) -> Option<Self> {
        if options.missing != Some(MissingReward::Lowest) || inputs.len() < 2 {
            return None;
        }
        let reading = options.messages.reading();
        let mut rollouts = inputs.iter().flat_map(|input| {
            (0..input.conversation_count()).map(move |index| input.whole_episode(index, reading.format))
        });
        let has_given_up = is_sent.iter().map(|is_sent| {
            *is_sent && rollouts.next().flatten().is_some_and(|rollout| rollout.has_given_up(reading.drops_reasoning))
        });
        Some(Self { has_given_up: has_given_up.collect() })
    }

    /// Gives the lowest score of the whole row to the responses that have given up, or have a substitute.
    pub(crate) fn substitute(&self, outcomes: &mut [ScoreOutcome]) {
        let answered = outcomes.iter().zip(&self.has_given_up).filter(|(_, has_given_up)| !**has_given_up);
        let scores = answered.flat_map(|(outcome, _)| outcome).map(|score| score.score);
        let of_answers = scores.reduce(f32::min);
        // if all have given up, those with a score keep it, and the others still need one
        let of_all = outcomes.iter().flatten().map(|score| score.score).reduce(f32::min);
        let Some(lowest) = of_answers.or(of_all) else { return };

        for (outcome, has_given_up) in outcomes.iter_mut().zip(&self.has_given_up) {
            match outcome {
                Ok(score) if *has_given_up && of_answers.is_some() => {
                    score.score = lowest;
                    score.is_fallback = true;
                    score.unread.clear();
                }
                Err(failure) if failure.substitute.is_some() || failure.code == ProblemCode::NoAnswer => {
                    failure.substitute = Some(failure.substitute.map_or(lowest, |own| own.min(lowest)));
                }
                _ => {}
            }
        }
    }
}
