//! The rules for the tokens that the tokenizer itself adds at the start and at the end of a text.

use std::fmt;

use architecture::Start;

use crate::Error;
use crate::config::Config;

/// The rule for the token at the start of a text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BosRule {
    /// The ids start with exactly one of this token, whatever the template wrote.
    One {
        /// Id of the token.
        id: u32,
        /// Text of the token.
        token: String,
        /// Origin of the rule.
        reason: BosReason,
    },
    /// The ids start with exactly two of this token: the tokenizer's and the template's.
    Two {
        /// Id of the token.
        id: u32,
        /// Text of the token.
        token: String,
    },
    /// Nothing is added or removed.
    None,
}

/// The reason for a BOS rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BosReason {
    /// The post-processor of tokenizer.json prepends the token.
    PostProcessor,
    /// `add_bos_token` in tokenizer_config.json is true.
    AddBosToken,
    /// The setting `bos` asks for it.
    Setting,
}

/// The tokens that end a plain text, exactly once. Messages get none, because their template writes its own end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndRule {
    pub(crate) ids: Vec<u32>,
    pub(super) tokens: Vec<String>,
}

// === impl BosRule ===

impl BosRule {
    /// Returns the rule for the tokens that the post-processor prepends, or else for the BOS token that the
    /// configuration asks for.
    pub(super) fn new(
        tokenizer: &tokenizers::Tokenizer,
        prepended: Vec<(u32, String)>,
        config: &Config,
    ) -> Result<Self, Error> {
        if config.rule.start == Start::AsWritten {
            return Ok(Self::None);
        }
        if prepended.len() > 1 {
            return Err(Error::Prefix { count: prepended.len() });
        }

        if let Some((id, token)) = prepended.into_iter().next() {
            if config.add_bos_token == Some(false) {
                tracing::warn!(
                    "add_bos_token is false, but the post-processor in tokenizer.json adds a BOS token and takes precedence"
                );
            }
            if config.rule.start == Start::TemplateAndTokenizer {
                return Ok(Self::Two { id, token });
            }
            return Ok(Self::One { id, token, reason: BosReason::PostProcessor });
        }

        let reason = if config.add_bos_token == Some(true) {
            BosReason::AddBosToken
        } else if config.rule.start == Start::One {
            BosReason::Setting
        } else {
            return Ok(Self::None);
        };
        let token = config.special_tokens.get("bos_token").ok_or(Error::NoBosToken)?;
        let id = tokenizer.token_to_id(token).ok_or(Error::NoBosToken)?;
        Ok(Self::One { id, token: token.to_owned(), reason })
    }

    /// Returns the id of the BOS token, and the number of them with which the ids start.
    pub(crate) fn id_and_count(&self) -> Option<(u32, usize)> {
        match *self {
            Self::One { id, .. } => Some((id, 1)),
            Self::Two { id, .. } => Some((id, 2)),
            Self::None => None,
        }
    }
}

impl fmt::Display for BosRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One { id, token, reason: BosReason::PostProcessor } => {
                write!(f, "exactly one {token} ({id}): the tokenizer's post-processor puts it in front")
            }
            Self::One { id, token, reason: BosReason::AddBosToken } => {
                write!(f, "exactly one {token} ({id}): add_bos_token is set")
            }
            Self::One { id, token, reason: BosReason::Setting } => write!(f, "exactly one {token} ({id}): --bos one"),
            Self::Two { id, token } => write!(f, "exactly two {token} ({id}): the tokenizer's and the template's"),
            Self::None => f.write_str("none is added or removed"),
        }
    }
}

// === impl EndRule ===

impl EndRule {
    pub(super) fn new(appended: Vec<(u32, String)>) -> Self {
        let (ids, tokens) = appended.into_iter().unzip();
        Self { ids, tokens }
    }
}

impl fmt::Display for EndRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.ids.is_empty() {
            return f.write_str("none: the tokenizer adds no token by itself");
        }

        f.write_str("exactly one")?;
        self.tokens.iter().zip(&self.ids).try_for_each(|(token, id)| write!(f, " {token} ({id})"))?;
        f.write_str(" behind a text, none behind messages: the tokenizer's post-processor puts it there")
    }
}
