//! The steps of a call for scores: check it, tokenize its inputs, have the model's task score what is not cached, and
//! record the usage.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{iter, slice};

use conversation::{Guesses, Unread};
use dispatch::{AdmissionError, Item, ScoringFailure, ScoringOutcome, ScoringRequest, Version};
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, TryFutureExt as _};
use prompt::{Normalization, Steps};
use proto::v1;
use protocol::ReadoutKind;
use reward::MissingReward;
use runtime::trace;
use tokio::time::{Instant, sleep_until};
use tracing::Instrument;

use super::ScoringService;
use super::answer::{Answer, CallAnswers, RawAnswers, StageTimes};
use super::caller::Caller;
use super::combine::{combine, of_part};
use super::draft::{FinishedDraft, weights_of};
use super::input::{RewardMember, ScoreInput};
use super::lane::CallLane;
use super::model::Model;
use super::model_options::{ModelOptions, require_normalization, steps_need_scores};
use super::named_reward::Scoring;
use super::options::CallOptions;
use super::readout::check_offered;
use super::substitute::substitute;
use super::watch::AnsweredCall;
use crate::metrics::{self, Owner, RequestStage};
use crate::problem::Problem;
use crate::runner::RequestError;
use crate::tenants::{Charge, Cost, RequestUsage, ServedWeights};

/// The outcomes of the conversations that a call had computed.
struct ComputedWork {
    /// Time from the arrival of the call until the model's task admitted the work.
    until_admitted: Duration,
    /// The reservation in the limits of the caller's key.
    charge: Charge,
    outcomes: Vec<ScoringOutcome>,
}

/// Maximum number of times that a call is scored again because its scores are of several versions.
const MAX_VERSION_RETRIES: usize = 3;

// === impl ScoringService ===

impl ScoringService {
    /// Scores all inputs and returns their answers in order. `inputs` is shared, so that a caller can retry without a
    /// copy.
    pub(crate) async fn score(
        &self,
        caller: &Caller,
        options: &CallOptions,
        inputs: Arc<[ScoreInput]>,
        lane: &CallLane,
    ) -> Result<CallAnswers, Problem> {
        let reward = &options.reward;
        if options.min_generation > 0
            && let Some(backend) = reward.main_backend()
            && !backend.has_generation(options.min_generation)
        {
            // later rows may not need these weights
            lane.release_turn();
            backend.wait_for_generation(options.min_generation, caller.deadline).await?;
        }

        let request = &*caller.request_id;
        tracing::debug!(
            request,
            tenant = caller.tenant.as_str(),
            model = reward.name,
            items = inputs.len(),
            "call received"
        );
        let result = self.answer_with_pin(caller, options, inputs, lane).instrument(caller.span.clone()).await;
        match &result {
            Ok(call) => tracing::debug!(request, results = ?count_results(&call.answers), "call answered"),
            Err(problem) => tracing::debug!(request, reason = problem.code.word(), "call refused"),
        }
        // clients retry it, and so do the routes of trainers
        if result.as_ref().is_err_and(|problem| problem.code == v1::ProblemCode::OtherWeights) {
            self.accounts.waits.hold(caller.tenant.as_str(), None, v1::WaitReason::KeyPin, Duration::ZERO);
        }
        result
    }

    /// Answers with the generation that the pin of the caller's key selects. If that is unloaded before the first score,
    /// the pin may fit its successor, as with the same adapter on another base.
    async fn answer_with_pin(
        &self,
        caller: &Caller,
        options: &CallOptions,
        inputs: Arc<[ScoreInput]>,
        lane: &CallLane,
    ) -> Result<CallAnswers, Problem> {
        let mut may_repeat = true;
        loop {
            let pinned = self.pinned_options(caller, options);
            let call =
                self.answer_call(caller, pinned.as_deref().unwrap_or(options), Arc::clone(&inputs), lane).await?;

            let has_score = call.answers.iter().flatten().any(|answer| answer.result.is_ok());
            if has_score || !may_repeat || pinned.is_none_or(|pinned| pinned.pinned_weights().is_some()) {
                return Ok(call);
            }
            may_repeat = false;
        }
    }

