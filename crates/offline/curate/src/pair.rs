//! A preference pair: a prompt, a better and a worse response, and the annotations of its data set.

use std::sync::Arc;

use conversation::{Guesses, Message, RUBRIC_FIELD, Role};
use serde::Serialize;
use serde_json::{Map, Value, json};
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
    pub chosen: PairResponse,
    /// The worse one.
    pub rejected: PairResponse,
    /// The columns that the chat template reads: `tools`, `documents` and `chat_template_kwargs`, if the row has them.
    pub variables: Map<String, Value>,
    /// The criteria for a judge, if the row has any.
    pub rubric: Option<Value>,
    /// The margin for the loss, if the row has one.
    pub margin: Option<f64>,
    /// The guesses behind its messages.
    pub guesses: Guesses,
}

/// A response of a pair.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum PairResponse {
    /// The text of one message.
    Text(String),
    /// Several messages, or one with other fields than its text.
    Messages(Vec<PairMessage>),
}

/// A message. The fields are in the order of the published data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PairMessage {
    /// Text of the message. It may be absent beside tool calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content: Option<String>,
    /// Role of the author.
    pub role: &'static str,
    /// All other fields, such as `tool_calls`.
    #[serde(flatten)]
    pub other_fields: Map<String, Value>,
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
    /// True if the row has a margin.
    pub has_margin: bool,
    /// A hash of the prompt and its variables.
    pub prompt: u128,
    /// A hash of the prompt, its variables, both responses and the rubric, which identifies the pair.
    pub id: u128,
}

// === impl PairMessage ===

impl PairMessage {
    /// Creates a message that has only a text.
    pub fn new(role: Role, content: String) -> Self {
        Self { content: Some(content), role: role.as_str(), other_fields: Map::new() }
    }
}

impl From<&Message> for PairMessage {
    fn from(message: &Message) -> Self {
        let mut other_fields = message.fields().clone();
        other_fields.shift_remove("role");
        let content = other_fields.shift_remove("content").map(|_| message.text().to_owned());
        Self { content, role: message.role().as_str(), other_fields }
    }
}

// === impl PairResponse ===

impl PairResponse {
    /// Creates a response from messages that end with the assistant's.
    pub(crate) fn from_messages(messages: &[Message]) -> Self {
        match messages {
            [message] if message.fields().keys().all(|name| name == "role" || name == "content") => {
                Self::Text(message.text().to_owned())
            }
            _ => Self::Messages(messages.iter().map(PairMessage::from).collect()),
        }
    }

    fn to_messages(&self) -> Vec<PairMessage> {
        match self {
            Self::Text(text) => vec![PairMessage::new(Role::Assistant, text.clone())],
            Self::Messages(messages) => messages.clone(),
        }
    }
}

// === impl PreferencePair ===

impl PreferencePair {
    /// Returns the first message of the user.
    pub fn first_turn(&self) -> &str {
        let message = self.prompt.iter().find(|message| message.role == "user");
        message.and_then(|message| message.content.as_deref()).unwrap_or_default()
    }

    /// Returns the pair as a line of the published format: two conversations and the source, then its variables.
    pub fn line(&self) -> String {
        let conversation = |response: &PairResponse| [self.prompt.clone(), response.to_messages()].concat();
        let chosen = conversation(&self.chosen);
        let rejected = conversation(&self.rejected);
        let mut row = json!({ "chosen": chosen, "rejected": rejected, "source": &*self.source });
        if let Some(margin) = self.margin {
            row["margin"] = margin.into();
        }
        self.line_with_variables(row)
    }

    /// Returns the pair as an input line for `assay score`. The output has the same id, and the score of the chosen
    /// response first.
    pub fn group(&self) -> String {
        let id = format!("{:032x}", self.id());
        self.line_with_variables(json!({ "id": id, "prompt": self.prompt, "responses": [self.chosen, self.rejected] }))
    }

    /// Returns the pair without its texts.
    pub fn summary(&self) -> PairSummary {
        let Self { source, category, rewards, prompt, .. } = self;
        let source = Arc::clone(source);
        let category = category.clone();
        PairSummary {
            source,
            category,
            rewards: *rewards,
            has_margin: self.margin.is_some(),
            prompt: self.hash_with_variables(prompt),
            id: self.id(),
        }
    }

    fn id(&self) -> u128 {
        let texts = (&self.prompt, &self.chosen, &self.rejected);
        match &self.rubric {
            Some(rubric) => self.hash_with_variables(&(texts, RUBRIC_FIELD, rubric)),
            None => self.hash_with_variables(&texts),
        }
    }

    fn line_with_variables(&self, mut row: Value) -> String {
        for (column, value) in &self.variables {
            row[column] = value.clone();
        }
        if let Some(rubric) = &self.rubric {
            row[RUBRIC_FIELD] = rubric.clone();
        }
        row.to_string()
    }

    fn hash_with_variables(&self, value: &impl Serialize) -> u128 {
        // stored scores have the ids of pairs without variables, so these must not change
        if self.variables.is_empty() { hash(value) } else { hash(&(value, &self.variables)) }
    }
}

/// Returns the first half of the SHA-256 of a value's JSON.
fn hash(value: &impl Serialize) -> u128 {
    let hash = Sha256::digest(json!(value).to_string());
    hash.iter().take(16).fold(0, |hash, byte| (hash << 8) | u128::from(*byte))
}
