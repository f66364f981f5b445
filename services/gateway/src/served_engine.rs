//! An engine that computes a judge in place of replicas: its settings, and the check of one of its URLs.

use std::time::Duration;

use completion::{Endpoint, Engine, Error, ExpectedModel};
use tokio::time::{sleep, timeout};

/// Maximum time for the answers for which an engine computes nothing.
const MAX_CONNECT_TIME: Duration = Duration::from_secs(30);
/// Time after which a check asks a full engine again.
const BUSY_PAUSE: Duration = Duration::from_millis(500);

/// The engine of a served model.
pub struct ServedEngine {
    /// Its URLs. All have the same model.
    pub endpoints: Vec<Endpoint>,
    /// The model that they must have.
    pub expected: ExpectedModel,
    /// The fingerprint of its scores.
    pub fingerprint: String,
    /// Maximum number of questions at one URL; by default as many as it computes at a time.
    pub window: Option<usize>,
    /// Maximum time of one attempt at a question.
    pub timeout: Duration,
}

impl ServedEngine {
    /// The start of a fingerprint whose bits are not promised.
    pub const FINGERPRINT_PREFIX: &str = "varying.";
    /// The room that an engine needs after a question, for the token whose probabilities it returns.
    pub const LABEL_TOKENS: usize = 1;

    /// Checks the model and the tokenizer at a URL.
    pub(crate) async fn connect(&self, endpoint: &Endpoint) -> Result<Engine, Error> {
        let limit = self.timeout.min(MAX_CONNECT_TIME);
        timeout(limit, Engine::connect(endpoint, &self.expected)).await.unwrap_or(Err(Error::Timeout(limit)))
    }

    /// Checks the model and the tokenizer at a URL, and that it returns the probabilities of any labels.
    ///
    /// # Errors
    /// With the reason why it cannot be used now.
    pub async fn check(&self, endpoint: &Endpoint) -> Result<Engine, Error> {
        let engine = self.connect(endpoint).await?;
        self.probe(&engine, self.timeout).await?;
        Ok(engine)
    }

    /// Has an engine compute two tokens within a time. A full engine is asked until it has room.
    pub(crate) async fn probe(&self, engine: &Engine, limit: Duration) -> Result<(), Error> {
        let ids: Vec<u32> = self.expected.samples.iter().flat_map(|sample| &sample.ids).take(2).copied().collect();
        let compute = async {
            loop {
                match engine.read_labels(&ids, &ids).await {
                    Err(Error::Busy(_)) => sleep(BUSY_PAUSE).await,
                    result => return result,
                }
            }
        };
        timeout(limit, compute).await.unwrap_or(Err(Error::Timeout(limit))).map(drop)
    }
}
