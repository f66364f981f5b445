//! An engine that computes a model in place of replicas: its settings, and the check of one of its URLs.

mod known_answers;
mod patience;

use std::collections::BTreeMap;
use std::time::Duration;

use dispatch::TenantId;
use engine_client::{Endpoint, Engine, Error, ExpectedModel};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use protocol::ReadoutKind;
use tokio::time::{Instant, timeout};

pub(crate) use self::known_answers::Coverage;
pub use self::known_answers::{EngineProof, ModelTraits};
pub(crate) use self::patience::CHECK_PATIENCE;
use self::patience::{when_room, with_further_attempts, within};

/// Maximum time for the answers for which an engine computes nothing.
const MAX_CONNECT_TIME: Duration = Duration::from_secs(30);
/// Maximum time for its metrics. A check passes without them.
const MAX_METRICS_TIME: Duration = Duration::from_secs(5);

/// The engine of a served model.
#[derive(Clone)]
pub struct ServedEngine {
    /// Its URLs. All have the same model.
    pub endpoints: Vec<Endpoint>,
    /// The model that they must have.
    pub expected: ExpectedModel,
    /// The kind of that model.
    pub task: EngineTask,
    /// The fingerprint of its scores.
    pub fingerprint: String,
    /// Maximum number of questions at one URL; by default as many as keep it busy.
    pub window: Option<usize>,
    /// Maximum time of one attempt at a question.
    pub timeout: Duration,
    /// True if tenants may reuse each other's cached prefixes.
    pub shares_prefixes: bool,
    /// The URLs that have passed [`Self::check_all`], by their index. A gateway does not check them again.
    pub passed: BTreeMap<usize, PassedCheck>,
}

/// An engine that may get questions.
#[derive(Clone)]
pub struct PassedCheck {
    pub(crate) engine: Engine,
    /// Number of its data-parallel ranks, if it tells.
    pub(crate) data_parallel_size: Option<usize>,
    /// Its latest score for each known answer.
    pub(crate) scores: Vec<f32>,
    /// The duration of the check.
    pub(crate) time: Duration,
    /// The time that a spot check would take at the same speed.
    pub(crate) spot_time: Duration,
}

/// The work of an engine.
#[derive(Clone)]
pub enum EngineTask {
    /// It runs a language model, and returns the probabilities of labels.
    Judge,
    /// It runs a reward model, and returns the logit of its head.
    Classify(EngineProof),
}

impl ServedEngine {
    /// The start of a fingerprint whose bits are not promised.
    pub const FINGERPRINT_PREFIX: &str = "varying.";

    /// Returns the room that it needs after a question. A judge writes the token whose probabilities it returns.
    pub fn reserved_tokens(&self) -> usize {
        usize::from(matches!(self.task, EngineTask::Judge))
    }

    /// Returns the values that it reads of a question.
    pub(crate) fn readout_kind(&self) -> ReadoutKind {
        match self.task {
            EngineTask::Judge => ReadoutKind::Labels,
            EngineTask::Classify(_) => ReadoutKind::Score,
        }
    }

    /// Returns the known answers of a reward model.
    pub fn known_answers(&self) -> Option<&EngineProof> {
        match &self.task {
            EngineTask::Judge => None,
            EngineTask::Classify(answers) => Some(answers),
        }
    }

    /// Returns the value that keeps a tenant's prefixes apart. All gateways agree on it, and callers cannot choose it.
    pub(crate) fn cache_salt(&self, tenant: &TenantId) -> Option<String> {
        // vLLM refuses some characters that a name may have
        (!self.shares_prefixes).then(|| blake3::hash(tenant.as_str().as_bytes()).to_string())
    }

    /// Checks the model and the tokenizer at a URL.
    pub(crate) async fn connect(&self, endpoint: &Endpoint) -> Result<Engine, Error> {
        within(self.timeout.min(MAX_CONNECT_TIME), Engine::connect(endpoint, &self.expected)).await
    }

    /// Checks the model and the tokenizer at a URL, that it computes, and the known answers of a reward model.
    ///
    /// # Errors
    /// With the reason why it cannot be used now.
    pub async fn check(&self, endpoint: &Endpoint) -> Result<PassedCheck, Error> {
        self.check_with(endpoint, Coverage::Usual).await
    }

    /// Checks all URLs at the same time, and returns the errors by their index. One that hangs does not hold the others.
    pub async fn check_all(&mut self) -> BTreeMap<usize, Error> {
        let mut passed = BTreeMap::new();
        let mut errors = BTreeMap::new();
        let mut checks = FuturesUnordered::new();
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            let check = self.check(endpoint);
            checks.push(async move { (index, check.await) });
        }

        let mut limit = Duration::MAX;
        while let Ok(Some((index, result))) = timeout(limit, checks.next()).await {
            match result {
                Ok(check) => {
                    passed.insert(index, check);
                    limit = CHECK_PATIENCE;
                }
                Err(error) => drop(errors.insert(index, error)),
            }
        }
        drop(checks);
        self.passed = passed;
        errors
    }

    pub(crate) async fn check_with(&self, endpoint: &Endpoint, coverage: Coverage) -> Result<PassedCheck, Error> {
        let engine = self.connect(endpoint).await?;
        let data_parallel_size = timeout(MAX_METRICS_TIME, engine.data_parallel_size()).await.ok().flatten();

        let start = Instant::now();
        let scores = self.check_computing(&engine, coverage).await?;
        let time = start.elapsed();
        let spot_time = time.mul_f64(self.known_answers().map_or(0.0, |answers| answers.spot_share(coverage)));
        Ok(PassedCheck { engine, data_parallel_size, scores, time, spot_time })
    }

    /// Returns the scores of the known answers. A judge has none.
    async fn check_computing(&self, engine: &Engine, coverage: Coverage) -> Result<Vec<f32>, Error> {
        let Some(answers) = self.known_answers() else {
            return with_further_attempts(|| self.probe(engine, self.timeout)).await.map(|()| Vec::new());
        };
        let window = self.window.unwrap_or(usize::MAX).min(Coverage::Wide as usize);
        within(self.timeout, answers.check_all(engine, coverage, window)).await
    }

    /// Checks one known answer of an engine that is in service, and all if that one is odd. Its weights can change
    /// without an outage. Returns its latest scores.
    pub(crate) async fn spot_check(
        &self,
        passed: PassedCheck,
        turn: usize,
        patience: Duration,
    ) -> Result<Vec<f32>, Error> {
        let PassedCheck { engine, mut scores, .. } = passed;
        let Some(answers) = self.known_answers() else { return Ok(scores) };

        let index = turn % scores.len();
        match within(self.timeout, answers.check_one(&engine, index, patience)).await? {
            Some(score) => scores[index] = score,
            None => scores = self.check_computing(&engine, Coverage::Wide).await?,
        }
        Ok(scores)
    }

    /// Has an engine compute two tokens within a time.
    pub(crate) async fn probe(&self, engine: &Engine, limit: Duration) -> Result<(), Error> {
        let ids: Vec<u32> = self.expected.samples.iter().flat_map(|sample| &sample.ids).take(2).copied().collect();
        match self.task {
            EngineTask::Judge => within(limit, when_room(|| engine.read_labels(&ids, &ids))).await.map(drop),
            EngineTask::Classify(_) => within(limit, when_room(|| engine.read_score(&ids))).await.map(drop),
        }
    }
}
