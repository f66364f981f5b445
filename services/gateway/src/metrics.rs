//! The metrics of the gateway, and one function for each event that changes them. All names begin with
//! `assay_gateway_`.
//!
//! The series of a tenant are in a group of their own, so that they can end when its keys are revoked.

use std::time::Duration;

use ::metrics::{Gauge, counter, gauge, histogram};
use conversation::{Guess, Named, TextKind};
use dispatch::{CoreStats, ReplicaView, Serving};
use proto::v1::{self, TenantStatus};
use runtime::metrics::{Metric, MetricGroup};
use tonic::Code;

/// All metrics of the gateway.
pub const METRICS: &[Metric] = &[
    // calls and their scores
    Metric::counter(
        "assay_gateway_requests_total",
        "Finished calls, by RPC and gRPC status code; over HTTP, the RPC is the path without the dialect's prefix",
    ),
    Metric::counter("assay_gateway_items_total", "Items received; an item is one conversation or one group"),
    Metric::counter("assay_gateway_conversations_total", "Conversations that were answered, by status"),
    Metric::counter(
        "assay_gateway_unread_total",
        "Scored conversations with text that the model did not read, by the kind of text",
    ),
    Metric::counter(
        "assay_gateway_guesses_total",
        "Scored conversations whose format the gateway had to guess, by the kind of guess",
    ),
    Metric::counter(
        "assay_gateway_substituted_total",
        "Responses without a score that got the fallback reward of the option `missing`",
    ),
    Metric::counter(
        "assay_gateway_check_skipped_total",
        "Responses that were sampled for a check, but got no score from the check's model",
    ),
    Metric::gauge(
        "assay_gateway_diverging_runs",
        "Runs that may be hacking the reward: a check has fallen, and within groups the reward pays less for what the \
         check prefers",
    ),
    Metric::gauge("assay_gateway_falling_runs", "Runs in which a check has fallen without a sign of reward hacking"),
    Metric::counter(
        "assay_gateway_tokens_total",
        "Tokens of scored conversations, except conversations whose score was cached",
    ),
    Metric::counter(
        "assay_gateway_tokens_computed_total",
        "Tokens of scored conversations that the model had to compute",
    ),
    Metric::counter(
        "assay_gateway_tokens_saved_total",
        "Tokens of scored conversations that were not computed, because a prefix was shared or cached",
    ),
    Metric::counter(
        "assay_gateway_tokens_reused_total",
        "Tokens of scored conversations that came from the prefix cache",
    ),
    Metric::histogram(
        "assay_gateway_score",
        "Scores returned to clients, including cached scores and the rewards of judges",
        &[
            -30.0, -20.0, -10.0, -5.0, -2.0, -1.0, -0.5, 0.0, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 1.0, 2.0,
            5.0, 10.0, 20.0, 30.0,
        ],
    ),
    Metric::histogram(
        "assay_gateway_stage_seconds",
        "Duration of requests, by stage: tokenize, queue, compute or total",
        &[0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0],
    ),
    // engines
    Metric::counter(
        "assay_gateway_tokens_generated_total",
        "Tokens that judges have written; they are charged in addition to input tokens",
    ),
    Metric::counter(
        "assay_gateway_engine_failures_total",
        "Failed requests to an engine such as vLLM, by URL and reason",
    ),
    Metric::histogram(
        "assay_gateway_engine_seconds",
        "Time that an engine such as vLLM takes to answer, by URL",
        &[0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0, 300.0],
    ),
    // caches
    Metric::counter("assay_gateway_prompt_cache_hits_total", "Prompts whose token ids were in the cache"),
    Metric::counter("assay_gateway_prompt_cache_misses_total", "Prompts whose token ids were not in the cache"),
    Metric::counter(
        "assay_gateway_cached_total",
        "Conversations that reused a score from another call of the same tenant",
    ),
    // replicas and queues
    Metric::gauge("assay_gateway_replicas", "Replicas by state: ready, standby, loading, failed or lost"),
    Metric::gauge(
        "assay_gateway_replica_idle",
        "1 for a replica that is ready, but gets no work because it lacks the served version",
    ),
    Metric::gauge(
        "assay_gateway_slow_replicas",
        "Ready replicas whose steps take at least three times as long as usual",
    ),
    Metric::gauge(
        "assay_gateway_duplicate_workers",
        "Workers that are idle because another worker has the same replica name and rank",
    ),
    Metric::gauge("assay_gateway_warning", "1 for each warning of `assay status` that is about no single run"),
    Metric::gauge("assay_gateway_wait_reason", "1 while calls for a model have to wait; the label `reason` says why"),
    Metric::gauge("assay_gateway_promoted_generation", "The generation of the weights that was promoted; 0 for none"),
    Metric::gauge("assay_gateway_reward_digest", "1 for the digest with which a model or a reward is served"),
    Metric::gauge("assay_gateway_held_requests", "Requests received and not yet answered"),
    Metric::gauge("assay_gateway_held_conversations", "Conversations received and not yet answered"),
    Metric::gauge("assay_gateway_held_tokens", "Tokens of the conversations received and not yet answered"),
    Metric::gauge("assay_gateway_sent_tokens", "Tokens sent to replicas and not yet answered"),
    Metric::gauge("assay_gateway_credits", "Tokens that replicas are ready to accept from this gateway"),
    Metric::gauge("assay_gateway_tokens_per_second", "Tokens computed per second, not counting idle time"),
    Metric::counter(
        "assay_gateway_retries_total",
        "Pieces of calls that were sent again, because a replica or an engine failed to answer",
    ),
    Metric::counter(
        "assay_gateway_moved_tokens_total",
        "Tokens that were taken from a slow replica and sent to another",
    ),
    Metric::counter(
        "assay_gateway_discarded_answers_total",
        "Answers of replicas that were discarded, because no call was waiting for them any more",
    ),
    // tokenizer
    Metric::gauge("assay_gateway_tokenizer_waiting_jobs", "Calls and items that wait to be tokenized"),
    Metric::gauge("assay_gateway_tokenizer_waiting_bytes", "Bytes of text that wait to be tokenized"),
    Metric::gauge("assay_gateway_tokenizer_memory_bytes", "Estimated memory in use for tokenizing"),
    Metric::gauge("assay_gateway_registry_fault", "1 while etcd has a fault, by fault: unreachable, full or data_lost"),
    // tenants and keys
    Metric::gauge("assay_gateway_waiting_tokens", "Tokens that wait for a replica, by tenant"),
    Metric::gauge(
        "assay_gateway_waiting_pieces",
        "Pieces that wait for a replica; a piece holds conversations of one call with the same prompt",
    ),
    Metric::gauge(
        "assay_gateway_waiting_oldest_seconds",
        "Time that a tenant's oldest queued work has waited for a replica",
    ),
    Metric::gauge("assay_gateway_keys", "Valid API keys"),
    Metric::gauge(
        "assay_gateway_keys_broken",
        "API keys or key files that cannot be read; their last valid content stays in force",
    ),
    Metric::gauge(
        "assay_gateway_budget_spent_tokens",
        "Tokens spent from a budget, over all gateways; the label `key` is empty for a tenant's budget",
    ),
    Metric::gauge("assay_gateway_budget_remaining_tokens", "Tokens left in the budget of an API key or a tenant"),
    Metric::counter("assay_gateway_turned_away_total", "Calls rejected for lack of a valid API key or of a permission"),
    Metric::counter(
        "assay_gateway_limited_total",
        "Calls that exceeded a limit of their API key; the label `enforced` is `no` if the call was let through",
    ),
    Metric::counter(
        "assay_gateway_audit_lost_total",
        "Calls that are missing in the audit log because it could not be written",
    ),
    // statistics of recent scores
    Metric::gauge("assay_gateway_score_mean", "Mean of the scores of the last 10 to 20 minutes"),
    Metric::gauge("assay_gateway_score_deviation", "Standard deviation of the scores of the last 10 to 20 minutes"),
    Metric::gauge(
        "assay_gateway_score_length_correlation",
        "Correlation of recent scores with the conversations' lengths in tokens, from -1 to 1",
    ),
    Metric::gauge("assay_gateway_score_truncated_ratio", "Share of recently scored conversations that were truncated"),
    Metric::gauge("assay_gateway_score_generation", "Generation of the weights that computed the recent scores"),
    Metric::gauge("assay_gateway_score_response_characters", "Mean length of recent responses, in characters"),
    Metric::gauge(
        "assay_gateway_score_repeated_ratio",
        "Share of recently scored conversations that their run had scored before",
    ),
    Metric::gauge(
        "assay_gateway_score_without_spread_ratio",
        "Share of recently scored groups in which all responses have the same score",
    ),
    Metric::gauge(
        "assay_gateway_score_longest_wins_ratio",
        "Share of recently scored groups in which the longest response alone has the highest score; groups with all \
         scores equal or no single longest response are left out",
    ),
];

