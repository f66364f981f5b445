//! Scoring of a call: tokenizes conversations, passes them to the model's task, and puts each outcome in its place.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dispatch::{
    AdmissionError, ComputedScore, Item, LaneId, QueueKey, ScoringFailure, ScoringOutcome, ScoringRequest, TenantId,
};
use prompt::{ItemError, ItemErrorKind, Steps};
use proto::v1;
use protocol::ReadoutKind;
use rayon::iter::{IntoParallelRefIterator, ParallelIterator};
use runtime::trace;
use tokio::time::{Instant, sleep_until};
use tracing::Instrument;

use super::draft::{AnswerPlace, Draft, UnscoredItem};
use super::kept::CacheKey;
use super::readout::{ReadPlan, check_offered};
use super::{CallLane, CallOptions, Caller, Model, ScoreInput, ScoringService, no_steps_of_features};
use crate::metrics::{self, Owner, RequestStage};
use crate::problem::Problem;
use crate::runner::RequestError;
use crate::tenants::{self, Charge, Cost};
use crate::tokenizers::{Cancellation, JobCost, MEMORY_LIMIT};

/// The answers to a call.
pub(crate) struct Answered {
    /// The answers for each input in order, one for each of its conversations.
    pub(crate) answers: Vec<Vec<Answer>>,
    pub(crate) times: Times,
}

/// The answer for one conversation.
#[derive(Debug, Clone)]
pub(crate) struct Answer {
    /// The score with its provenance, or the reason why there is none.
    pub(crate) result: Result<ComputedScore, Problem>,
    /// Number of tokens that were scored. For a conversation that is too long, its full length.
    pub(crate) tokens: u32,
    /// Number of tokens before truncation; 0 if nothing was cut.
    pub(crate) truncated_from: u32,
    /// True if the score was computed for another call of the tenant. It is not charged again.
    pub(crate) cached: bool,
}

/// Durations of a call's stages.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Times {
    /// Time until the request was admitted.
    before: Duration,
    /// Time from admission until the last conversation was sent.
    queued: Duration,
    total: Duration,
}

/// An answer for each conversation of an input, and the work for those that have to be computed.
type Encoded = (Vec<Answer>, Option<UnscoredItem>);

/// Maximum number of times that a call is computed again because its scores are of several versions.
const SEVERAL_VERSIONS: usize = 3;
/// Size in bytes above which the texts of a call are tokenized one after another, because each may take much memory.
const LONG: usize = 32 << 10;
/// Size in bytes up to which token ids are handled on the calling thread. Passing them to another thread would take
/// longer.
const INLINE_BYTES: usize = 256 << 10;

// === impl ScoringService ===

impl ScoringService {
    /// Scores all inputs and returns their answers in order. `given` is shared, so that a caller can retry without a
    /// copy.
    pub(crate) async fn score(
        &self,
        caller: &Caller,
        reading: &CallOptions,
        given: Arc<[ScoreInput]>,
        call_lane: &CallLane,
    ) -> Result<Answered, Problem> {
        self.answer(caller, reading, given, call_lane).instrument(caller.span.clone()).await
    }

    async fn answer(
        &self,
        caller: &Caller,
        reading: &CallOptions,
        given: Arc<[ScoreInput]>,
        call_lane: &CallLane,
    ) -> Result<Answered, Problem> {
        let model = &reading.model;
        if !model.has_generation(reading.min_generation) {
            // later rows may not need these weights
            call_lane.release_turn();
            model.until_generation(reading.min_generation, caller.deadline).await?;
        }
        if let (Some(_), Some(proven)) = (reading.generation, &caller.key) {
            proven.key.check_manages(&model.base)?;
        }
        let serving = model.runner.serving();
        let served = model.served(&serving)?;
        let served = served.as_ref().map(|version| tenants::ServedWeights {
            generation: version.generation,
            fingerprint: &version.fingerprint,
            fingerprints: serving.fingerprints.as_deref(),
        });
        self.accounts.check(caller.key.as_ref(), &model.name, served)?;
        check_offered(reading.kind, &serving.offered_kinds)?;
        if reading.kind == ReadoutKind::Features && given.iter().any(|given| given.steps != Steps::None) {
            return Err(no_steps_of_features("step_positions"));
        }
        let owner = Owner { model: model.name.clone(), tenant: self.accounts.label(caller.tenant.as_str()) };
        metrics::items(&owner, given.len() as u64);
        let (mut draft, mut times) = self.fill(caller, reading, Arc::clone(&given), call_lane).await?;
        for _ in 0..SEVERAL_VERSIONS {
            if !draft.has_several_versions(model.runner.serving().version_of(&model.adapter).as_ref()) {
                break;
            }
            (draft, times) = self.fill(caller, reading, Arc::clone(&given), call_lane).await?;
        }
        let mut answers = draft.answers;
        times.total = caller.received.elapsed();
        count(&owner, &answers, times);
        let scored: Vec<_> = answers.iter().flatten().filter_map(Answer::accounted).collect();
        let failed = answers.iter().flatten().filter(|answer| answer.result.is_err()).count();
        let usage = tenants::RequestUsage { scored: &scored, failed: failed as u64 };
        self.accounts.record(&caller.tenant, caller.key.as_ref(), &owner, usage);
        if let Some(normalization) = &reading.normalization {
            let scores = answers.iter_mut().flatten().filter_map(|answer| answer.result.as_mut().ok());
            scores.for_each(|score| {
                let all = std::iter::once(&mut score.outputs).chain(&mut score.reads);
                all.for_each(|outputs| outputs.score = normalization.apply(outputs.score));
            });
        }
        Ok(Answered { answers, times })
    }

