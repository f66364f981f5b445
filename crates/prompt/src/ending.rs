//! Ends conversations as the trainer of a model does ([`architecture::Ending`]).

use std::borrow::Cow;
use std::fmt;

use architecture::Ending;

use crate::Error;
use crate::config::Config;
use crate::tokenizer::Tokenizer;

/// The token with which a trainer ends every conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinalToken {
    pub(crate) id: u32,
    token: String,
    ending: Ending,
}

// === impl FinalToken ===

impl FinalToken {
    /// Returns the final token of a model; `None` if conversations end as they are rendered.
    pub(crate) fn new(config: &Config, tokenizer: &Tokenizer) -> Result<Option<Self>, Error> {
        let ending = config.rule.ending;
        let id = match ending {
            Ending::AsRendered => None,
            Ending::RewardToken => config.model.reward_token_id,
            Ending::SpaceAndEos | Ending::EosWithoutTemplate | Ending::EosReplacesLast => {
                let eos_id = config.special_tokens.get("eos_token").and_then(|eos| tokenizer.token_id(eos));
                Some(eos_id.ok_or(Error::NoEosToken)?)
            }
        };
        Ok(id.map(|id| Self { id, token: tokenizer.token(id).unwrap_or_default(), ending }))
    }

    /// Returns true if it takes the place of a conversation's last token with this id, instead of following it.
    pub(crate) fn replaces(&self, last_id: u32) -> bool {
        last_id == self.id || self.ending == Ending::EosReplacesLast
    }

    /// Returns a rendered text with its ending. A reward token, and EOS in place of another token, change only the ids.
    pub(crate) fn append_to<'t>(&self, text: Cow<'t, str>) -> Cow<'t, str> {
        let (body, separator) = match self.ending {
            Ending::AsRendered | Ending::RewardToken | Ending::EosReplacesLast => return text,
            Ending::EosWithoutTemplate => (&*text, ""),
            Ending::SpaceAndEos => (text.trim_end_matches('\n'), " "),
        };

        if !body.ends_with(&self.token) {
            format!("{body}{separator}{}", self.token).into()
        } else if body.len() < text.len() {
            body.to_owned().into()
        } else {
            text
        }
    }
}

impl fmt::Display for FinalToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, token, ending } = self;
        match ending {
            Ending::SpaceAndEos => {
                write!(f, "line ends are removed, and a space and {token} ({id}) are appended unless it is last")
            }
            Ending::EosReplacesLast => write!(f, "{token} ({id}) replaces the last token"),
            _ => write!(f, "{token} ({id}) is appended unless it is last"),
        }
    }
}

#[cfg(test)]
mod tests;