/// A stage of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestStage {
    Tokenize,
    Queue,
    Compute,
    Total,
}

/// The model and the tenant of an item, used as labels.
#[derive(Debug, Clone, PartialEq, Eq, Hash, serde::Deserialize, serde::Serialize)]
pub(crate) struct Owner {
    pub(crate) model: String,
    pub(crate) tenant: String,
}

// === tenants ===

/// Exports the series of a tenant until the result is dropped.
pub(crate) fn export_tenant(tenant: &str) -> Option<MetricGroup> {
    MetricGroup::open(&group_name(tenant), METRICS)
}

/// Calls `record`, whose macros write to the series of a tenant.
fn for_tenant(tenant: &str, record: impl FnOnce()) {
    MetricGroup::record(&group_name(tenant), record);
}

fn group_name(tenant: &str) -> String {
    format!("tenant {tenant}")
}

/// Sets the gauges of an owner's recent scores. A figure that is undefined becomes NaN, which is a gap in a graph.
pub(crate) fn set_recent_scores(owner: &Owner, spread: &v1::ScoreSpread) {
    let or_nan = |figure: Option<f64>| figure.unwrap_or(f64::NAN);
    for_tenant(&owner.tenant, || {
        gauge!("assay_gateway_score_mean", &labels(owner)).set(spread.mean);
        gauge!("assay_gateway_score_deviation", &labels(owner)).set(spread.deviation);
        gauge!("assay_gateway_score_length_correlation", &labels(owner)).set(spread.length_correlation);
        gauge!("assay_gateway_score_truncated_ratio", &labels(owner)).set(spread.truncated);
        gauge!("assay_gateway_score_generation", &labels(owner)).set(spread.generation as f64);
        gauge!("assay_gateway_score_response_characters", &labels(owner)).set(or_nan(spread.mean_response_characters));
        gauge!("assay_gateway_score_repeated_ratio", &labels(owner)).set(or_nan(spread.repeated));
        gauge!("assay_gateway_score_without_spread_ratio", &labels(owner)).set(or_nan(spread.without_spread));
        gauge!("assay_gateway_score_longest_wins_ratio", &labels(owner)).set(or_nan(spread.longest_wins));
    });
}