    async fn answer_call(
        &self,
        caller: &Caller,
        options: &CallOptions,
        inputs: Arc<[ScoreInput]>,
        lane: &CallLane,
    ) -> Result<CallAnswers, Problem> {
        let reward = &options.reward;
        self.check_call(caller, options, &inputs)?;
        self.check_reward_pin(caller, options, None)?;
        let _memory =
            self.reserve_answers(&self.patient_caller(caller, reward.models()), options, &inputs, lane).await?;

        let owner = self.owner(caller, &reward.name);
        metrics::count_items(&owner, inputs.len() as u64);

        let prepared = options.prepare(&inputs);
        let mut raw = match options.single() {
            Some(model) => self.score_and_charge(caller, model, &prepared, lane).await?,
            // boxed, so that a call to one model does not carry its state
            None => Box::pin(self.score_parts(caller, options, &prepared, lane)).await?,
        };
        // the run counts these scores when the client's retry takes them from the cache
        if caller.is_disconnected() {
            return Err(Problem::deadline());
        }
        self.check_reward_pin(caller, options, raw.weights.as_deref())?;
        let discarded = substitute(options, &prepared, &mut raw);

        // statistics and metrics get the raw scores
        let key = caller.key.as_ref().map(|authenticated| &authenticated.key.policy);
        let run = self.runs.run(&caller.tenant, &reward.name, options.run.as_ref().or(caller.run.as_ref()), key);
        let call = AnsweredCall { runs: &self.runs, run: &run, caller, options, inputs: &inputs, raw: &raw };
        call.record(&owner, self.check_queues.get(&reward.name));
        let RawAnswers { mut answers, weights, times, .. } = raw;
        record_metrics(&owner, &answers, times);
        record_readings(&owner, &answers);

        discarded.into_iter().for_each(|score| score.restore(&mut answers));
        if let Some(ModelOptions { is_normalized: true, model, kind, .. }) = options.single()
            && let Some(score) = answers.iter().flatten().find_map(|answer| answer.result.as_ref().ok())
        {
            let normalization = require_normalization(model.normalization_of(&score.fingerprints), *kind)?;
            normalize(&mut answers, &normalization, options.missing);
        }

        let mut warnings = reward.stale_calibrations();
        let generation =
            answers.iter().flatten().find_map(|answer| Some(answer.result.as_ref().ok()?.stamp.generation));
        warnings.extend(self.runs.alarms.of_call(&run, generation));
        Ok(CallAnswers { answers, weights: weights.or_else(|| options.pinned_weights()), times, warnings })
    }

    /// Scores with the models of all parts at the same time.
    async fn score_parts(
        &self,
        caller: &Caller,
        options: &CallOptions,
        inputs: &[ScoreInput],
        lane: &CallLane,
    ) -> Result<RawAnswers, Problem> {
        let Scoring::Parts { combination, .. } = &options.reward.scoring else { return Err(Problem::internal()) };

        let mut calls = FuturesUnordered::new();
        for (index, (part, lane)) in combination.model_parts().zip(lane.split(options.models.len())).enumerate() {
            let inputs = inputs.iter().map(|input| input.for_member(RewardMember::Part(index))).collect();
            calls.push(async move {
                let answers = self.score_and_charge(caller, &options.models[index], &inputs, &lane).await;
                (index, answers.map_err(|problem| of_part(part, problem)))
            });
        }

        // the first part that is refused cancels the others
        let mut parts = BTreeMap::new();
        while let Some((index, answers)) = calls.next().await {
            parts.insert(index, answers?);
        }
        Ok(combine(options, combination, inputs, parts.into_values().collect()))
    }

