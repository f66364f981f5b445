//! Selects the token at which a score is read ([`architecture::Position`]).
//!
//! Transformers' classifier reads the last token that is not padding. If a conversation ends with that token, its score
//! is read at the token before. This happens with Llama 3 if the trainer padded with `<|eot_id|>`.

use std::fmt;

use architecture::{Ending, Position};

use crate::Error;
use crate::config::Config;
use crate::steps::Steps;
use crate::tokenizer::Tokenizer;

/// The rule that selects the token at which scores and features are read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Pooling {
    /// The last token.
    #[default]
    Last,
    /// The first token. An encoder model reads all others from there.
    First,
    /// The last token that is not the padding token.
    BeforePadding {
        /// Id of the padding token.
        id: u32,
        /// Its text.
        token: String,
        /// The field and the file that name it.
        origin: &'static str,
    },
    /// The last token that ends a step.
    LastStep {
        /// Id of the token that ends a step.
        id: u32,
        /// Its text.
        token: String,
    },
}

// === impl Pooling ===

impl Pooling {
    /// Creates the rule of a model.
    pub(crate) fn new(config: &Config, tokenizer: &Tokenizer) -> Result<Self, Error> {
        Ok(match config.rule.position {
            _ if config.model.family.is_some() => Self::First,
            Position::LastStep(token) => Self::LastStep {
                id: tokenizer.token_id(token).ok_or(Error::NoStepToken(token))?,
                token: token.to_owned(),
            },
            // a reward token is never padding
            Position::BeforePadding if config.rule.ending != Ending::RewardToken => {
                Self::before_padding(config, tokenizer)
            }
            Position::BeforePadding | Position::Last => Self::Last,
        })
    }

    fn before_padding(config: &Config, tokenizer: &Tokenizer) -> Self {
        let (id, origin) = match config.adapter_pad_token() {
            Some(token) => (tokenizer.token_id(token), "the pad_token of the adapter's tokenizer_config.json"),
            None => (config.model.pad_token_id, "the pad_token_id of config.json"),
        };
        id.map_or(Self::Last, |id| Self::BeforePadding { id, token: tokenizer.token(id).unwrap_or_default(), origin })
    }

    /// Returns the positions that are read without being asked for.
    pub fn steps(&self) -> Steps {
        match self {
            Self::LastStep { id, .. } => Steps::After(*id),
            _ => Steps::None,
        }
    }

    /// Returns the ids up to the token at which the score is read. Decoders are causal, so later tokens cannot change
    /// the score. If all ids are padding, returns the first. An encoder model needs all ids.
    pub fn ids_to_read<'a>(&self, ids: &'a [u32]) -> &'a [u32] {
        let read_index = match self {
            Self::First | Self::Last => None,
            Self::BeforePadding { id: pad_id, .. } => Some(ids.iter().rposition(|id| id != pad_id).unwrap_or_default()),
            Self::LastStep { id: step_id, .. } => ids.iter().rposition(|id| id == step_id),
        };
        read_index.and_then(|read_index| ids.get(..=read_index)).unwrap_or(ids)
    }
}

impl fmt::Display for Pooling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::First => f.write_str("at the first token"),
            Self::Last => f.write_str("at the last token"),
            Self::BeforePadding { id, token, origin } => {
                write!(f, "at the last token that is not {token} ({id}), {origin}")
            }
            Self::LastStep { id, token } => write!(f, "at each {token} ({id}), which ends a step"),
        }
    }
}

#[cfg(test)]
mod tests;
