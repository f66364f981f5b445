//! The steps with which the ranks of a new epoch prove themselves, before gateways rely on them:
//! 1. On GPUs, the check at load compares their first layers with the CPU's, and tests the prefix cache.
//! 2. The probe passes through the whole model. It measures the speed, and its first conversation is the canary.
//! 3. The first proof scores the known answers. In later ones, the canary must have the bits that it had then.
//! 4. The canary must have the bits that it has on the replicas that serve the same fingerprint (`canaries`).
//!
//! If varying bits are allowed, results only have to be close, and replicas do not compare their canaries.
//!
//! The proof runs in every epoch, because a worker may have returned with another GPU, file or build, and because a wake
//! copies the weights anew. The timeouts of steps follow from the speed of the probe.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use checkpoint::{Digest, Phase};
use model::{Arithmetic, CacheCheck, Config, Dtype, LoadCheck, Output, PackedBatch, Packer, Pass, PoolSize, Sharing};
use parking_lot::Mutex;
use proto::shard::v1::CanaryBits;
use proto::v1::KnownAnswerResult;
use protocol::{
    Agreement, Disagreement, Expected, KnownAnswer, Outputs, Partials, Precision, RankStep, Stamp, VOCAB_PARTS, add_up,
    vocab_part,
};
use tokio::time::{Interval, interval, sleep, timeout};

use super::devices::DeviceSlot;
use super::followers::{FollowerEvent, Followers};
use super::local_ranks::LocalRanks;
use super::{Context, EpochError, Reason, WorkerOptions};
use crate::fault::Fault;
use crate::known_answers::{self, AnswerFile, AnswerReading};
use crate::leader::{Canary, ComputeStep};
use crate::metrics;

/// The results that a leader compares its ranks with. They belong to one set of files, and outlive epochs and a sleep.
#[derive(Default)]
pub(crate) struct References {
    /// Empty on CPUs.
    pub(super) load_check: OnceLock<Arc<LoadCheck>>,
    first_proof: Mutex<Option<Arc<FirstProof>>>,
}

/// The results of the first proof that has succeeded.
struct FirstProof {
    probe: Probe,
    known_answers: AnswerSummary,
}

/// The outcome of all known answers. Both parts are None if there are none.
struct AnswerSummary {
    worst: Option<KnownAnswerResult>,
    max_error: Option<f32>,
}

/// The outcome of the probe.
#[derive(Clone)]
pub(super) struct Probe {
    pub(super) tokens: usize,
    pub(super) duration: Duration,
    pub(super) canary: Canary,
    /// The result of the canary, as other replicas compare it.
    pub(super) bits: CanaryBits,
}

/// The ranks of an epoch that does not serve yet.
pub(super) struct Proof<'a, 'b> {
    pub(super) context: &'a Context,
    pub(super) local_ranks: &'a mut LocalRanks<'b>,
    pub(super) followers: &'a mut Followers,
    /// The id of all steps of the proof. They are computed one at a time.
    pub(super) stamp: Stamp,
    /// The part of the pool that all ranks have.
    pub(super) pool: PoolSize,
}

/// The results of a step.
struct StepResults {
    stamp: Stamp,
    /// The results of each rank, in rank order.
    ranks: Vec<Partials>,
    /// The time on the devices, without the wait for a turn.
    duration: Duration,
}

/// Number of tokens for which a first step on GPUs has the time `patience.first_step`.
const FIRST_STEP_TOKENS: usize = 8192;

// === impl References ===

impl References {
    /// Lets the next proof count as the first one.
    pub(super) fn forget_first_proof(&self) {
        *self.first_proof.lock() = None;
    }
}

// === impl Proof ===