    /// Scores with one model, and records the usage.
    async fn score_and_charge(
        &self,
        caller: &Caller,
        options: &ModelOptions,
        inputs: &Arc<[ScoreInput]>,
        lane: &CallLane,
    ) -> Result<RawAnswers, Problem> {
        let model = &options.model;
        let max_outage = caller.deadline - caller.received;
        let patient = self.patient_caller(caller, slice::from_ref(model));
        let waits_for_steps = patient.deadline > caller.deadline;
        let (mut draft, mut times) = tokio::select! {
            biased;
            result = self.score_with_one_version(&patient, options, inputs, lane) => result?,
            Some(problem) = model.backend.wait_for_outage(max_outage), if waits_for_steps => return Err(problem),
        };
        self.check_pins(caller, options, &draft)?;
        times.total = caller.received.elapsed();

        // each question of a judge is charged like a conversation
        self.record_usage(caller, model, &draft.answers);
        let version = version_of(&draft.answers);
        if let Some(generation) = version.as_ref().map(|version| model.generation_of(version)) {
            draft
                .answers
                .iter_mut()
                .flatten()
                .flat_map(|answer| &mut answer.result)
                .for_each(|score| score.stamp.generation = generation);
        }
        let weights = version.map(|version| vec![version]);
        draft.combine(options.scorer());
        Ok(RawAnswers { answers: draft.answers, outlines: draft.outlines, weights, times })
    }