// === events ===

/// Counts a finished call.
pub(crate) fn count_request(rpc: &'static str, code: Code) {
    counter!("assay_gateway_requests_total", "rpc" => rpc, "code" => code_name(code)).increment(1);
}

/// Counts answered conversations by status.
pub(crate) fn count_conversations(owner: &Owner, status: v1::Status, count: u64) {
    let labels = [("model", owner.model.clone()), ("tenant", owner.tenant.clone()), ("status", status.word())];
    for_tenant(&owner.tenant, || counter!("assay_gateway_conversations_total", &labels).increment(count));
}

/// Counts scored conversations of which a part did not reach the model.
pub(crate) fn count_unread(owner: &Owner, part: TextKind, count: u64) {
    let labels = [("model", owner.model.clone()), ("tenant", owner.tenant.clone()), ("part", part.as_str().to_owned())];
    for_tenant(&owner.tenant, || counter!("assay_gateway_unread_total", &labels).increment(count));
}

/// Counts scored conversations whose reading was a guess.
pub(crate) fn count_guess(owner: &Owner, guess: Guess, count: u64) {
    let labels =
        [("model", owner.model.clone()), ("tenant", owner.tenant.clone()), ("guess", guess.as_str().to_owned())];
    for_tenant(&owner.tenant, || counter!("assay_gateway_guesses_total", &labels).increment(count));
}

/// The runs in which a check has fallen.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FallenRuns {
    pub(crate) hacked: u32,
    pub(crate) unexplained: u32,
}

/// Counts responses that a check has skipped.
pub(crate) fn count_skipped(owner: &Owner, check: &str, count: u64) {
    let labels = [("model", owner.model.clone()), ("tenant", owner.tenant.clone()), ("check", check.to_owned())];
    for_tenant(&owner.tenant, || counter!("assay_gateway_check_skipped_total", &labels).increment(count));
}

