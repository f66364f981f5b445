//! The options of a call, as a body, a URL and gRPC have them.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::options::RewardOptions;

/// The options of a call.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(deny_unknown_fields)]
pub struct RequestOptions {
    /// Name of the model or the reward. Not required if only one is served.
    pub model: Option<String>,
    /// The options that change the reward.
    #[serde(flatten)]
    pub reward: RewardOptions,
    /// Numbers of tokens after which scores are also read.
    pub step_positions: Option<Vec<u32>>,
    /// Waits until the served weights have this generation or a later one.
    pub min_generation: Option<u64>,
    /// Scores with the weights of this generation, whether or not they are served. With API keys, this needs the
    /// permission `manages_models`.
    pub generation: Option<u64>,
    /// Makes `tokenize` also return the text of each token.
    pub token_texts: Option<bool>,
}