    /// A step with weights from disk outlasts the timeouts that nobody has chosen, so they only limit an outage.
    fn patient_caller<'a>(&self, caller: &'a Caller, models: &[Arc<Model>]) -> Cow<'a, Caller> {
        let is_chosen = caller.has_chosen_timeout || self.has_chosen_timeout;
        if !is_chosen && models.iter().any(|model| model.backend.runner.has_long_steps()) {
            return Cow::Owned(caller.without_deadline());
        }
        Cow::Borrowed(caller)
    }

    pub(super) async fn score_with_one_version(
        &self,
        caller: &Caller,
        options: &ModelOptions,
        inputs: &Arc<[ScoreInput]>,
        lane: &CallLane,
    ) -> Result<(FinishedDraft, StageTimes), Problem> {
        for retries_left in (0..=MAX_VERSION_RETRIES).rev() {
            let (draft, times) = self.score_once(caller, options, inputs, lane).await?;
            let should_complete = retries_left > 0 && draft.is_cut_short(options.served_version().as_ref());
            if !draft.has_several_versions() && !should_complete {
                return Ok((draft, times));
            }
        }
        let message = "the weights have changed several times during the call: send it again";
        Err(Problem::new(v1::ProblemCode::Unavailable, message))
    }

    /// Checks that the caller's key permits the call, and that the replicas offer what it asks for.
    fn check_call(&self, caller: &Caller, options: &CallOptions, inputs: &[ScoreInput]) -> Result<(), Problem> {
        let reward = &options.reward;
        if reward.first_model().charged_name() != reward.name {
            self.accounts.authorize(caller.key.as_ref(), &reward.name, None)?;
        }
        let Scoring::Parts { combination, .. } = &reward.scoring else {
            return self.check_model(caller, &options.models[0], inputs);
        };
        for (part, options) in combination.model_parts().zip(&options.models) {
            self.check_model(caller, options, inputs).map_err(|problem| of_part(part, problem))?;
        }
        Ok(())
    }

    fn check_model(&self, caller: &Caller, options: &ModelOptions, inputs: &[ScoreInput]) -> Result<(), Problem> {
        let model = &options.model;
        if let (Some(_), Some(authenticated)) = (options.generation, &caller.key) {
            authenticated.key.check_manages(&model.backend.name)?;
        }

        let serving = options.serving();
        let version = model.checked_version(&serving)?;
        let weights = version.as_ref().map(|version| ServedWeights::new(version, &serving));
        self.accounts.authorize(caller.key.as_ref(), model.charged_name(), weights)?;

        check_offered(options.replica_kind(), &serving.offered_kinds)?;
        if options.kind == ReadoutKind::Features && inputs.iter().any(|input| input.steps != Steps::None) {
            return Err(steps_need_scores("step_positions"));
        }
        Ok(())
    }

    /// Checks the weights again, because the replicas may have changed since the call was checked.
    fn check_pins(&self, caller: &Caller, options: &ModelOptions, draft: &FinishedDraft) -> Result<(), Problem> {
        let Some(key) = &caller.key else { return Ok(()) };
        for score in draft.answers.iter().flatten().flat_map(|answer| &answer.result) {
            self.accounts.check_pin(key, options.model.charged_name(), weights_of(score))?;
        }
        Ok(())
    }

    /// Tokenizes the inputs, and fills in their scores: cached ones, the call's own, and those that other calls
    /// compute.
    async fn score_once(
        &self,
        caller: &Caller,
        options: &ModelOptions,
        inputs: &Arc<[ScoreInput]>,
        lane: &CallLane,
    ) -> Result<(FinishedDraft, StageTimes), Problem> {
        let model = &options.model;
        let mut draft = self.encode_inputs(caller, options, Arc::clone(inputs), lane.id).await?;
        if let Some(memory) = caller.body_memory.upgrade()
            && let Some(token_bytes) = lane.add_token_bytes(draft.token_bytes())
        {
            memory.shrink(inputs, token_bytes);
        }
        metrics::record_stage(&model.name, RequestStage::Tokenize, caller.received.elapsed());
        let (hits, misses) = model.encoder.cache_hits_and_misses();
        metrics::set_prompt_cache(&model.backend.name, hits, misses);

        // earlier rows may be waiting for the limits of the key, which does not count against a default timeout
        let wait_start = Instant::now();
        lane.wait_for_turn(caller.limits_deadline).await;
        let caller = &Caller { deadline: caller.deadline_after(wait_start.elapsed()), ..caller.clone() };

        // there is another round if another call gives up a conversation that this one has waited for
        let mut times = StageTimes { until_admitted: caller.received.elapsed(), ..StageTimes::default() };
        while !draft.work.is_empty() {
            let (uncached, awaited) = draft.fill_from_cache(&self.cache, caller, options.served_version().as_ref());

            if !uncached.is_empty() {
                let (items, places): (Vec<_>, Vec<_>) =
                    uncached.into_iter().map(|work| (work.item, work.places)).unzip();
                let sampled = if options.is_sampled() { model.backend.sampler.choose(&items) } else { None };

                match self.compute(caller, options, items, lane).await {
                    Ok(ComputedWork { until_admitted, charge, outcomes }) => {
                        if let Some(sampled) = sampled {
                            sampled.submit(caller, &outcomes, &places);
                        }
                        times.until_admitted = until_admitted;
                        times.in_queue = outcomes.iter().map(|outcome| outcome.queued).max().unwrap_or_default();

                        let outage = if outcomes.iter().any(may_be_outage) {
                            model.backend.explain_outage().await
                        } else {
                            None
                        };
                        charge.settle(draft.fill_from_outcomes(caller, outcomes, places, outage.as_deref()));
                    }
                    // keep the answers of the first round, unless the client's retry takes them from the cache
                    Err(problem) if draft.was_abandoned && caller.renewal.is_none() => {
                        draft.fill_with_problem(model, &places, problem).await
                    }
                    Err(problem) => return Err(problem),
                }
            }

            lane.release_turn();
            draft.fill_from_other_calls(caller, model, awaited).await;
        }
        Ok((draft.finish(), times))
    }

    /// Reserves the cost of the items in the limits of the caller's key, and has the model's task score them.
    async fn compute(
        &self,
        caller: &Caller,
        options: &ModelOptions,
        items: Vec<Item>,
        lane: &CallLane,
    ) -> Result<ComputedWork, Problem> {
        let wait_start = Instant::now();
        let critique_rule = options.scorer().critique_rule();
        let cost = max_cost(&items, critique_rule.map_or(0, |rule| rule.max_tokens as u64));
        let charge = self.reserve(caller, cost, lane).await?;
        let deadline = caller.queue_deadline(wait_start.elapsed());

        let runner = &options.model.backend.runner;
        let (tenant, weight) = caller.queue_share();
        let request = ScoringRequest {
            id: runner.new_id(),
            tenant,
            weight,
            lane: lane.id,
            is_row: lane.is_row(),
            received: runner.time(caller.received),
            deadline: runner.time(deadline),
            stall_timeout: caller.renewal.as_ref().map(|renewal| renewal.stall_timeout),
            // the current span where spans are exported, otherwise the caller's
            traceparent: trace::current().map_or_else(|| caller.traceparent.clone(), Arc::from),
            adapter: Arc::clone(&options.model.adapter),
            generation: options.generation.or(options.pinned_generation),
            items,
        };

        let submit = |request: ScoringRequest| {
            tracing::debug!(
                request = &*caller.request_id,
                model = options.model.backend.name,
                work = request.id.0,
                tokens = cost.tokens,
                "work submitted"
            );
            self.submit(caller, options, request, lane)
        };

        if !lane.waits_for_room {
            let until_admitted = caller.received.elapsed();
            return Ok(ComputedWork { until_admitted, charge, outcomes: submit(request).await? });
        }

        loop {
            let until_admitted = caller.received.elapsed();
            match submit(ScoringRequest { id: runner.new_id(), ..request.clone() }).await {
                Err(RequestError::Refused(AdmissionError::Full { retry_after, .. })) => {
                    lane.hold_turn();
                    let retry_at = Instant::now() + retry_after;
                    sleep_until(retry_at.min(deadline)).await;
                    if retry_at >= deadline {
                        return Err(Problem::deadline());
                    }
                    lane.wait_for_turn(deadline).await;
                }
                outcomes => return Ok(ComputedWork { until_admitted, charge, outcomes: outcomes? }),
            }
        }
    }

    /// Hands a request to the model's task, and returns its outcomes.
    fn submit<'a>(
        &'a self,
        caller: &'a Caller,
        options: &'a ModelOptions,
        request: ScoringRequest,
        lane: &CallLane,
    ) -> impl Future<Output = Result<Vec<ScoringOutcome>, RequestError>> + use<'a> {
        let backend = &options.model.backend;

        // the task admits requests in the order of the calls to `score`, so later rows need not wait for the outcomes
        let outcomes = backend.runner.score(request, options.scorer().critique_rule().cloned(), caller.renewal.clone());
        lane.release_turn();
        outcomes.inspect_err(|error| {
            if let RequestError::Refused(AdmissionError::Full { retry_after, .. }) = error
                && !caller.is_check
            {
                let model = Some(backend.name.as_str());
                self.accounts.waits.hold(caller.tenant.as_str(), model, v1::WaitReason::QueueFull, *retry_after);
            }
        })
    }

    /// Reserves a cost in the limits of the caller's key. The lane says whether to wait for room.
    async fn reserve(&self, caller: &Caller, cost: Cost, lane: &CallLane) -> Result<Charge, Problem> {
        // the parts of a call that does not wait must fit together, or every retry would fail in the same way
        if !lane.waits_for_room
            && let Some(total) = lane.add_cost_of_part(cost)
        {
            self.accounts.check_fits(caller.key.as_ref(), total).map_err(|problem| {
                let message = format!("with the reward's other parts, {}: send smaller calls", problem.message);
                Problem { message, ..problem }
            })?;
        }
        let wait_until = lane.waits_for_room.then_some(caller.limits_deadline);
        self.accounts.reserve(caller.key.as_ref(), cost, wait_until).await
    }

    /// Returns the labels of a caller's metrics.
    fn owner(&self, caller: &Caller, model: &str) -> Owner {
        Owner { model: model.to_owned(), tenant: self.accounts.metrics_label(caller.tenant.as_str()) }
    }

    /// Adds the answers to the usage of the caller's tenant, to its metrics, and to the audit log.
    pub(super) fn record_usage(&self, caller: &Caller, model: &Model, answers: &[Vec<Answer>]) {
        record_tokens(&self.owner(caller, model.charged_name()), answers);

        let owner = self.runs.owner(&caller.tenant, model.charged_name());
        let scored: Vec<_> = answers.iter().flatten().filter_map(Answer::accounted).collect();
        let failed = answers.iter().flatten().filter(|answer| answer.result.is_err()).count();
        let usage = RequestUsage { scored: &scored, failed: failed as u64, is_cancelled: caller.is_disconnected() };
        self.accounts.record(&caller.tenant, caller.key.as_ref(), &owner, usage);
    }
}