    /// Tokenizes the inputs, and fills in their scores: cached ones, those that other calls compute, and the call's own.
    async fn fill(
        &self,
        caller: &Caller,
        reading: &CallOptions,
        given: Arc<[ScoreInput]>,
        call_lane: &CallLane,
    ) -> Result<(Draft, Times), Problem> {
        let model = &reading.model;
        let mut draft = self.draft(caller, reading, given, call_lane.lane).await?;
        metrics::stage(&model.name, RequestStage::Tokenize, caller.received.elapsed());
        metrics::prompt_cache(&model.base, model.encoder.cache_hits_and_misses());

        // earlier rows may be waiting for the limits of the key, which does not count against a default timeout
        let tokenized = Instant::now();
        call_lane.wait_for_turn(caller.limits_deadline).await;
        let caller = &Caller { deadline: caller.deadline_after(tokenized.elapsed()), ..caller.clone() };

        let mut times = Times { before: caller.received.elapsed(), ..Times::default() };
        while !draft.work.is_empty() {
            let (new, joined) =
                draft.known(&self.kept, caller, model.runner.serving().version_of(&model.adapter).as_ref());
            if !new.is_empty() {
                let (items, places): (Vec<_>, Vec<_>) = new.into_iter().map(|work| (work.item, work.places)).unzip();
                let samples = if reading.is_plain() { model.sampler.choose(&items) } else { None };
                match self.compute(caller, reading, items, call_lane).await {
                    Ok((before, charge, outcomes)) => {
                        samples.into_iter().for_each(|samples| samples.leave(caller, &outcomes, &places));
                        times.before = before;
                        times.queued = outcomes.iter().map(|outcome| outcome.queued).max().unwrap_or_default();
                        let why_none = if outcomes.iter().any(waited) { model.why_none().await } else { None };
                        charge.settle(draft.computed(caller, outcomes, places, why_none.as_deref()));
                    }
                    // keep the answers that there are
                    Err(problem) if draft.left_alone => draft.uncomputed(model, &places, problem).await,
                    Err(problem) => return Err(problem),
                }
            }
            call_lane.release_turn();
            draft.join(caller, model, joined).await;
        }
        Ok((draft, times))
    }

    /// Returns the cost of tokenizing the inputs. The memory covers rendered text, token ids, and the tokenizer's
    /// working memory.
    pub(super) fn load(&self, caller: &Caller, lane: LaneId, model: &Model, given: &[ScoreInput]) -> JobCost {
        let bytes = given.iter().fold(0, |sum: usize, given| sum.saturating_add(given.bytes));
        let longest = longest(given);
        let at_a_time = if longest > LONG { 1 } else { given.len().min(self.tokenizers.threads()) };
        let work = model.encoder.working_memory(longest).saturating_mul(at_a_time);
        let memory = bytes.saturating_add(if longest > LONG { work } else { work.min(MEMORY_LIMIT / 2) });
        JobCost { share: QueueKey { tenant: caller.tenant.clone(), weight: caller.weight, lane }, bytes, memory }
    }