impl Proof<'_, '_> {
    /// Runs all steps.
    pub(super) async fn run(&mut self) -> Result<Probe, EpochError> {
        let Context { options, references, .. } = self.context;
        let _phase = Phase::start(format!("running the first steps of {}", options.replica), false);
        if let Some(check) = references.load_check.get() {
            self.check_at_load(check).await?;
        }

        // GPUs show their speed only in a full step, which would be a large part of each wake
        let is_on_gpus = !options.ranks.is_on_cpus();
        let first = references.first_proof.lock().clone();
        let probe = self.probe(is_on_gpus && first.is_none()).await?;

        let Some(first) = first else {
            let known_answers = self.check_known_answers().await?;
            known_answers.publish(self.context);
            *references.first_proof.lock() = Some(Arc::new(FirstProof { probe: probe.clone(), known_answers }));
            return Ok(probe);
        };
        if !first.probe.canary.matches(&probe.canary.partials) {
            return Err(Fault::Canary.into());
        }

        first.known_answers.publish(self.context);
        Ok(if is_on_gpus { first.probe.clone() } else { probe })
    }

    /// Waits for a future, and sends heartbeats to the other workers meanwhile.
    pub(super) async fn wait_for<T>(&mut self, future: impl Future<Output = T>) -> Result<T, Reason> {
        let timeouts = self.context.options.patience;
        let mut heartbeat = interval(timeouts.heartbeat);
        let mut future = pin!(future);
        loop {
            tokio::select! {
                output = &mut future => return Ok(output),
                event = self.followers.next() => drop(computed_steps(event?)?),
                _ = heartbeat.tick() => self.followers.send_heartbeats(timeouts.silence)?,
            }
        }
    }

    async fn check_at_load(&mut self, check: &LoadCheck) -> Result<(), EpochError> {
        let options = &self.context.options;
        let mut in_parts = Vec::new();
        for (index, part) in check.parts().iter().enumerate() {
            in_parts.extend(self.compute_features(part).await?);
            if index == 0 {
                check_error(options, check.error(&in_parts))?;
            }
        }

        let in_full_step = self.compute_features(check.full_step()).await?;
        let changed = in_parts.iter().zip(&in_full_step).filter(|(alone, together)| alone != together).count();
        if changed > 0 {
            let difference = check.difference(&in_full_step, &in_parts);
            if !options.ranks.allows_varying_bits() || difference > max_load_error(options) {
                return Err(Fault::BitsDependOnStep { changed, sequences: in_parts.len(), difference }.into());
            }
            tracing::warn!(replica = options.replica, "the first layers vary by {difference:.1e} between steps");
        }
        self.check_cache(check).await
    }

    /// Checks that a conversation has the same bits after its cached prefix as without it.
    async fn check_cache(&mut self, check: &LoadCheck) -> Result<(), EpochError> {
        let Some(CacheCheck { writing, reading }) = check.cache_check(self.pool) else { return Ok(()) };
        let ids = writing.tokens.as_slice().into();

        let whole = self.compute(writing, Pass::Model).await?;
        let resumed = self.compute(reading, Pass::Model).await?;
        let expected = self.canary(ids, &whole);
        if !expected.matches(&Partials::gather(&resumed.ranks, 0)) {
            return Err(Fault::BitsDependOnCache.into());
        }
        Ok(())
    }

    /// Computes a step of the check at load, and returns the features of its sequences.
    async fn compute_features(&mut self, batch: &Arc<PackedBatch>) -> Result<Vec<Outputs>, EpochError> {
        let results = self.compute(Arc::clone(batch), Pass::LoadCheck).await?;
        let features = (0..batch.ends.len()).map(|index| results.add_up(index));
        Ok(features.collect::<Result<_, _>>().map_err(Fault::NoResult)?)
    }

