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
    /// Returns the final token of a model; None if conversations end as they are rendered.
    pub(crate) fn of(config: &Config, tokenizer: &Tokenizer) -> Result<Option<Self>, Error> {
        let ending = config.rule.ending;
        let id = match ending {
            Ending::AsRendered => None,
            Ending::RewardToken => config.model.reward_token_id,
            Ending::SpaceAndEos | Ending::EosWithoutTemplate => {
                Some(config.named("eos_token").and_then(|eos| tokenizer.id(eos)).ok_or(Error::NoEosToken)?)
            }
        };
        Ok(id.map(|id| Self { id, token: tokenizer.token(id).unwrap_or_default(), ending }))
    }

    /// Returns a rendered text with its ending. A reward token is no part of the text: it is added to the ids.
    pub(crate) fn end<'t>(&self, text: Cow<'t, str>) -> Cow<'t, str> {
        let (kept, separator) = match self.ending {
            Ending::AsRendered | Ending::RewardToken => return text,
            Ending::EosWithoutTemplate => (&*text, ""),
            Ending::SpaceAndEos => (text.trim_end_matches('\n'), " "),
        };
        match kept.ends_with(&self.token) {
            true if kept.len() == text.len() => text,
            true => kept.to_owned().into(),
            false => format!("{kept}{separator}{}", self.token).into(),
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
            _ => write!(f, "{token} ({id}) is appended unless it is last"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_end_with_eos_as_in_their_trainer() {
        for (ending, text, ended) in [
            (Ending::SpaceAndEos, "four</s>", "four</s>"),
            (Ending::SpaceAndEos, "four</s>\n\n", "four</s>"),
            (Ending::SpaceAndEos, "four<end_of_turn>\n", "four<end_of_turn> </s>"),
            (Ending::SpaceAndEos, "four ", "four  </s>"),
            (Ending::EosWithoutTemplate, "four\n", "four\n</s>"),
            (Ending::EosWithoutTemplate, "four</s>", "four</s>"),
            (Ending::RewardToken, "four\n", "four\n"),
        ] {
            assert_eq!(FinalToken { id: 2, token: "</s>".to_owned(), ending }.end(text.into()), ended);
        }
    }
}
