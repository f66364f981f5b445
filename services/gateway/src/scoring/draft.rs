//! A draft of a call's answers. It is filled in with cached scores, with scores that other calls are computing, and
//! with the call's own.

use std::sync::Arc;

use dispatch::{ComputedScore, Item, ScoringFailure, ScoringOutcome, Version};
use proto::v1::ProblemCode as Code;
use protocol::ReadoutKind;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::kept::{CacheKey, CacheLookup, Promise, ScoreCache};
use super::readout::{ScorePlace, check_offered};
use super::{Answer, Caller, Model};
use crate::problem::Problem;
use crate::tenants::{Cost, ServedWeights};

/// The answers to a call, and the work that is still needed for them.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) answers: Vec<Vec<Answer>>,
    pub(super) work: Vec<UnscoredItem>,
    /// The kind of readout that the caller wants.
    pub(super) kind: ReadoutKind,
    /// True if another call failed to compute a conversation that this one waited for. It then waits for no others.
    pub(super) left_alone: bool,
}

/// Conversations that are computed together, and the places of their answers.
pub(super) struct UnscoredItem {
    pub(super) item: Item,
    pub(super) places: Vec<AnswerPlace>,
}

/// The place of a conversation's answer in the draft.
pub(super) struct AnswerPlace {
    pub(super) given: usize,
    pub(super) conversation: usize,
    /// The key of the conversation in the score cache; None if the cache is disabled.
    pub(super) name: Option<CacheKey>,
    pub(super) score_place: ScorePlace,
    /// The duty to compute the conversation for other calls as well.
    promise: Option<Promise>,
}

/// A conversation that another call is computing.
pub(super) struct AwaitedScore {
    item: Item,
    place: AnswerPlace,
    score: oneshot::Receiver<ComputedScore>,
}

// === impl AnswerPlace ===

impl AnswerPlace {
    pub(super) fn new(conversation: usize, name: Option<CacheKey>, score_place: ScorePlace) -> Self {
        Self { given: 0, conversation, name, score_place, promise: None }
    }
}

// === impl Draft ===

impl Draft {
    /// Returns true if the scores are of several versions, or if some are missing and the others are not of the version
    /// that is served now. This happens if the version changes while some scores come from the cache or from other calls.
    pub(super) fn has_several_versions(&self, served: Option<&Version>) -> bool {
        let scored = || self.answers.iter().flatten().filter_map(|answer| answer.result.as_ref().ok());
        let Some(first) = scored().next() else { return false };
        let is_same = |score: &ComputedScore| {
            (score.stamp.generation, &score.fingerprint) == (first.stamp.generation, &first.fingerprint)
        };
        let is_lost = |answer: &Answer| matches!(&answer.result, Err(problem) if problem.code == Code::Unavailable);
        let is_served = served.is_some_and(|it| it.generation == first.stamp.generation);
        !scored().all(is_same) || !is_served && self.answers.iter().flatten().any(is_lost)
    }

    /// Fills in cached scores of the weights that are served. Returns the remaining work: conversations to compute, and
    /// conversations that other calls are computing.
    pub(super) fn known(
        &mut self,
        kept: &Arc<ScoreCache>,
        caller: &Caller,
        served: Option<&Version>,
    ) -> (Vec<UnscoredItem>, Vec<AwaitedScore>) {
        let (mut new, mut joined) = (Vec::new(), Vec::new());
        let work = std::mem::take(&mut self.work);
        let together = work.iter().map(|work| work.places.len()).sum();
        let most = if self.left_alone { 0 } else { together };
        for UnscoredItem { item, places } in work {
            let conversations = places.len();
            let (mut numbers, mut own) = (Vec::new(), Vec::with_capacity(conversations));
            for (number, mut place) in places.into_iter().enumerate() {
                match place.name.map_or(CacheLookup::Nothing(None), |name| kept.find(name, served, together, most)) {
                    CacheLookup::Score(score) => self.cached(&place, caller, score),
                    CacheLookup::Soon(score) => joined.push(AwaitedScore { item: item.only(&[number]), place, score }),
                    CacheLookup::Nothing(promise) => {
                        place.promise = promise;
                        numbers.push(number);
                        own.push(place);
                    }
                }
            }
            if !own.is_empty() {
                let item = if own.len() == conversations { item } else { item.only(&numbers) };
                new.push(UnscoredItem { item, places: own });
            }
        }
        (new, joined)
    }

