//! A draft of a call's answers. It is filled in with cached scores, with the call's own, and with scores that other
//! calls are computing.

use std::mem;
use std::sync::Arc;

use dispatch::{ComputedScore, DeadlineKind, Item, ScoringFailure, ScoringOutcome, Version};
use judge::Tally;
use proto::v1::ProblemCode as Code;
use protocol::ReadoutKind;
use tokio::sync::oneshot;
use tokio::time::sleep_until;

use super::answer::{Answer, AnswerPlace, CacheEntry};
use super::cache::{CacheLookup, LookupCall, ScoreCache};
use super::caller::Caller;
use super::model::Model;
use super::readout::check_offered;
use super::scorer::{EncodedInput, Scorer, UnscoredItem};
use super::size::TOKEN_BYTES;
use super::slot::{AnswerSlot, PendingAnswer};
use crate::problem::Problem;
use crate::runs::Outline;
use crate::tenants::{Cost, ServedWeights};

/// The answers to a call, and the work that is still needed for them.
#[derive(Default)]
pub(super) struct Draft {
    /// The answers for each input, one for each of its conversations, or for each question of a judge.
    answers: Vec<Vec<AnswerSlot>>,
    /// The tally of each input whose answers are those of questions.
    tallies: Vec<Option<Box<Tally>>>,
    /// The outlines of the conversations, in the places of their answers.
    outlines: Vec<Vec<Outline>>,
    pub(super) work: Vec<UnscoredItem>,
    /// The kind of readout that replicas are asked for.
    kind: ReadoutKind,
    /// True if another call failed to compute a conversation that this one waited for. It then waits for no others.
    pub(super) was_abandoned: bool,
}

/// A [`Draft`] that has all of its answers.
pub(super) struct FinishedDraft {
    pub(super) answers: Vec<Vec<Answer>>,
    tallies: Vec<Option<Box<Tally>>>,
    pub(super) outlines: Vec<Vec<Outline>>,
}

/// A conversation that another call is computing.
pub(super) struct AwaitedScore {
    /// The conversation alone, in case the other call fails.
    item: Item,
    place: AnswerPlace,
    receiver: oneshot::Receiver<ComputedScore>,
}

// === impl Draft ===

impl Draft {
    /// Creates a draft without inputs, for which replicas are asked for this kind of readout.
    pub(super) fn new(kind: ReadoutKind) -> Self {
        Self { kind, ..Self::default() }
    }

    /// Adds the next input of the call, with the outlines of its conversations.
    pub(super) fn push(&mut self, encoded: EncodedInput, outlines: Vec<Outline>) {
        for mut work in encoded.work {
            for place in &mut work.places {
                place.input = self.answers.len();
            }
            self.work.push(work);
        }
        self.answers.push(encoded.answers);
        self.tallies.push(encoded.tally);
        self.outlines.push(outlines);
    }

    /// Returns the memory of the token ids of its work.
    pub(super) fn token_bytes(&self) -> usize {
        self.work.iter().map(|work| work.item.stored_tokens() * TOKEN_BYTES).sum()
    }

    /// Takes the work, and fills in the cached scores of the version that is served. Returns the rest: conversations to
    /// compute, and conversations that other calls are computing.
    pub(super) fn fill_from_cache(
        &mut self,
        cache: &Arc<ScoreCache>,
        caller: &Caller,
        served: Option<&Version>,
    ) -> (Vec<UnscoredItem>, Vec<AwaitedScore>) {
        let work = mem::take(&mut self.work);
        let size = work.iter().map(|work| work.places.len()).sum();
        let max_awaited_size = if self.was_abandoned { 0 } else { size };
        let deadline = if caller.renewal.is_some() { DeadlineKind::Renewed } else { DeadlineKind::Fixed };
        let call = LookupCall { size, max_awaited_size, deadline };

        let mut uncached = Vec::new();
        let mut awaited = Vec::new();
        for UnscoredItem { item, places } in work {
            let conversations = places.len();
            let mut missed_indices = Vec::new();
            let mut missed_places = Vec::with_capacity(conversations);

            for (index, mut place) in places.into_iter().enumerate() {
                let lookup = match place.cache_entry {
                    CacheEntry::Key(key) => cache.lookup(key, served, call),
                    CacheEntry::Unused | CacheEntry::Promised(_) => CacheLookup::Miss(None),
                };
                match lookup {
                    CacheLookup::Hit(score) => self.fill_cached(&place, caller, score),
                    CacheLookup::InFlight(receiver) => {
                        awaited.push(AwaitedScore { item: item.select(&[index]), place, receiver });
                    }
                    CacheLookup::Miss(promise) => {
                        if let Some(promise) = promise {
                            place.cache_entry = CacheEntry::Promised(promise);
                        }
                        missed_indices.push(index);
                        missed_places.push(place);
                    }
                }
            }

            if !missed_places.is_empty() {
                let item = if missed_places.len() == conversations { item } else { item.select(&missed_indices) };
                uncached.push(UnscoredItem { item, places: missed_places });
            }
        }
        (uncached, awaited)
    }

