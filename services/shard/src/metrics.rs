//! Prometheus metrics of a worker, with one function for each event that is recorded. All names start with
//! `assay_shard_`. The series of a replica exist only while the process holds its version.

use std::time::Duration;

use ::metrics::{counter, gauge, histogram};
use model::PoolSize;
use proto::shard::v1::RankState;
use runtime::metrics::{Metric, MetricGroup};

/// All metrics of this crate.
pub const METRICS: &[Metric] = &[
    Metric::gauge("assay_shard_state", "1 for the state that the worker is in: loading, waiting, serving or draining"),
    Metric::gauge(
        "assay_shard_epoch",
        "The worker's epoch, which changes whenever the replica's ranks connect anew; 0 for none",
    ),
    Metric::counter(
        "assay_shard_epochs_ended_total",
        "Times that the replica's ranks unexpectedly stopped working together, which ends an epoch",
    ),
    Metric::counter("assay_shard_steps_total", "Steps (forward passes) sent to the replica's ranks"),
    Metric::counter("assay_shard_sequences_total", "Conversations in the replica's forward passes"),
    Metric::counter(
        "assay_shard_tokens_computed_total",
        "Tokens in the replica's forward passes; shared prefixes count once",
    ),
    Metric::counter("assay_shard_tokens_reused_total", "Tokens that came from the prefix cache"),
    Metric::gauge("assay_shard_cache_pages", "Pages of 64 tokens that the prefix cache has room for"),
    Metric::gauge("assay_shard_cache_used_pages", "Pages of the prefix cache that hold tokens"),
    Metric::counter(
        "assay_shard_cache_evictions_total",
        "Pages that were overwritten in the prefix cache, or found no room there",
    ),
    Metric::gauge(
        "assay_shard_cache_states",
        "States of linear attention (delta rule) that the prefix cache has room for",
    ),
    Metric::gauge(
        "assay_shard_cache_used_states",
        "States of linear attention (delta rule) that the prefix cache holds",
    ),
    Metric::counter(
        "assay_shard_cache_state_evictions_total",
        "States of linear attention (delta rule) that were overwritten in the prefix cache, or found no room there",
    ),
    Metric::histogram(
        "assay_shard_step_seconds",
        "Duration of a forward pass",
        &[0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0],
    ),
    Metric::histogram(
        "assay_shard_busy_seconds",
        "Duration of a forward pass, except passes that only compute the replica's self-test (canary)",
        &[1.0],
    ),
    Metric::histogram(
        "assay_shard_step_tokens",
        "Tokens in a forward pass",
        &[64.0, 256.0, 1024.0, 2048.0, 4096.0, 8192.0, 16384.0, 32768.0, 65536.0],
    ),
    Metric::histogram(
        "assay_shard_step_occupancy",
        "Tokens in a forward pass, as a fraction of the maximum",
        &[0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 1.0],
    ),
    Metric::gauge("assay_shard_waiting_sequences", "Conversations that wait for a forward pass"),
    Metric::gauge(
        "assay_shard_load_check_error",
        "Relative difference between the first layers' outputs on GPUs and on the CPU, measured when the model loads",
    ),
    Metric::gauge(
        "assay_shard_known_answer_error",
        "Largest difference between a known answer's expected score and the score that the replica computed",
    ),
    Metric::counter(
        "assay_shard_canaries_total",
        "Self-tests (canaries) whose result was bitwise identical to the result at the replica's start",
    ),
    Metric::gauge("assay_shard_faulty", "1 while a failed check keeps the replica out of service"),
];

const STATE_LABELS: [(RankState, &str); 4] = [
    (RankState::Loading, "loading"),
    (RankState::Ready, "waiting"),
    (RankState::Serving, "serving"),
    (RankState::Draining, "draining"),
];

/// The use of the prefix cache since the start of an epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CacheUse {
    pub(crate) reused_tokens: u64,
    pub(crate) evicted_pages: u64,
    pub(crate) evicted_states: u64,
    pub(crate) used_pages: usize,
    pub(crate) used_states: usize,
}

/// Exports the series of a replica until the result is dropped.
pub(crate) fn export(replica: &str) -> Option<MetricGroup> {
    MetricGroup::open(replica, METRICS)
}

/// Records the worker's state and epoch.
pub(crate) fn record_state(replica: &str, state: RankState, epoch: u64) {
    MetricGroup::record(replica, || {
        for (candidate, name) in STATE_LABELS {
            let is_current = f64::from(u8::from(candidate == state));
            gauge!("assay_shard_state", "replica" => replica.to_owned(), "state" => name).set(is_current);
        }
        gauge!("assay_shard_epoch", "replica" => replica.to_owned()).set(epoch as f64);
    });
}

