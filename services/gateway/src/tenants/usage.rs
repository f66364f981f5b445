//! Usage by tenant and model. Totals cover the time since the gateway has started. Score statistics cover only the last
//! minutes, so that they show a change soon.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proto::v1;
use tokio::time::Instant;

use super::statistics::{ScoreHistogram, ScoreMoments};
use crate::metrics::{self, Owner};

/// The usage of all tenants.
pub(super) struct UsageTable {
    started_at: Instant,
    rows: Mutex<BTreeMap<UsageKey, TenantUsage>>,
}

/// The result of one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestUsage<'a> {
    pub(crate) scored: &'a [ScoredConversation<'a>],
    /// Number of conversations without a score.
    pub(crate) failed: u64,
}

/// A conversation that has a score.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScoredConversation<'a> {
    pub(crate) score: f32,
    /// Number of tokens that were scored.
    pub(crate) tokens: u32,
    /// Number of tokens that were computed for it alone.
    pub(crate) computed_tokens: u32,
    pub(crate) truncated: bool,
    pub(crate) generation: u64,
    pub(crate) fingerprint: &'a str,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct UsageKey {
    /// The tenant's label in metrics.
    tenant: String,
    model: String,
}

/// The usage of one model by one tenant.
#[derive(Debug, Default)]
struct TenantUsage {
    scores: u64,
    tokens: u64,
    computed_tokens: u64,
    failed: u64,

    /// Number of the current period, counted from the start of the gateway.
    period: u64,
    current: PeriodScores,
    previous: PeriodScores,
    metrics_updated_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct PeriodScores {
    moments: ScoreMoments,
    histogram: ScoreHistogram,
}

/// Length of a period. Statistics cover the current one and the previous one.
const STATISTICS_PERIOD: Duration = Duration::from_secs(600);
/// Minimum time between two updates of a tenant's statistics in the metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(1);

// === impl UsageTable ===

impl UsageTable {
    pub(super) fn new() -> Self {
        Self { started_at: Instant::now(), rows: Mutex::default() }
    }

    /// Records the result of a request.
    pub(super) fn record(&self, owner: &Owner, request: RequestUsage<'_>) {
        let period = self.current_period();
        let mut rows = self.lock();
        let usage = rows.entry(UsageKey { tenant: owner.tenant.clone(), model: owner.model.clone() }).or_default();

        usage.advance(period);
        usage.failed += request.failed;
        for conversation in request.scored {
            usage.add(conversation);
        }

        if usage.metrics_updated_at.is_none_or(|updated_at| updated_at.elapsed() >= METRICS_INTERVAL) {
            usage.metrics_updated_at = Some(Instant::now());
            metrics::set_score_spread(owner, &usage.recent_moments().to_spread());
        }
    }

    /// Returns the usage of all tenants.
    pub(super) fn snapshot(&self) -> Vec<v1::Usage> {
        let period = self.current_period();

        let mut snapshot = Vec::new();
        for (key, usage) in self.lock().iter_mut() {
            usage.advance(period);
            snapshot.push(v1::Usage {
                tenant: key.tenant.clone(),
                model: key.model.clone(),
                scores: usage.scores,
                tokens: usage.tokens,
                computed_tokens: usage.computed_tokens,
                failed: usage.failed,
                lately: Some(usage.recent_spread()),
            });
        }
        snapshot
    }

    fn current_period(&self) -> u64 {
        self.started_at.elapsed().as_secs() / STATISTICS_PERIOD.as_secs()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<UsageKey, TenantUsage>> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl TenantUsage ===

impl TenantUsage {
    /// Starts a new period if the current one is over.
    fn advance(&mut self, period: u64) {
        match period.saturating_sub(self.period) {
            0 => {}
            1 => self.previous = mem::take(&mut self.current),
            _ => {
                self.previous = PeriodScores::default();
                self.current = PeriodScores::default();
            }
        }
        self.period = period;
    }

    fn add(&mut self, conversation: &ScoredConversation<'_>) {
        self.scores += 1;
        self.tokens += u64::from(conversation.tokens);
        self.computed_tokens += u64::from(conversation.computed_tokens);

        let moments = ScoreMoments::single(conversation.score, conversation.tokens, conversation.truncated);
        self.current.moments = self.current.moments.merge(moments);
        self.current.histogram.add(conversation.score);
    }

    fn recent_moments(&self) -> ScoreMoments {
        self.previous.moments.merge(self.current.moments)
    }

    fn recent_spread(&self) -> v1::ScoreSpread {
        let (histogram, histogram_from) = self.previous.histogram.merge(&self.current.histogram).trimmed();
        v1::ScoreSpread { histogram, histogram_from, ..self.recent_moments().to_spread() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::statistics::BIN_COUNT;

    fn scored(score: f32, tokens: u32) -> ScoredConversation<'static> {
        ScoredConversation { score, tokens, computed_tokens: 1, truncated: false, generation: 1, fingerprint: "f" }
    }

    #[tokio::test(start_paused = true)]
    async fn use_is_kept_and_the_spread_is_of_the_last_minutes() {
        let table = UsageTable::new();
        let owner = Owner { model: "m".to_owned(), tenant: "lab".to_owned() };
        let usage = || table.snapshot().remove(0);
        let spread = || usage().lately.unwrap();

        table.record(&owner, RequestUsage { scored: &[scored(1.0, 10), scored(3.0, 20)], failed: 1 });
        assert_eq!((usage().scores, usage().tokens, usage().computed_tokens, usage().failed), (2, 30, 2, 1));
        assert_eq!((spread().mean, spread().deviation, spread().length_correlation), (2.0, 1.0, 1.0));
        assert_eq!((spread().histogram, spread().histogram_from), (vec![1, 0, 1], 1));

        tokio::time::advance(STATISTICS_PERIOD).await;
        assert_eq!(spread().scores, 2);

        tokio::time::advance(STATISTICS_PERIOD).await;
        assert_eq!(spread().scores, 0);
        assert_eq!(usage().scores, 2);

        // Extreme scores fall into the outermost bins.
        table.record(&owner, RequestUsage { scored: &[scored(-1e30, 1), scored(1e30, 1)], failed: 0 });
        assert_eq!((spread().histogram.len(), spread().histogram_from), (BIN_COUNT, -64));
    }
}