    /// Fills in the outcomes of the call's own work, and returns the cost of those that have a score. `outage` explains
    /// why no replica is ready, if none is.
    pub(super) fn fill_from_outcomes(
        &mut self,
        caller: &Caller,
        outcomes: Vec<ScoringOutcome>,
        mut places: Vec<Vec<AnswerPlace>>,
        outage: Option<&str>,
    ) -> Cost {
        let mut cost = Cost::default();
        for ScoringOutcome { item, conversation, result, tokens, .. } in outcomes {
            let Some(place) = places.get_mut(item).and_then(|places| places.get_mut(conversation)) else { continue };

            let result = match result {
                Ok(score) => check_score(caller, self.kind, score),
                Err(ScoringFailure::TooLong { limit }) => Err(Problem::too_long_for_replicas(tokens, limit)),
                Err(failure) => Err(Problem::from_failure(&failure, outage)),
            };
            if let Ok(score) = &result {
                cost.conversations += 1;
                cost.tokens += tokens;
                // the cache has the replica's values, which depend only on what the key covers
                if let CacheEntry::Promised(promise) = &mut place.cache_entry {
                    promise.fulfill(score);
                }
            }

            let generated_tokens = result.as_ref().map_or(0, ComputedScore::generated_tokens);
            let result = result.map(|score| place.score_place.resolve(score));
            self.fill(place, |pending| Answer { generated_tokens, ..pending.with_result(result) });
        }
        cost
    }

    /// Fills in the scores that other calls compute, as they arrive. A conversation that another call does not finish
    /// is added to the work again.
    pub(super) async fn fill_from_other_calls(&mut self, caller: &Caller, model: &Model, awaited: Vec<AwaitedScore>) {
        for AwaitedScore { item, place, receiver } in awaited {
            let received = tokio::select! {
                biased;
                received = receiver => Some(received),
                () = expired(caller, model) => None,
            };
            match received {
                Some(Ok(score)) => self.fill_cached(&place, caller, score),
                Some(Err(_closed)) => {
                    self.was_abandoned = true;
                    self.work.push(UnscoredItem { item, places: vec![place] });
                }
                None => self.fill_with_problem(model, &[vec![place]], Problem::deadline()).await,
            }
        }
    }

    /// Fills in the reason why the conversations at these places were not computed.
    pub(super) async fn fill_with_problem(&mut self, model: &Model, places: &[Vec<AnswerPlace>], problem: Problem) {
        let problem = if problem.code == Code::DeadlineExceeded {
            Problem::from_failure(&ScoringFailure::DeadlineExceeded, model.backend.explain_outage().await.as_deref())
        } else {
            problem
        };

        for place in places.iter().flatten() {
            self.fill(place, |pending| pending.with_result(Err(problem.clone())));
        }
    }

    pub(super) fn finish(self) -> FinishedDraft {
        let answers = self.answers.into_iter().map(|slots| slots.into_iter().map(AnswerSlot::into_answer).collect());
        FinishedDraft { answers: answers.collect(), tallies: self.tallies, outlines: self.outlines }
    }

    /// Fills in a score that was computed for another call. No tokens were computed for this one.
    fn fill_cached(&mut self, place: &AnswerPlace, caller: &Caller, score: ComputedScore) {
        let result = check_score(caller, self.kind, ComputedScore { tokens: 0, reused_tokens: 0, ..score });
        let result = result.map(|score| place.score_place.resolve(score));
        self.fill(place, |pending| Answer { cached: result.is_ok(), ..pending.with_result(result) });
    }

    fn fill(&mut self, place: &AnswerPlace, answer: impl FnOnce(PendingAnswer) -> Answer) {
        if let Some(slot) = self.answers.get_mut(place.input).and_then(|slots| slots.get_mut(place.conversation))
            && let AnswerSlot::Pending(pending) = *slot
        {
            *slot = answer(pending).into();
        }
    }
}

// === impl FinishedDraft ===

impl FinishedDraft {
    fn scores(&self) -> impl Iterator<Item = &ComputedScore> {
        self.answers.iter().flatten().filter_map(|answer| answer.result.as_ref().ok())
    }

    /// Returns true if the scores are of several versions. This happens if the version changes while some scores come
    /// from the cache or from other calls.
    pub(super) fn has_several_versions(&self) -> bool {
        let Some(first) = self.scores().next() else { return false };
        self.scores()
            .any(|score| score.stamp.generation != first.stamp.generation || score.fingerprint != first.fingerprint)
    }

    /// Returns true if some scores are missing, and the others are not of the generation that is served now.
    pub(super) fn is_cut_short(&self, served: Option<&Version>) -> bool {
        let Some(first) = self.scores().next() else { return false };
        let is_served = served.is_some_and(|version| version.generation == first.stamp.generation);
        let is_missing = |answer: &Answer| matches!(&answer.result, Err(problem) if problem.code == Code::Unavailable);
        !is_served && self.answers.iter().flatten().any(is_missing)
    }

    /// Replaces the answers for the sequences by one answer for each conversation.
    pub(super) fn combine(&mut self, scorer: &Scorer) {
        for (answers, tally) in self.answers.iter_mut().zip(&self.tallies) {
            scorer.combine(answers, tally.as_deref());
        }
    }
}

/// Waits until a caller no longer waits for the scores of other calls.
async fn expired(caller: &Caller, model: &Model) {
    match &caller.renewal {
        Some(renewal) => renewal.expired(&model.backend.runner.progress.open(&caller.tenant)).await,
        None => sleep_until(caller.limits_deadline).await,
    }
}

/// Returns the score unless it is of another kind, or the caller's key is for other weights. The replicas may have
/// changed since the call was checked.
fn check_score(caller: &Caller, kind: ReadoutKind, score: ComputedScore) -> Result<ComputedScore, Problem> {
    check_offered(kind, &score.offered_kinds)?;
    if let Some(authenticated) = &caller.key {
        authenticated.key.check_weights(weights_of(&score))?;
    }
    Ok(score)
}

/// Returns the weights that have computed a score.
pub(super) fn weights_of(score: &ComputedScore) -> ServedWeights<'_> {
    ServedWeights {
        generation: score.stamp.generation,
        fingerprint: &score.fingerprint,
        fingerprints: Some(&score.fingerprints),
    }
}