/// Sets the number of runs in which a check has fallen, within an update of a `GaugeSet`.
pub(crate) fn set_fallen_runs(owner: &Owner, run: Option<&str>, check: &str, runs: FallenRuns) {
    let mut labels =
        vec![("model", owner.model.clone()), ("tenant", owner.tenant.clone()), ("check", check.to_owned())];
    labels.extend(run.map(|name| ("run", name.to_owned())));
    gauge!("assay_gateway_diverging_runs", &labels).set(runs.hacked);
    gauge!("assay_gateway_falling_runs", &labels).set(runs.unexplained);
}

/// Counts responses that got a reward in place of a score.
pub(crate) fn count_substituted(owner: &Owner, count: u64) {
    for_tenant(&owner.tenant, || counter!("assay_gateway_substituted_total", &labels(owner)).increment(count));
}

/// Counts received items.
pub(crate) fn count_items(owner: &Owner, count: u64) {
    for_tenant(&owner.tenant, || counter!("assay_gateway_items_total", &labels(owner)).increment(count));
}

/// Counts the tokens of scored conversations, and those of them that were computed or came from the prefix cache.
pub(crate) fn count_tokens(owner: &Owner, tokens: u64, computed: u64, reused: u64) {
    for_tenant(&owner.tenant, || {
        counter!("assay_gateway_tokens_total", &labels(owner)).increment(tokens);
        counter!("assay_gateway_tokens_computed_total", &labels(owner)).increment(computed);
        counter!("assay_gateway_tokens_saved_total", &labels(owner)).increment(tokens.saturating_sub(computed));
        counter!("assay_gateway_tokens_reused_total", &labels(owner)).increment(reused);
    });
}

/// Counts the tokens that a judge has written.
pub(crate) fn count_generated_tokens(owner: &Owner, tokens: u64) {
    for_tenant(&owner.tenant, || counter!("assay_gateway_tokens_generated_total", &labels(owner)).increment(tokens));
}

/// Records the time in which an engine has answered a question.
pub(crate) fn record_engine_answer(model: &str, url: &str, time: Duration) {
    histogram!("assay_gateway_engine_seconds", "model" => model.to_owned(), "url" => url.to_owned()).record(time);
}

/// Counts a failed attempt at an engine.
pub(crate) fn count_engine_failure(model: &str, url: &str, reason: &str) {
    let labels = [("model", model.to_owned()), ("url", url.to_owned()), ("reason", reason.to_owned())];
    counter!("assay_gateway_engine_failures_total", &labels).increment(1);
}

/// Counts conversations that got the score of another call.
pub(crate) fn count_cached(owner: &Owner, count: u64) {
    for_tenant(&owner.tenant, || counter!("assay_gateway_cached_total", &labels(owner)).increment(count));
}

/// Records scores.
pub(crate) fn record_scores(owner: &Owner, scores: impl Iterator<Item = f32>) {
    for_tenant(&owner.tenant, || {
        let histogram = histogram!("assay_gateway_score", &labels(owner));
        for score in scores {
            histogram.record(score);
        }
    });
}

/// Records the duration of a stage.
pub(crate) fn record_stage(model: &str, stage: RequestStage, time: Duration) {
    let name = match stage {
        RequestStage::Tokenize => "tokenize",
        RequestStage::Queue => "queue",
        RequestStage::Compute => "compute",
        RequestStage::Total => "total",
    };
    histogram!("assay_gateway_stage_seconds", "model" => model.to_owned(), "stage" => name).record(time);
}

/// The gauges of the tokenizers. Each call changes them several times, so they are looked up only once.
pub(crate) struct TokenizerGauges {
    jobs: Gauge,
    bytes: Gauge,
    memory: Gauge,
}

impl TokenizerGauges {
    pub(crate) fn new() -> Self {
        Self {
            jobs: gauge!("assay_gateway_tokenizer_waiting_jobs"),
            bytes: gauge!("assay_gateway_tokenizer_waiting_bytes"),
            memory: gauge!("assay_gateway_tokenizer_memory_bytes"),
        }
    }