/// Returns the version of the weights behind these answers, which all have the same; None if none has a score.
fn version_of(answers: &[Vec<Answer>]) -> Option<Version> {
    let score = answers.iter().flatten().find_map(|answer| answer.result.as_ref().ok())?;
    Some(Version { generation: score.stamp.generation, fingerprint: Arc::clone(&score.fingerprint) })
}

/// Counts the conversations that were computed, were cached, or have failed with each code.
fn count_results(answers: &[Vec<Answer>]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for answer in answers.iter().flatten() {
        let result = match &answer.result {
            Ok(_) => if answer.cached { "cached" } else { "computed" }.to_owned(),
            Err(problem) => problem.code.word(),
        };
        *counts.entry(result).or_default() += 1;
    }
    counts
}

/// Sums up the cost of all conversations, if a judge writes `critique_tokens` after each.
fn max_cost(items: &[Item], critique_tokens: u64) -> Cost {
    let lengths = || items.iter().flat_map(Item::lengths);
    Cost { conversations: lengths().count() as u64, tokens: lengths().map(|length| length + critique_tokens).sum() }
}

/// Returns true if the outcome can be explained by having no replica that accepts work.
fn may_be_outage(outcome: &ScoringOutcome) -> bool {
    matches!(outcome.result, Err(ScoringFailure::DeadlineExceeded | ScoringFailure::Unavailable))
}

