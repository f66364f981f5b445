//! The proof that an engine computes the right reward model.
//!
//! vLLM tells only the name of its model. It also serves a checkpoint without a head, and returns garbage for it.

use completion::{Engine, Error};
use protocol::KnownAnswer;

use super::patience::when_room;

/// The scores that an engine must reproduce. A model without a head and one with a sigmoid both fail them.
pub struct KnownAnswers {
    answers: Vec<KnownAnswer>,
    /// Number of them that a correct engine may miss.
    allowed_misses: usize,
}

/// A model with experts may miss one answer of this many, because rounding can send a token to another expert.
const ANSWERS_PER_MISS: usize = 4;

impl KnownAnswers {
    /// Returns None if a wrong model would pass too, because the scores are close together.
    pub fn new(answers: Vec<KnownAnswer>, has_experts: bool) -> Option<Self> {
        let allowed_misses = if has_experts { answers.len() / ANSWERS_PER_MISS } else { 0 };
        let lowest = answers.iter().map(|answer| answer.score).reduce(f32::min)?;
        let highest = answers.iter().map(|answer| answer.score).reduce(f32::max)?;

        let passes = |model: &dyn Fn(f32) -> f32| {
            answers.iter().filter(|answer| !answer.accepts(model(answer.score))).count() <= allowed_misses
        };
        let constant_passes = passes(&|_| 0.0) || passes(&|_| lowest.midpoint(highest));
        let sigmoid_passes = passes(&|score| 1.0 / (1.0 + (-score).exp()));
        if constant_passes || sigmoid_passes {
            return None;
        }
        Some(Self { answers, allowed_misses })
    }

    /// Returns the answers. There are at least two.
    pub fn answers(&self) -> &[KnownAnswer] {
        &self.answers
    }

    /// Has an engine compute all of them.
    pub(super) async fn check_all(&self, engine: &Engine) -> Result<(), Error> {
        let mut misses = 0;
        for answer in &self.answers {
            let found = compute(engine, answer).await?;
            misses += usize::from(!answer.accepts(found));
            if misses > self.allowed_misses {
                let KnownAnswer { place, score, tolerance, .. } = answer;
                return Err(Error::Mismatch(format!(
                    "gives {found:?} for the known answer {score} ± {tolerance} ({place}), so it has other weights, no \
                     reward head, an activation or a scale: serve the checkpoint that the known answers are from"
                )));
            }
        }
        Ok(())
    }

    /// Has an engine compute the answer whose turn it is, and all others only if it misses that one.
    pub(super) async fn check_one(&self, engine: &Engine, turn: usize) -> Result<(), Error> {
        let answer = &self.answers[turn % self.answers.len()];
        if answer.accepts(compute(engine, answer).await?) { Ok(()) } else { self.check_all(engine).await }
    }
}

async fn compute(engine: &Engine, answer: &KnownAnswer) -> Result<f32, Error> {
    when_room(|| engine.read_score(&answer.ids)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_usable(scores: &[f32], tolerance: f32, has_experts: bool) -> bool {
        let answer =
            |&score| KnownAnswer { place: String::new(), ids: [1].into(), score, tolerance, is_required: true };
        KnownAnswers::new(scores.iter().map(answer).collect(), has_experts).is_some()
    }

    #[test]
    fn answers_that_a_wrong_model_would_pass_are_not_usable() {
        assert!(are_usable(&[0.5625, -8.5], 0.5, false));
        assert!(!are_usable(&[], 0.5, false));
        assert!(!are_usable(&[7.0], 0.5, false));
        assert!(!are_usable(&[7.0, 7.9], 0.5, false));

        // their sigmoids are 0.5 and 0.77
        assert!(!are_usable(&[0.05, 1.2], 0.5, false));
        assert!(are_usable(&[0.05, 1.2], 0.1, false));

        assert!(are_usable(&[0.1, -0.2, 0.3, 9.0], 0.5, false));
        assert!(!are_usable(&[0.1, -0.2, 0.3, 9.0], 0.5, true));
    }
}