    /// Sets the waiting jobs, their bytes of text, and the memory in use.
    pub(crate) fn set(&self, jobs: usize, bytes: u64, memory: usize) {
        self.jobs.set(jobs as f64);
        self.bytes.set(bytes as f64);
        self.memory.set(memory as f64);
    }
}

/// Sets the total hits and misses of the prompt cache.
pub(crate) fn set_prompt_cache(model: &str, hits: u64, misses: u64) {
    counter!("assay_gateway_prompt_cache_hits_total", "model" => model.to_owned()).absolute(hits);
    counter!("assay_gateway_prompt_cache_misses_total", "model" => model.to_owned()).absolute(misses);
}

/// Sets the number of replicas that are ready or on standby.
pub(crate) fn set_replicas(model: &str, serving: &Serving) {
    gauge!("assay_gateway_replicas", "model" => model.to_owned(), "state" => "ready").set(serving.ready as f64);
    gauge!("assay_gateway_replicas", "model" => model.to_owned(), "state" => "standby").set(serving.standby as f64);
}

/// Sets the numbers of a model's replicas that load, have failed, are lost or are slow.
pub(crate) fn set_troubled_replicas(model: &str, replicas: &[ReplicaView], vanished: usize) {
    let count = |condition: fn(&ReplicaView) -> bool| replicas.iter().filter(|replica| condition(replica)).count();
    let states = [
        ("loading", count(|replica| replica.is_loading() && !replica.has_failed())),
        ("failed", count(ReplicaView::has_failed)),
        ("lost", count(ReplicaView::is_unreached) + vanished),
    ];
    for (state, replicas) in states {
        gauge!("assay_gateway_replicas", "model" => model.to_owned(), "state" => state).set(replicas as f64);
    }

    let slow = count(|replica| replica.slowdown.is_some());
    gauge!("assay_gateway_slow_replicas", "model" => model.to_owned()).set(slow as f64);
}

/// Sets whether a ready replica gets no work for this reason.
pub(crate) fn set_idle(model: &str, replica: &str, reason: &str, is_idle: bool) {
    let labels = [("model", model.to_owned()), ("replica", replica.to_owned()), ("reason", reason.to_owned())];
    gauge!("assay_gateway_replica_idle", &labels).set(f64::from(is_idle));
}

/// Sets the number of workers that wait for a rank which another one holds.
pub(crate) fn set_duplicate_workers(count: usize) {
    gauge!("assay_gateway_duplicate_workers").set(count as f64);
}

/// Sets whether calls for a model wait for this reason.
pub(crate) fn set_wait_reason(model: &str, reason: v1::WaitReason, applies: bool) {
    gauge!("assay_gateway_wait_reason", "model" => model.to_owned(), "reason" => reason.word()).set(f64::from(applies));
}

/// Exports a warning, within an update of a `GaugeSet`.
pub(crate) fn set_warning(warning: &v1::Warning) {
    gauge!("assay_gateway_warning", "kind" => warning.kind().word(), "subject" => warning.subject.clone()).set(1);
}

/// Sets the generation that operators have promoted; 0 if there is none.
pub(crate) fn set_promoted(model: &str, generation: Option<u64>) {
    gauge!("assay_gateway_promoted_generation", "model" => model.to_owned()).set(generation.unwrap_or_default() as f64);
}

/// Sets the digest with which a reward is served, in place of the previous one.
pub(crate) fn set_reward_digest(model: &str, digest: &str, previous: Option<&str>) {
    for each in previous.into_iter().chain([digest]) {
        gauge!("assay_gateway_reward_digest", "model" => model.to_owned(), "digest" => each.to_owned())
            .set(f64::from(each == digest));
    }
}

/// Sets the gauges of a model's core.
pub(crate) fn set_core_stats(model: &str, stats: &CoreStats) {
    let model = &[("model", model.to_owned())];
    gauge!("assay_gateway_held_requests", model).set(stats.requests as f64);
    gauge!("assay_gateway_held_conversations", model).set(stats.conversations as f64);
    gauge!("assay_gateway_held_tokens", model).set(stats.tokens as f64);
    gauge!("assay_gateway_sent_tokens", model).set(stats.sent_tokens as f64);
    gauge!("assay_gateway_credits", model).set(stats.credits as f64);
    gauge!("assay_gateway_tokens_per_second", model).set(stats.tokens_per_second.unwrap_or_default());
    counter!("assay_gateway_retries_total", model).absolute(stats.retried);
    counter!("assay_gateway_moved_tokens_total", model).absolute(stats.moved_tokens);
    counter!("assay_gateway_discarded_answers_total", model).absolute(stats.discarded);
}