    /// Renders and tokenizes the inputs.
    async fn draft(
        &self,
        caller: &Caller,
        reading: &CallOptions,
        given: Arc<[ScoreInput]>,
        lane: LaneId,
    ) -> Result<Draft, Problem> {
        let load = self.load(caller, lane, &reading.model, &given);
        let memory = load.memory;
        let kind = reading.kind;
        let reading = reading.clone();
        // the cache has scores of the version that is served
        let tenant = (self.kept.is_used() && reading.generation.is_none()).then(|| caller.tenant.clone());
        let read = move |given: &ScoreInput, wanted: &(dyn Fn() -> bool + Sync)| {
            encode(&reading, given, tenant.as_ref(), wanted)
        };
        let encoded: Vec<Encoded> = if load.bytes <= INLINE_BYTES && given.iter().all(ScoreInput::is_tokenized) {
            given.iter().map(|given| read(given, &|| true)).collect()
        } else {
            let job = move |wanted: &dyn Cancellation| {
                let is_wanted = || wanted.is_wanted();
                let read = |given: &ScoreInput| match is_wanted() {
                    true => read(given, &is_wanted),
                    false => Encoded::default(),
                };
                match longest(&given) > LONG {
                    true => given.iter().map(read).collect::<Vec<_>>(),
                    false => given.par_iter().map(read).collect(),
                }
            };
            let encoded = self.tokenizers.run(load, caller.deadline, job).await;
            encoded.map_err(|undone| Problem::untokenized(undone, memory))?
        };
        let mut draft = Draft { kind, ..Draft::default() };
        for (number, (answers, mut work)) in encoded.into_iter().enumerate() {
            work.iter_mut().flat_map(|work| &mut work.places).for_each(|place| place.given = number);
            draft.answers.push(answers);
            draft.work.extend(work);
        }
        Ok(draft)
    }

    /// Has the work computed. Returns the time until it was admitted, the charge for it, and the outcomes.
    async fn compute(
        &self,
        caller: &Caller,
        reading: &CallOptions,
        work: Vec<Item>,
        call_lane: &CallLane,
    ) -> Result<(Duration, Charge, Vec<ScoringOutcome>), Problem> {
        let CallOptions { model, generation, .. } = reading;
        let (reserves, waits) = (Instant::now(), call_lane.waits.then_some(caller.limits_deadline));
        let charge = self.accounts.reserve(caller.key.as_ref(), cost(&work), waits).await?;
        let deadline = caller.deadline_after(reserves.elapsed());
        let runner = &model.runner;
        let request = ScoringRequest {
            id: runner.new_id(),
            tenant: caller.tenant.clone(),
            weight: caller.weight,
            lane: call_lane.lane,
            is_row: call_lane.is_row(),
            received: runner.time(caller.received),
            deadline: runner.time(deadline),
            // the current span where spans are exported, otherwise the caller's
            traceparent: trace::current().map_or_else(|| caller.traceparent.clone(), Arc::from),
            adapter: Arc::clone(&model.adapter),
            generation: *generation,
            items: work,
        };
        let submit = |request: ScoringRequest| {
            let outcomes = runner.score(request);
            call_lane.release_turn();
            outcomes
        };

        if !call_lane.waits {
            return Ok((caller.received.elapsed(), charge, submit(request).await?));
        }
        loop {
            let before = caller.received.elapsed();
            match submit(ScoringRequest { id: runner.new_id(), ..request.clone() }).await {
                Err(RequestError::Refused(AdmissionError::Full { retry_after, .. })) => {
                    call_lane.hold_turn();
                    let again = Instant::now() + retry_after;
                    sleep_until(again.min(deadline)).await;
                    if again >= deadline {
                        return Err(Problem::deadline());
                    }
                    call_lane.wait_for_turn(deadline).await;
                }
                outcomes => return Ok((before, charge, outcomes?)),
            }
        }
    }
}

/// Sums up the cost of all conversations.
fn cost(work: &[Item]) -> Cost {
    let lengths = || work.iter().flat_map(Item::lengths);
    Cost { conversations: lengths().count() as u64, tokens: lengths().sum() }
}

/// Returns true if the outcome can be explained by having no replica that accepts work.
fn waited(outcome: &ScoringOutcome) -> bool {
    matches!(outcome.result, Err(ScoringFailure::DeadlineExceeded | ScoringFailure::Unavailable))
}

