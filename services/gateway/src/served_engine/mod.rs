//! An engine that computes a model in place of replicas: its settings, and the check of one of its URLs.

mod known_answers;
mod patience;

use std::time::Duration;

use completion::{Endpoint, Engine, Error, ExpectedModel};
use protocol::ReadoutKind;

pub use self::known_answers::{EngineProof, ModelTraits};
use self::patience::{when_room, within};

/// Maximum time for the answers for which an engine computes nothing.
const MAX_CONNECT_TIME: Duration = Duration::from_secs(30);

/// The engine of a served model.
pub struct ServedEngine {
    /// Its URLs. All have the same model.
    pub endpoints: Vec<Endpoint>,
    /// The model that they must have.
    pub expected: ExpectedModel,
    /// The kind of that model.
    pub task: EngineTask,
    /// The fingerprint of its scores.
    pub fingerprint: String,
    /// Maximum number of questions at one URL; by default as many as it computes at a time.
    pub window: Option<usize>,
    /// Maximum time of one attempt at a question.
    pub timeout: Duration,
}

/// The work of an engine.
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

    /// Checks the model and the tokenizer at a URL.
    pub(crate) async fn connect(&self, endpoint: &Endpoint) -> Result<Engine, Error> {
        within(self.timeout.min(MAX_CONNECT_TIME), Engine::connect(endpoint, &self.expected)).await
    }

    /// Checks the model and the tokenizer at a URL, that it computes, and the known answers of a reward model.
    ///
    /// # Errors
    /// With the reason why it cannot be used now.
    pub async fn check(&self, endpoint: &Endpoint) -> Result<Engine, Error> {
        let engine = self.connect(endpoint).await?;
        match self.known_answers() {
            Some(answers) => within(self.timeout, answers.check_all(&engine)).await?,
            None => self.probe(&engine, self.timeout).await?,
        }
        Ok(engine)
    }

    /// Checks one known answer of an engine that is in service. Its weights can change without an outage.
    pub(crate) async fn spot_check(&self, engine: &Engine, turn: usize) -> Result<(), Error> {
        let Some(answers) = self.known_answers() else { return Ok(()) };
        within(self.timeout, answers.check_one(engine, turn)).await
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