    /// Lets the whole model compute one step, and checks that all ranks agree.
    async fn probe(&mut self, is_full: bool) -> Result<Probe, EpochError> {
        let (batch, ids) = probe_batch(&self.context.options, is_full);
        let tokens = batch.tokens.len();
        let results = self.compute(Arc::new(batch), Pass::Model).await?;

        let options = &self.context.options;
        let outputs = match results.add_up(0) {
            // all replicas then publish the same bits
            Ok(_) if options.ranks.allows_varying_bits() => Vec::new(),
            Ok(outputs) => [&[outputs.score], &*outputs.others].concat(),
            Err(Disagreement::NotFinite) if !may_be_not_finite(options, &results) => {
                return Err(Fault::NotFinite.into());
            }
            Err(Disagreement::NotFinite) => Vec::new(),
            Err(disagreement) => return Err(EpochError::Unproven(format!("{disagreement} in the first step"))),
        };
        let bits = canary_bits(ids.len(), &outputs);
        let canary = self.canary(ids, &results);
        Ok(Probe { tokens, duration: results.duration, canary, bits })
    }

    /// Returns the first conversation of a step, which has these ids, with its results.
    fn canary(&self, ids: Arc<[u32]>, results: &StepResults) -> Canary {
        let labels = proof_labels(&self.context.options.ranks.config).unwrap_or_default();
        let allows_varying_bits = self.context.options.ranks.allows_varying_bits();
        Canary { ids, labels, partials: Partials::gather(&results.ranks, 0), allows_varying_bits }
    }

    async fn check_known_answers(&mut self) -> Result<AnswerSummary, EpochError> {
        let options = &self.context.options;
        let precision = match options.ranks.computes.first().map(|compute| (compute.dtype, compute.arithmetic)) {
            Some((_, Arithmetic::Int8)) => Precision::Int8,
            Some((Dtype::Bf16, _) | (_, Arithmetic::Bf16)) => Precision::Bf16,
            _ => Precision::Higher,
        };

        let mut max_error: f64 = 0.0;
        let mut results = Vec::new();
        for file in &options.known_answers {
            let Some((reading, scores)) = self.find_reading(file, precision).await? else { continue };
            for (known, scores) in reading.parts.iter().zip(scores) {
                max_error = max_error.max(known.errors(&scores).largest());
                metrics::record_known_answer_error(&options.replica, max_error as f32);
                known_answers::check(known, &scores, precision, file.may_miss_card)?;
                results.push(KnownAnswerResult::new(known, &scores, precision));
            }
            reading.warn_of_unchecked();
        }

        let worst = results.into_iter().max_by(|a, b| a.verdict.cmp(&b.verdict).then(a.error.total_cmp(&b.error)));
        Ok(AnswerSummary { max_error: worst.is_some().then_some(max_error as f32), worst })
    }

