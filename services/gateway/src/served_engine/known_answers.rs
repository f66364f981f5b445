//! The proof that an engine computes the right reward model.
//!
//! vLLM tells only the name of its model. It also serves a checkpoint without a head, and returns garbage for it.
//! Several pods can stand behind a URL, so each answer is asked on a new connection.

use std::time::Duration;

use engine_client::{Engine, Error};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use proto::v1::{KnownAnswerResult, KnownAnswerVerdict};
use protocol::{Agreement, KnownAnswer, KnownAnswers, Precision};

use super::patience::{when_room, with_further_attempts, with_restarts};

/// The scores that an engine must reproduce. A model without a head and one with a sigmoid both fail them.
#[derive(Clone)]
pub struct EngineProof {
    known: KnownAnswers,
    traits: ModelTraits,
}

/// The properties of a model that can make an engine's scores differ.
#[derive(Clone, Copy)]
pub struct ModelTraits {
    /// True for a mixture of experts. Rounding can send a token to another expert.
    pub has_experts: bool,
    /// True if it caps the logits of attention, as Gemma-2 does.
    pub has_attention_cap: bool,
}

/// The least number of connections of a check. A short file is asked several times.
#[derive(Clone, Copy)]
pub(crate) enum Coverage {
    Usual = 8,
    /// After a wrong score. It misses one wrong pod of eight once in 5,000 checks.
    Wide = 64,
}

/// An engine does not tell its dtype.
const PRECISION: Precision = Precision::Bf16;
/// Number of connections on which a periodic answer is asked.
const SPOT_CONNECTIONS: usize = 4;
/// A model with experts may miss one answer of this many.
const ANSWERS_PER_MISS: usize = 4;

impl EngineProof {
    /// Returns None if a wrong model would pass too, because the scores are close together.
    pub fn new(known: KnownAnswers, traits: ModelTraits) -> Option<Self> {
        let allowed_misses = if traits.has_experts { known.answers.len() / ANSWERS_PER_MISS } else { 0 };
        let known = KnownAnswers { allowed_misses, ..known };

        let scores = known.answers.iter().map(|answer| answer.score);
        let middle = scores.clone().reduce(f32::min)?.midpoint(scores.clone().reduce(f32::max)?);
        let sigmoids = Vec::from_iter(scores.map(|score| 1.0 / (1.0 + (-score).exp())));
        let wrong_models = [vec![0.0; sigmoids.len()], vec![middle; sigmoids.len()], sigmoids];

        let refuses_all =
            wrong_models.iter().all(|found| matches!(known.compare(found, PRECISION), Agreement::Missed(_)));
        refuses_all.then_some(Self { known, traits })
    }

    /// Returns the answers. There are at least two.
    pub fn answers(&self) -> &[KnownAnswer] {
        &self.known.answers
    }

    /// Judges the latest scores of an engine that is in service.
    pub(crate) fn result(&self, scores: &[f32]) -> KnownAnswerResult {
        let result = KnownAnswerResult::new(&self.known, scores, PRECISION);
        // they are of several checks, each of which has passed
        KnownAnswerResult { verdict: result.verdict().min(KnownAnswerVerdict::Doubtful).into(), ..result }
    }

    /// Returns the work of a spot check, as a share of that of the whole check.
    pub(super) fn spot_share(&self, coverage: Coverage) -> f64 {
        SPOT_CONNECTIONS as f64 / self.calls(coverage) as f64
    }

    fn calls(&self, coverage: Coverage) -> usize {
        (coverage as usize).next_multiple_of(self.answers().len())
    }

    /// Has an engine compute all of them, `window` at a time. Returns one score for each.
    pub(super) async fn check_all(
        &self,
        engine: &Engine,
        coverage: Coverage,
        window: usize,
    ) -> Result<Vec<f32>, Error> {
        let count = self.answers().len();
        let calls = stream::iter(0..self.calls(coverage))
            .map(|turn| with_further_attempts(move || compute(engine, &self.answers()[turn % count])));
        let mut found: Vec<f32> = calls.buffered(window).try_collect().await?;

        self.judge(&found)?;
        found.truncate(count);
        Ok(found)
    }

    /// Has an engine compute one of them. Returns its score; None if that is odd on any connection.
    pub(super) async fn check_one(
        &self,
        engine: &Engine,
        index: usize,
        patience: Duration,
    ) -> Result<Option<f32>, Error> {
        let answer = &self.answers()[index];
        let found =
            try_join_all((0..SPOT_CONNECTIONS).map(|_| with_restarts(patience, || compute(engine, answer)))).await?;
        Ok(if found.iter().any(|score| self.known.is_odd(answer, *score)) { None } else { Some(found[0]) })
    }

    fn judge(&self, found: &[f32]) -> Result<(), Error> {
        match self.known.compare(found, PRECISION) {
            Agreement::Close => {}
            Agreement::Doubtful(differences) => {
                tracing::warn!("the engine is used, but differs from {differences}; {}", self.causes());
            }
            Agreement::Missed(differences) => {
                return Err(Error::Mismatch(format!("misses {differences}; {}", self.causes())));
            }
        }
        Ok(())
    }

    fn causes(&self) -> String {
        let mut causes = vec![
            "large differences come from other weights, no reward head, an activation or a scale",
            "if only some answers differ, one of several pods behind the URL may be wrong",
        ];
        if self.traits.has_attention_cap {
            causes.push(
                "on some GPUs vLLM drops this model's attention cap: start it with --attention-backend FLASH_ATTN, or \
                 TRITON_ATTN on AMD",
            );
        }
        causes.push(match self.known.file {
            Some(_) => {
                "small differences may be the rounding of bf16 or fp8: add rows whose scores lie further apart, or raise \
                 their tolerance"
            }
            None => {
                "small differences may be the rounding of bf16 or fp8: to use answers of your own, score about eight \
                 conversations with `assay score MODEL --with-input`, and set engine.known_answers to its output"
            }
        });
        causes.join("; ") + " (docs/guide/vllm.md#make-known-answers)"
    }
}

async fn compute(engine: &Engine, answer: &KnownAnswer) -> Result<f32, Error> {
    let engine = engine.on_new_connections();
    when_room(|| engine.read_score(&answer.ids)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_usable(scores: &[f32], tolerance: Option<f32>, has_experts: bool) -> bool {
        let answer = |&score| KnownAnswer { place: String::new(), ids: [1].into(), score, tolerance };
        let known = KnownAnswers { file: None, answers: scores.iter().map(answer).collect(), allowed_misses: 0 };
        EngineProof::new(known, ModelTraits { has_experts, has_attention_cap: false }).is_some()
    }

    #[test]
    fn answers_that_a_wrong_model_would_pass_are_not_usable() {
        assert!(are_usable(&[0.5625, -8.5], None, false));
        assert!(!are_usable(&[], None, false));
        assert!(!are_usable(&[7.0], None, false));
        assert!(!are_usable(&[7.0, 7.9], None, false));

        // their sigmoids are 0.5 and 0.77
        assert!(!are_usable(&[0.05, 1.2], None, false));
        assert!(are_usable(&[0.05, 1.2], Some(0.1), false));

        assert!(are_usable(&[0.1, -0.2, 0.3, 9.0], None, false));
        assert!(!are_usable(&[0.1, -0.2, 0.3, 9.0], None, true));
    }
}