/// Tokenizes an input while its result is wanted. If a tenant is given, each conversation gets a key for the score
/// cache.
fn encode(
    reading: &CallOptions,
    given: &ScoreInput,
    tenant: Option<&TenantId>,
    wanted: &(dyn Fn() -> bool + Sync),
) -> Encoded {
    let CallOptions { model, options, .. } = reading;
    let steps = if given.steps == Steps::None { &reading.steps } else { &given.steps };
    let batch = match &given.input {
        Ok(input) => model.encoder.encode_while(input, options, wanted),
        Err(error) => prompt::Batch { items: vec![Err(error.clone())], tokenized_bytes: 0, prompt: 0 },
    };
    let mut answers = Vec::with_capacity(given.conversations);
    // allocate exactly: an empty vector would grow to four places, and most items have one conversation
    let mut places = Vec::with_capacity(given.conversations);
    let mut ids = Vec::new();
    let mut readouts = Vec::new();
    for conversation in 0..given.conversations {
        // an error in the prompt of a group is reported once, for all of its conversations
        let item = batch.items.get(conversation).or(batch.items.last()).map(|item| {
            let encoded = item.as_ref().map_err(Clone::clone)?;
            Ok((encoded, ReadPlan::new(&model.encoder, &encoded.ids, steps, reading.kind)?))
        });
        let answer = match item {
            Some(Ok((encoded, plan))) => {
                let key = |tenant| CacheKey::new(tenant, &model.name, plan.ids).with_readout(&plan.readout);
                places.push(AnswerPlace::new(conversation, tenant.map(key), plan.score_place));
                ids.push(plan.ids);
                readouts.push(plan.readout);
                let truncated_from = small(encoded.truncated_from.unwrap_or_default());
                Answer { tokens: small(encoded.ids.len()), truncated_from, ..Answer::without() }
            }
            Some(Err(error)) => Answer::unread(&error),
            None => Answer::without(),
        };
        answers.push(answer);
    }
    let work =
        (!ids.is_empty()).then(|| UnscoredItem { item: Item::new(&ids, batch.prompt).with_readouts(readouts), places });
    (answers, work)
}

fn longest(given: &[ScoreInput]) -> usize {
    given.iter().map(|given| given.longest).max().unwrap_or_default()
}

fn count(owner: &Owner, answers: &[Vec<Answer>], times: Times) {
    let answers = || answers.iter().flatten();
    let mut statuses: BTreeMap<v1::Status, u64> = BTreeMap::new();
    let (mut tokens, mut computed) = (0, 0);
    for answer in answers() {
        *statuses.entry(answer.status()).or_default() += 1;
        if let Some(scored) = answer.accounted() {
            tokens += u64::from(scored.tokens);
            computed += u64::from(scored.computed);
        }
    }
    for (status, count) in statuses {
        metrics::conversations_done(owner, status, count);
    }
    metrics::tokens(owner, tokens, computed);
    metrics::scores(owner, answers().filter_map(|answer| Some(answer.accounted()?.score)));
    metrics::cached(owner, answers().filter(|answer| answer.cached).count() as u64);
    metrics::stage(&owner.model, RequestStage::Queue, times.queued);
    metrics::stage(&owner.model, RequestStage::Compute, times.computed());
    metrics::stage(&owner.model, RequestStage::Total, times.total);
}

fn small(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

// === impl Answer ===

impl Answer {
    /// Returns the placeholder for an answer that is not there yet.
    fn without() -> Self {
        Self::failed(Problem::internal())
    }

    /// Returns the answer for a conversation that was not processed.
    pub(crate) fn failed(problem: Problem) -> Self {
        Self { result: Err(problem), tokens: 0, truncated_from: 0, cached: false }
    }

    /// Returns the answer for a conversation that cannot be encoded.
    fn unread(error: &ItemError) -> Self {
        let tokens = match error.fault {
            ItemErrorKind::TooLong { tokens, .. } => small(tokens),
            _ => 0,
        };
        Self { tokens, ..Self::failed(error.into()) }
    }

    /// Returns the score for the tenant's accounting; None for a failure or a cached score.
    fn accounted(&self) -> Option<tenants::ScoredConversation<'_>> {
        let score = self.result.as_ref().ok().filter(|_| !self.cached)?;
        Some(tenants::ScoredConversation {
            score: score.outputs.score,
            tokens: self.tokens,
            computed: score.tokens,
            truncated: self.truncated_from > 0,
            generation: score.stamp.generation,
            fingerprint: &score.fingerprint,
        })
    }

    /// Returns the status in terms of the protocol.
    pub(crate) fn status(&self) -> v1::Status {
        match &self.result {
            Ok(_) if self.truncated_from > 0 => v1::Status::Truncated,
            Ok(_) => v1::Status::Ok,
            Err(problem) => problem.conversation(),
        }
    }
}

// === impl Times ===

impl Times {
    /// Returns the time until the last conversation was sent to a replica.
    pub(crate) fn queued(self) -> Duration {
        self.before + self.queued
    }

    /// Returns the time from then until the last answer.
    pub(crate) fn computed(self) -> Duration {
        self.total.saturating_sub(self.queued())
    }
}