    /// Returns a reading that the replica reproduces, or else one that passes, or else the first, with its scores.
    async fn find_reading<'f>(
        &mut self,
        file: &'f AnswerFile,
        precision: Precision,
    ) -> Result<Option<(&'f AnswerReading, Vec<Vec<f32>>)>, EpochError> {
        let mut best = None;
        for reading in &file.readings {
            let mut scores = Vec::new();
            for known in &reading.parts {
                scores.push(self.score_answers(&known.answers).await?);
            }
            let parts = reading.compare(&scores, precision);
            if parts.iter().all(|part| *part == Agreement::Close) {
                return Ok(Some((reading, scores)));
            }
            if best.is_none() || !parts.iter().any(|part| matches!(part, Agreement::Missed(_))) {
                best = Some((reading, scores));
            }
        }
        Ok(best)
    }

    async fn score_answers(&mut self, mut remaining: &[KnownAnswer]) -> Result<Vec<f32>, EpochError> {
        let options = &self.context.options;
        let mut scores = Vec::new();
        while !remaining.is_empty() {
            let mut packer = Packer::new(Sharing::of(&options.ranks.config.backbone));
            while let Some(answer) = remaining.get(packer.len())
                && packer.fits(&answer.ids, options.step_tokens)
            {
                packer.push(Arc::clone(&answer.ids));
            }
            let count = packer.len();
            remaining = &remaining[count..];

            let results = self.compute(Arc::new(packer.pack()), Pass::Model).await?;
            scores.extend((0..count).map(|index| results.add_up(index).map_or(f32::INFINITY, |outputs| outputs.score)));
        }
        Ok(scores)
    }

    /// Computes one step on all ranks, when it is the replica's turn.
    ///
    /// Without a turn, the communicators of two replicas could start in another order on each GPU, and deadlock.
    async fn compute(&mut self, mut batch: Arc<PackedBatch>, pass: Pass) -> Result<StepResults, EpochError> {
        let options = &self.context.options;
        if let Some(labels) = proof_labels(&options.ranks.config).filter(|_| pass == Pass::Model) {
            Arc::make_mut(&mut batch).labels = vec![labels; batch.ends.len()];
        }

        let mut heartbeat = interval(options.patience.heartbeat);
        let mut devices = DeviceSlot::new(&self.context.devices);
        while !devices.try_take_turn() {
            // the turn may also come with time alone
            let _ = self.wait_for(timeout(options.patience.heartbeat, devices.wait_for_turn())).await?;
        }

        let time_limit = time_limit(options, batch.tokens.len());
        let started = Instant::now();
        let step = ComputeStep { stamp: self.stamp, batch, pass, trace: None };
        self.followers.expect_outputs(pass.outputs(&options.ranks.config));
        self.followers.send_step(&step)?;
        self.local_ranks.compute(&step).map_err(|error| error.to_string())?;

        match self.collect_results(&mut heartbeat, time_limit).await {
            Ok(Some(ranks)) => Ok(StepResults { stamp: self.stamp, ranks, duration: started.elapsed() }),
            Err(reason) => Err(EpochError::Unproven(reason)),
            Ok(None) if options.ranks.is_on_cpus() => Err(EpochError::Unproven("the first step is overdue".to_owned())),
            Ok(None) => Err(Fault::FirstStepHangs(time_limit).into()),
        }
    }

    /// Waits for the results of all ranks for a step, and sends heartbeats meanwhile. Returns them in rank order;
    /// None after `time_limit` without progress.
    async fn collect_results(
        &mut self,
        heartbeat: &mut Interval,
        time_limit: Duration,
    ) -> Result<Option<Vec<Partials>>, Reason> {
        let options = &self.context.options;
        let mut results = BTreeMap::new();
        let mut overdue = pin!(sleep(time_limit));

        while results.len() < options.ranks.world_size {
            let computed = tokio::select! {
                Some((step, partials)) = self.local_ranks.results.recv() => vec![(step, partials?)],
                event = self.followers.next() => computed_steps(event?)?,
                _ = heartbeat.tick() => {
                    self.followers.send_heartbeats(options.patience.silence)?;
                    if self.local_ranks.progress.has_advanced() {
                        overdue.set(sleep(time_limit));
                    }
                    Vec::new()
                }
                () = &mut overdue => return Ok(None),
            };
            for (step, partials) in computed {
                if step.stamp == self.stamp {
                    results.insert(step.rank, partials);
                }
            }
        }
        Ok(Some(results.into_values().collect()))
    }
}

// === impl AnswerSummary ===

impl AnswerSummary {
    /// Puts the outcome into the metrics and the record of a worker, which are new after a wake.
    fn publish(&self, context: &Context) {
        if let Some(error) = self.max_error {
            metrics::record_known_answer_error(&context.options.replica, error);
        }
        // gateways read it with the next change of the rank's state, so it costs the registry no write of its own
        context.record.send_if_modified(|record| {
            record.known_answers.clone_from(&self.worst);
            false
        });
    }
}

// === impl StepResults ===

impl StepResults {
    /// Adds up the ranks' results for the sequence at `index`, as a gateway does.
    fn add_up(&self, index: usize) -> Result<Outputs, Disagreement> {
        let Stamp { generation, epoch, .. } = self.stamp;
        let outputs = self.ranks.first().map_or(0, Partials::outputs);
        let expected = Expected { ranks: self.ranks.len(), outputs, generation, epoch };

        let rank_step = |rank| RankStep { rank, stamp: self.stamp };
        let ranks = self.ranks.iter().enumerate();
        let partials = ranks.filter_map(|(rank, partials)| Some((rank_step(rank), partials.get(index)?)));
        add_up(expected, partials).map(|(outputs, _)| outputs)
    }
}