/// Normalizes all scores, including those of steps.
fn normalize(answers: &mut [Vec<Answer>], normalization: &Normalization, missing: MissingReward) {
    for answer in answers.iter_mut().flatten() {
        if missing == MissingReward::Lowest {
            answer.substitute = answer.substitute.map(|score| normalization.apply(score));
        }
        let Ok(score) = &mut answer.result else { continue };
        for outputs in iter::once(&mut score.outputs).chain(&mut score.reads) {
            outputs.score = normalization.apply(outputs.score);
        }
    }
}

/// Counts the guesses and the unread parts of the conversations that have a score, and warns of new parts.
fn record_readings(owner: &Owner, answers: &[Vec<Answer>]) {
    let scored = || answers.iter().flatten().filter(|answer| answer.result.is_ok());
    for guess in scored().map(|answer| answer.guesses).collect::<Guesses>().iter() {
        metrics::count_guess(owner, guess, scored().filter(|answer| answer.guesses.contains(guess)).count() as u64);
    }

    let unread: Unread = scored().map(|answer| answer.unread).collect();
    unread.warn_once();
    for part in unread.iter() {
        metrics::count_unread(owner, part, scored().filter(|answer| answer.unread.contains(part)).count() as u64);
    }
}

fn record_tokens(owner: &Owner, answers: &[Vec<Answer>]) {
    let mut tokens = 0;
    let mut computed_tokens = 0;
    let mut reused_tokens = 0;
    for scored in answers.iter().flatten().filter_map(Answer::accounted) {
        tokens += u64::from(scored.tokens);
        computed_tokens += u64::from(scored.computed_tokens);
        reused_tokens += u64::from(scored.reused_tokens);
    }
    metrics::count_tokens(owner, tokens, computed_tokens, reused_tokens);

    let generated_tokens = answers.iter().flatten().map(|answer| u64::from(answer.generated_tokens)).sum();
    if generated_tokens > 0 {
        metrics::count_generated_tokens(owner, generated_tokens);
    }
}

fn record_metrics(owner: &Owner, answers: &[Vec<Answer>], times: StageTimes) {
    let answers = || answers.iter().flatten();
    metrics::count_substituted(owner, answers().filter(|answer| answer.substitute.is_some()).count() as u64);

    let mut counts_by_status: BTreeMap<v1::Status, u64> = BTreeMap::new();
    for answer in answers() {
        *counts_by_status.entry(answer.status()).or_default() += 1;
    }
    for (status, count) in counts_by_status {
        metrics::count_conversations(owner, status, count);
    }
    metrics::count_cached(owner, answers().filter(|answer| answer.cached).count() as u64);

    metrics::record_stage(&owner.model, RequestStage::Queue, times.in_queue);
    metrics::record_stage(&owner.model, RequestStage::Compute, times.compute_time());
    metrics::record_stage(&owner.model, RequestStage::Total, times.total);
}
