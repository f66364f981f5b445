//! Comparison of a loaded version with the one that is served, on live traffic.
//!
//! Clients do not notice it: their answers are there before their conversations are scored again. This happens one
//! conversation at a time, for at most a tenth of the time, and not while requests wait for room at a replica. It costs
//! tenants nothing.
//!
//! Other samples are dropped. A queue of low priority would still delay requests behind a large step.

use std::sync::Arc;
use std::time::Duration;

use dispatch::{AdmissionError, Item, LaneId, ScoringRequest, TenantId};
use proto::v1::{self, ComparedConversation, ProblemCode as Code};
use protocol::{ReadoutKind, Weight};
use runtime::axum::http::HeaderMap;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::differences::ScoreDifferences;
use super::{Versions, observe};
use crate::problem::Problem;
use crate::runner::RequestError;
use crate::scoring::{Backend, ScoringService, ServedScore, TrafficSample, TrafficSamples, check_offered};
use crate::tenants::Account;

/// A running comparison.
struct LiveComparison {
    scoring: Arc<ScoringService>,
    model: Arc<Backend>,
    account: Account,
    /// The generation that is compared.
    generation: u64,
    /// The generation that was served at the start.
    served: u64,
    /// The dtypes of both generations.
    dtypes: [String; 2],
    /// Number of conversations after which it ends.
    max_conversations: u64,
    duration: Duration,
    samples: TrafficSamples,
    differences: ScoreDifferences,
    skipped: u64,
    failed: u64,
    /// Time before which no conversation is scored.
    rests_until: Instant,
}

/// The reason why a comparison ends early; empty if it does not.
type EndReason = String;

// defaults and limits of a comparison
const DEFAULT_SHARE: f64 = 0.05;
const DEFAULT_CONVERSATIONS: u64 = 1000;
const MAX_CONVERSATIONS: u64 = 1_000_000;
const DEFAULT_DURATION: Duration = Duration::from_secs(600);
const MAX_SECONDS: f64 = 24.0 * 3600.0;

/// Time to rest after a conversation, as a multiple of the time that it took.
const REST_FACTOR: u32 = 9;
/// Age at which a sample is dropped because the gateway is busy.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(10);
/// Time limit for the score of a conversation.
const SCORE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which a busy gateway is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The tenant in whose name replicas compute the scores.
const TENANT: &str = "assay models compare";

/// Returns a request of the gateway itself, for a generation that need not be served.
pub(super) fn trial_request(model: &Backend, generation: u64, adapter: Arc<str>, item: Item) -> ScoringRequest {
    let runner = &model.runner;
    ScoringRequest {
        id: runner.new_id(),
        tenant: TenantId::new(TENANT),
        weight: Weight::ONE,
        lane: LaneId(u64::MAX),
        is_row: false,
        stall_timeout: None,
        received: runner.time(Instant::now()),
        deadline: runner.time(Instant::now() + SCORE_TIMEOUT),
        traceparent: Arc::default(),
        adapter,
        generation: Some(generation),
        items: vec![item],
    }
}

// === impl Versions ===

impl Versions {
    /// Starts to compare a loaded version with the one that is served. The comparison so far can be read from the
    /// receiver. It ends when its limits are reached, or when the receiver is dropped.
    pub(crate) async fn compare(
        &self,
        headers: &HeaderMap,
        request: &v1::CompareVersionsRequest,
    ) -> Result<watch::Receiver<v1::VersionComparison>, Problem> {
        let v1::CompareVersionsRequest { ref model, generation, share, conversations, seconds } = *request;
        let (account, model) = self.authorize(headers, model)?;
        let share = if share == 0.0 { DEFAULT_SHARE } else { share };

        if !(share > 0.0 && share <= 1.0) {
            return Err(Problem::bad_request("share", "expected a share above 0 and at most 1"));
        }
        if !(0.0..=MAX_SECONDS).contains(&seconds) {
            return Err(Problem::bad_request("seconds", format!("expected at most {MAX_SECONDS}")));
        }
        if conversations > MAX_CONVERSATIONS {
            return Err(Problem::bad_request("conversations", format!("expected at most {MAX_CONVERSATIONS}")));
        }

        if !self.scoring.reward(&model.name)?.first_model().scorer.is_direct() {
            let message = "the versions of a judge or of a model that compares responses cannot be compared on its \
                           traffic: score your own rows with each generation";
            return Err(Problem::new(Code::OtherOutput, message));
        }
        let not_rankable =
            |_| Problem::new(Code::OtherOutput, "the model is served for its features, which cannot be ranked");
        check_offered(ReadoutKind::Score, &model.offered_kinds()).map_err(not_rankable)?;

        let served = model.runner.serving().version.map(|version| version.generation);
        let served = served.ok_or_else(|| Problem::new(Code::Unavailable, "no version is served yet"))?;
        if served == generation {
            let message = format!("{generation} is the served version: name another loaded version");
            return Err(Problem::bad_request("generation", message));
        }

        let versions = observe(&model).await.versions;
        // no replica reports a generation while it sleeps, restarts or has not begun to load, so ask the record too
        if !versions.contains_key(&generation)
            && self.read_record(&model).await.is_ok_and(|(_, record)| !record.expects(generation))
        {
            let message = format!("no version has the generation {generation}: `assay models list` shows them");
            return Err(Problem::bad_request("generation", message));
        }

        let already_running =
            || Problem::new(Code::Unavailable, "another comparison of this model is running on this gateway");
        let samples = model.sampler.start(share).ok_or_else(already_running)?;
        self.scoring.accounts.record_change(&account, &model.name, &format!("compare {generation}"));

        let comparison = LiveComparison {
            scoring: Arc::clone(&self.scoring),
            model,
            account,
            generation,
            served,
            dtypes: [generation, served]
                .map(|number| versions.get(&number).map(|it| it.dtype.clone()).unwrap_or_default()),
            max_conversations: if conversations == 0 { DEFAULT_CONVERSATIONS } else { conversations },
            duration: if seconds == 0.0 { DEFAULT_DURATION } else { Duration::from_secs_f64(seconds) },
            samples,
            differences: ScoreDifferences::default(),
            skipped: 0,
            failed: 0,
            rests_until: Instant::now(),
        };
        let (sender, receiver) = watch::channel(comparison.report(EndReason::new()));
        tokio::spawn(comparison.run(sender));
        Ok(receiver)
    }
}