/// Returns the bits of a canary's outputs. Replicas with one fingerprint may differ in their number of ranks.
fn canary_bits(tokens: usize, outputs: &[f32]) -> CanaryBits {
    // a further rank adds 0.0, which changes -0.0
    let bits: Vec<_> = outputs.iter().map(|output| (output + 0.0).to_bits().to_string()).collect();
    CanaryBits { tokens: tokens as u32, digest: Digest::default().with_text(&bits.join(" ")).to_string() }
}

/// Returns the results in an event of a worker. One that leaves ends the epoch, which has no work to finish.
fn computed_steps(event: FollowerEvent) -> Result<Vec<(RankStep, Partials)>, Reason> {
    match event {
        FollowerEvent::Computed(computed) => Ok(computed),
        FollowerEvent::Leaving(_) => Err("a worker is leaving".to_owned()),
        FollowerEvent::None => Ok(Vec::new()),
    }
}

/// Returns true if a canary that is not finite shows no fault of a GPU.
fn may_be_not_finite(options: &WorkerOptions, results: &StepResults) -> bool {
    // its tokens are no text, so they may exceed the range of f16
    if options.ranks.is_on_cpus() || options.ranks.computes.iter().any(|compute| compute.dtype == Dtype::F16) {
        return true;
    }

    // it has no response, so a head that reads the prompt gives it all outputs but the score
    let canary = Partials::gather(&results.ranks, 0);
    options.ranks.config.gate.is_some()
        && canary.iter().flat_map(|rank| &rank.values[1..]).all(|value| value.is_finite())
}

fn max_load_error(options: &WorkerOptions) -> f64 {
    options.ranks.computes.first().map_or(0.0, |compute| compute.gpu.max_load_error)
}

/// Reports the difference between the GPUs and the CPU, and compares it with the limit.
fn check_error(options: &WorkerOptions, error: f64) -> Result<(), Fault> {
    let limit = max_load_error(options);
    metrics::record_load_error(&options.replica, error);
    if error > limit {
        return Err(Fault::LoadError { error, limit });
    }

    tracing::info!(replica = options.replica, "the first layers differ from the CPU's by {error:.1e}, within {limit}");
    Ok(())
}

/// Returns the time limit of a step before the speed of the ranks is known.
fn time_limit(options: &WorkerOptions, tokens: usize) -> Duration {
    if options.ranks.is_on_cpus() {
        return options.patience.step_time_limit().for_step(tokens as u64, None);
    }
    options.patience.first_step.saturating_mul(tokens.div_ceil(FIRST_STEP_TOKENS) as u32)
}

/// Returns the labels of the proof's conversations, for a language model: one in each part of the vocabulary, so that
/// every rank reads some.
fn proof_labels(config: &Config) -> Option<Arc<[u32]>> {
    let labels = (0..VOCAB_PARTS).map(|part| vocab_part(config.vocab, part).start as u32);
    (config.output == Output::Labels).then(|| labels.collect())
}

/// Creates the probe, and returns it with the ids of its first conversation. It has others only if it is to be full.
fn probe_batch(options: &WorkerOptions, is_full: bool) -> (PackedBatch, Arc<[u32]>) {
    let config = &options.ranks.config;
    let max_length = config.max_positions.min(options.step_tokens);
    let ids =
        |start: usize, length: usize| (start..start + length).map(|token| (token % config.vocab) as u32).collect();

    let canary: Arc<[u32]> = ids(0, options.probe_tokens.min(max_length));
    let mut packer = Packer::default();
    packer.push(Arc::clone(&canary));

    if is_full {
        for start in (canary.len()..options.step_tokens).step_by(max_length) {
            packer.push(ids(start, max_length.min(options.step_tokens - start)));
        }
    }
    (packer.pack(), canary)
}
