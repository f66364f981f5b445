//! The client of an *engine*: a server of vLLM or llama.cpp that runs a model. Token ids go in. Token ids, the
//! probabilities of labels or the score of a reward model come out.
//!
//! ```text
//! Endpoint + ExpectedModel --connect--> Engine --generate, read_labels, read_score--> checked values
//! ```
//!
//! - Every answer has a limit on its size, and is checked against its request. No missing value is filled in.
//! - Dropping a call closes its connection, which ends the engine's work on it.
//! - Queues, timeouts and retries are the caller's.

mod answer;
mod endpoint;
mod engine;
mod error;
mod llama_cpp;
mod vllm;

pub use self::answer::Completion;
pub use self::endpoint::Endpoint;
pub use self::engine::{Engine, ExpectedModel, TokenizedSample};
pub use self::error::{EndpointError, Error};

#[cfg(test)]
mod tests;