// === impl LiveComparison ===

impl LiveComparison {
    /// Compares samples until the limits are reached, and reports the comparison after each.
    async fn run(mut self, reports: watch::Sender<v1::VersionComparison>) {
        let scoring = Arc::clone(&self.scoring);
        let deadline = Instant::now() + self.duration;

        let comparing = async {
            while self.differences.count() < self.max_conversations {
                let Some(sample) = self.samples.next().await else { break };
                if let Err(reason) = self.compare(sample).await {
                    return reason;
                }
                reports.send_replace(self.report(EndReason::new()));
            }
            EndReason::new()
        };

        let reason = tokio::select! {
            reason = comparing => reason,
            () = sleep_until(deadline) => EndReason::new(),
            () = reports.closed() => EndReason::new(),
            () = scoring.draining.cancelled() => "the gateway is shutting down".to_owned(),
        };
        reports.send_replace(self.report(reason));
    }

    /// Scores the conversations of a sample, and adds them to the comparison.
    async fn compare(&mut self, sample: TrafficSample) -> Result<(), EndReason> {
        let mut compared = Vec::with_capacity(sample.served.len());
        for (index, served) in sample.served.iter().enumerate() {
            if served.generation != self.served {
                return Err(format!("generation {} is served now", served.generation));
            }
            if !self.wait_until_idle(sample.taken_at).await {
                self.skipped += (sample.served.len() - index) as u64;
                break;
            }

            let start = Instant::now();
            match self.score(&sample, served).await? {
                Some(score) => compared.push(compared_conversation(&sample, served, score)),
                None => self.failed += 1,
            }
            self.rests_until = Instant::now() + REST_FACTOR * start.elapsed();
        }
        self.differences.add(compared, self.account.may_see(sample.tenant.as_str()));
        Ok(())
    }

    /// Waits until the rest is over and no request waits for a replica. Returns false if the sample has become too old.
    async fn wait_until_idle(&self, taken: Instant) -> bool {
        sleep_until(self.rests_until).await;
        loop {
            let observed = self.model.runner.watcher().observe().await;
            if observed.is_some_and(|observed| observed.stats.waiting_tokens == 0) {
                return true;
            }
            if taken.elapsed() > MAX_SAMPLE_AGE {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Scores a conversation with the compared version. Returns None if it has no score.
    async fn score(&self, sample: &TrafficSample, served: &ServedScore) -> Result<Option<f32>, EndReason> {
        let runner = &self.model.runner;
        let request = trial_request(&self.model, self.generation, Arc::default(), sample.item.select(&[served.index]));

        match runner.score_uncounted(request).await {
            Ok(outcomes) => {
                let computed = outcomes.into_iter().find_map(|outcome| outcome.result.ok());
                Ok(computed.map(|computed| served.score_place.resolve(computed).outputs.score))
            }
            Err(RequestError::Refused(AdmissionError::NotLoaded(generation))) => {
                Err(format!("no replica is ready with generation {generation}"))
            }
            Err(_) => Ok(None),
        }
    }

    fn report(&self, problem: EndReason) -> v1::VersionComparison {
        let [dtype, served_dtype] = self.dtypes.clone();
        v1::VersionComparison {
            dtype,
            served_dtype,
            generation: self.generation,
            served: self.served,
            skipped: self.skipped + self.samples.skipped(),
            failed: self.failed,
            problem,
            ..self.differences.comparison()
        }
    }
}

fn compared_conversation(sample: &TrafficSample, served: &ServedScore, compared: f32) -> ComparedConversation {
    let saturating_u32 = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    ComparedConversation {
        request: sample.request_id.to_string(),
        item: saturating_u32(served.request_item),
        conversation: saturating_u32(served.request_conversation),
        tenant: sample.tenant.as_str().to_owned(),
        tokens: u32::try_from(served.tokens).unwrap_or(u32::MAX),
        served: served.score,
        compared,
    }
}