    /// Fills in outcomes at these places and returns their cost. `why_none` explains why no replica is ready, if none
    /// is.
    pub(super) fn computed(
        &mut self,
        caller: &Caller,
        outcomes: Vec<ScoringOutcome>,
        mut places: Vec<Vec<AnswerPlace>>,
        why_none: Option<&str>,
    ) -> Cost {
        let mut cost = Cost::default();
        let kind = self.kind;
        for ScoringOutcome { item, conversation, result, tokens, .. } in outcomes {
            let Some(place) = places.get_mut(item).and_then(|places| places.get_mut(conversation)) else { continue };
            let Some(answer) = self.answer(place) else { continue };
            let result = result.map_err(|failure| Problem::of_failure(&failure, why_none));
            let result = result.and_then(|score| checked(caller, kind, score));
            if let Ok(score) = &result {
                cost.conversations += 1;
                cost.tokens += tokens;
                // the cache has the replica's values, which depend only on what the key covers
                place.promise.iter_mut().for_each(|promise| promise.keep(score));
            }
            answer.result = result.map(|score| place.score_place.resolve(score));
        }
        cost
    }

    /// Fills in the scores that other calls compute, as they arrive. A conversation that another call does not finish
    /// is added to the work again.
    pub(super) async fn join(&mut self, caller: &Caller, model: &Model, joined: Vec<AwaitedScore>) {
        for AwaitedScore { item, place, score } in joined {
            match timeout_at(caller.limits_deadline, score).await {
                Ok(Ok(score)) => self.cached(&place, caller, score),
                Ok(Err(_)) => {
                    self.left_alone = true;
                    self.work.push(UnscoredItem { item, places: vec![place] });
                }
                Err(_) => self.uncomputed(model, &[vec![place]], Problem::deadline()).await,
            }
        }
    }

    /// Fills in the reason why conversations at these places were not computed.
    pub(super) async fn uncomputed(&mut self, model: &Model, places: &[Vec<AnswerPlace>], problem: Problem) {
        let problem = match problem.code {
            Code::DeadlineExceeded => {
                Problem::of_failure(&ScoringFailure::DeadlineExceeded, model.why_none().await.as_deref())
            }
            _ => problem,
        };
        for place in places.iter().flatten() {
            self.answer(place).into_iter().for_each(|answer| answer.result = Err(problem.clone()));
        }
    }

    /// Fills in a score that was computed for another call.
    fn cached(&mut self, place: &AnswerPlace, caller: &Caller, score: ComputedScore) {
        let result = checked(caller, self.kind, ComputedScore { tokens: 0, ..score });
        if let Some(answer) = self.answer(place) {
            answer.result = result.map(|score| place.score_place.resolve(score));
            answer.cached = answer.result.is_ok();
        }
    }

    fn answer(&mut self, place: &AnswerPlace) -> Option<&mut Answer> {
        self.answers.get_mut(place.given)?.get_mut(place.conversation)
    }
}

/// Returns the score unless it is of another kind, or the caller's key is for other weights. The replicas may have changed
/// since the call was checked.
fn checked(caller: &Caller, kind: ReadoutKind, score: ComputedScore) -> Result<ComputedScore, Problem> {
    check_offered(kind, &score.offered_kinds)?;
    if let Some(proven) = &caller.key {
        proven.key.check_weights(ServedWeights {
            generation: score.stamp.generation,
            fingerprint: &score.fingerprint,
            fingerprints: Some(&score.fingerprints),
        })?;
    }
    Ok(score)
}
