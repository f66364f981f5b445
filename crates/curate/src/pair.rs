//! A preference pair: a prompt, a better and a worse response, and the annotations of its data set.

use std::sync::Arc;

use serde::Serialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};

/// A preference pair.
#[derive(Debug, Clone, PartialEq)]
pub struct PreferencePair {
    /// Name of the data set.
    pub source: Arc<str>,
    /// Category of the prompt, if the data set has one.
    pub category: Option<String>,
    /// The rewards of the row from a reward model, if the data set has them.
    pub rewards: Option<PairRewards>,
    /// The messages before the response.
    pub prompt: Vec<PairMessage>,
    /// The better response.
    pub chosen: String,
    /// The worse one.
    pub rejected: String,
}

/// A message. The fields are in the order of the published data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PairMessage {
    /// Text of the message.
    pub content: String,
    /// Role of the author.
    pub role: &'static str,
}

/// The rewards in a data set.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PairRewards {
    /// Mean reward of all responses in the row. There can be more than the two of the pair.
    pub mean: f64,
    /// Reward of the chosen response.
    pub chosen: f64,
    /// Reward of the rejected response.
    pub rejected: f64,
}

/// A pair without its texts. The texts of all pairs may not fit into memory.
#[derive(Debug, Clone, PartialEq)]
pub struct PairSummary {
    /// Name of the data set.
    pub source: Arc<str>,
    /// Category of the prompt, if the data set has one.
    pub category: Option<String>,
    /// The rewards of the row, if the data set has them.
    pub rewards: Option<PairRewards>,
    /// A hash of the prompt.
    pub prompt: u128,
    /// A hash of the prompt and both responses, which identifies the pair.
    pub id: u128,
}

// === impl PairMessage ===

impl PairMessage {
    /// Creates a message of the user.
    pub fn user(content: String) -> Self {
        Self { content, role: "user" }
    }
}

// === impl PreferencePair ===

impl PreferencePair {
    /// Returns the first message of the user.
    pub fn first_turn(&self) -> &str {
        self.prompt.iter().find(|message| message.role == "user").map_or("", |message| &message.content)
    }

    /// Returns the pair as a line of the published format: two conversations and the source.
    pub fn line(&self) -> String {
        let conversation = |response: &str| -> Vec<PairMessage> {
            let answer = PairMessage { content: response.to_owned(), role: "assistant" };
            self.prompt.iter().cloned().chain([answer]).collect()
        };
        json!({ "chosen": conversation(&self.chosen), "rejected": conversation(&self.rejected), "source": &*self.source }).to_string()
    }

    /// Returns the pair as an input line for `assay score`. The output has the same id, and the score of the chosen
    /// response first.
    pub fn group(&self) -> String {
        let id = format!("{:032x}", self.id());
        json!({ "id": id, "prompt": self.prompt, "responses": [self.chosen, self.rejected] }).to_string()
    }

    /// Returns the pair without its texts.
    pub fn summary(&self) -> PairSummary {
        let Self { source, category, rewards, prompt, .. } = self;
        let source = Arc::clone(source);
        let category = category.clone();
        PairSummary { source, category, rewards: *rewards, prompt: hash(prompt), id: self.id() }
    }

    fn id(&self) -> u128 {
        hash(&(&self.prompt, &self.chosen, &self.rejected))
    }
}

/// Returns the first half of the SHA-256 of a value's JSON.
fn hash(value: &impl Serialize) -> u128 {
    let hash = Sha256::digest(json!(value).to_string());
    hash.iter().take(16).fold(0, |hash, byte| (hash << 8) | u128::from(*byte))
}