/// Counts an epoch that ended unexpectedly.
pub(crate) fn record_broken_epoch(replica: &str) {
    MetricGroup::record(replica, || {
        counter!("assay_shard_epochs_ended_total", "replica" => replica.to_owned()).increment(1);
    });
}

/// Records a step that is sent to the ranks.
pub(crate) fn record_step(replica: &str, sequences: usize, tokens: usize, budget: usize) {
    MetricGroup::record(replica, || {
        counter!("assay_shard_steps_total", "replica" => replica.to_owned()).increment(1);
        counter!("assay_shard_sequences_total", "replica" => replica.to_owned()).increment(sequences as u64);
        counter!("assay_shard_tokens_computed_total", "replica" => replica.to_owned()).increment(tokens as u64);
        histogram!("assay_shard_step_tokens", "replica" => replica.to_owned()).record(tokens as f64);
        histogram!("assay_shard_step_occupancy", "replica" => replica.to_owned()).record(tokens as f64 / budget as f64);
    });
}

/// Records the duration of a computed step.
pub(crate) fn record_step_duration(replica: &str, duration: Duration) {
    MetricGroup::record(replica, || {
        histogram!("assay_shard_step_seconds", "replica" => replica.to_owned()).record(duration.as_secs_f64());
    });
}

/// Records the duration of a step for clients. An autoscaler that counted canaries would never see an idle model.
pub(crate) fn record_busy_time(replica: &str, model: &str, duration: Duration) {
    MetricGroup::record(replica, || {
        let labels = [("replica", replica.to_owned()), ("model", model.to_owned())];
        histogram!("assay_shard_busy_seconds", &labels).record(duration.as_secs_f64());
    });
}

/// Records an empty prefix cache of this size, at the start and at the end of an epoch.
pub(crate) fn record_empty_cache(replica: &str, pool: PoolSize) {
    MetricGroup::record(replica, || {
        gauge!("assay_shard_cache_pages", "replica" => replica.to_owned()).set(pool.pages as f64);
        gauge!("assay_shard_cache_states", "replica" => replica.to_owned()).set(pool.states as f64);
    });
    record_cache_use(replica, CacheUse::default(), CacheUse::default());
}

/// Records a change in the use of the prefix cache.
pub(crate) fn record_cache_use(replica: &str, before: CacheUse, after: CacheUse) {
    let reused_tokens = after.reused_tokens - before.reused_tokens;
    let evicted_pages = after.evicted_pages - before.evicted_pages;
    let evicted_states = after.evicted_states - before.evicted_states;
    MetricGroup::record(replica, || {
        counter!("assay_shard_tokens_reused_total", "replica" => replica.to_owned()).increment(reused_tokens);
        counter!("assay_shard_cache_evictions_total", "replica" => replica.to_owned()).increment(evicted_pages);
        gauge!("assay_shard_cache_used_pages", "replica" => replica.to_owned()).set(after.used_pages as f64);
        counter!("assay_shard_cache_state_evictions_total", "replica" => replica.to_owned()).increment(evicted_states);
        gauge!("assay_shard_cache_used_states", "replica" => replica.to_owned()).set(after.used_states as f64);
    });
}

/// Records the result of the check at load.
pub(crate) fn record_load_error(replica: &str, error: f64) {
    MetricGroup::record(replica, || {
        gauge!("assay_shard_load_check_error", "replica" => replica.to_owned()).set(error);
    });
}

/// Records the largest error of the known answers.
pub(crate) fn record_known_answer_error(replica: &str, error: f32) {
    MetricGroup::record(replica, || {
        gauge!("assay_shard_known_answer_error", "replica" => replica.to_owned()).set(error);
    });
}

/// Counts a canary that had its bits.
pub(crate) fn record_canary(replica: &str) {
    MetricGroup::record(replica, || {
        counter!("assay_shard_canaries_total", "replica" => replica.to_owned()).increment(1);
    });
}

/// Records whether a fault keeps the replica out of service.
pub(crate) fn record_faulty(replica: &str, is_faulty: bool) {
    MetricGroup::record(replica, || {
        gauge!("assay_shard_faulty", "replica" => replica.to_owned()).set(u8::from(is_faulty));
    });
}

/// Records the number of sequences in the queue.
pub(crate) fn record_queue_length(replica: &str, sequences: usize) {
    MetricGroup::record(replica, || {
        gauge!("assay_shard_waiting_sequences", "replica" => replica.to_owned()).set(sequences as f64);
    });
}