/// Sets the queue gauges of each tenant. Tenants with the same `label` are added up.
///
/// `previous` lists the labels that had a gauge; those that no longer wait are set to 0. Returns the labels that have a
/// gauge now.
pub(crate) fn set_backlogs(
    model: &str,
    label: impl Fn(&str) -> String,
    backlogs: &[TenantStatus],
    previous: Vec<String>,
) -> Vec<String> {
    let mut totals: Vec<TenantStatus> = Vec::new();
    for backlog in backlogs {
        let tenant = label(&backlog.tenant);
        match totals.iter_mut().find(|total| total.tenant == tenant) {
            Some(total) => {
                total.tokens += backlog.tokens;
                total.pieces += backlog.pieces;
                total.oldest_seconds = total.oldest_seconds.max(backlog.oldest_seconds);
            }
            None => totals.push(TenantStatus { tenant, ..backlog.clone() }),
        }
    }

    let idle = previous.into_iter().filter(|tenant| totals.iter().all(|total| total.tenant != *tenant));
    let zeros: Vec<_> = idle.map(|tenant| TenantStatus { tenant, ..TenantStatus::default() }).collect();

    for total in totals.iter().chain(&zeros) {
        let labels = [("model", model.to_owned()), ("tenant", total.tenant.clone())];
        for_tenant(&total.tenant, || {
            gauge!("assay_gateway_waiting_tokens", &labels).set(total.tokens as f64);
            gauge!("assay_gateway_waiting_pieces", &labels).set(total.pieces as f64);
            gauge!("assay_gateway_waiting_oldest_seconds", &labels).set(total.oldest_seconds);
        });
    }
    totals.into_iter().map(|total| total.tenant).collect()
}

/// Sets the fault that the registry has.
pub(crate) fn set_registry_fault(current: Option<discovery::Fault>) {
    use discovery::Fault::{DataLost, Full, Unreachable};
    for (fault, label) in [(Unreachable, "unreachable"), (Full, "full"), (DataLost, "data_lost")] {
        gauge!("assay_gateway_registry_fault", "fault" => label).set(u8::from(current == Some(fault)));
    }
}

/// Sets the number of valid and of broken keys.
pub(crate) fn set_keys(valid: usize, broken: usize) {
    gauge!("assay_gateway_keys").set(valid as f64);
    gauge!("assay_gateway_keys_broken").set(broken as f64);
}

/// Sets the gauges of a budget, within an update of a `GaugeSet`.
pub(crate) fn set_budget(budget: v1::BudgetStatus) {
    let labels = [("tenant", budget.tenant), ("key", budget.key)];
    gauge!("assay_gateway_budget_spent_tokens", &labels).set(budget.spent as f64);
    gauge!("assay_gateway_budget_remaining_tokens", &labels).set(budget.remaining as f64);
}

/// Counts a call that exceeded a limit of its key. `enforced` is false if it was let through.
pub(crate) fn count_limited(tenant: &str, limit: &str, enforced: bool) {
    let enforced = if enforced { "yes" } else { "no" };
    let labels = [("tenant", tenant.to_owned()), ("limit", limit.to_owned()), ("enforced", enforced.to_owned())];
    for_tenant(tenant, || counter!("assay_gateway_limited_total", &labels).increment(1));
}

/// Counts calls that are missing from the audit log.
pub(crate) fn count_unaudited(calls: u64) {
    counter!("assay_gateway_audit_lost_total").increment(calls);
}

/// Counts a call that was rejected for its key.
pub(crate) fn count_turned_away() {
    counter!("assay_gateway_turned_away_total").increment(1);
}

fn labels(owner: &Owner) -> [(&'static str, String); 2] {
    [("model", owner.model.clone()), ("tenant", owner.tenant.clone())]
}

fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "ok",
        Code::Cancelled => "cancelled",
        Code::InvalidArgument => "invalid_argument",
        Code::DeadlineExceeded => "deadline_exceeded",
        Code::NotFound => "not_found",
        Code::ResourceExhausted => "resource_exhausted",
        Code::Unavailable => "unavailable",
        Code::Internal => "internal",
        _ => "other",
    }
}
