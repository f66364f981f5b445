//! The reasons why a policy cannot be used.

use conversation::ItemErrorKind;

const REMEDY: &str =
    "leave the policy out, and set policy_format (plain for labels such as User:) or have the trainer send messages";

/// A problem with a policy, or with a reward for it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The policy is a base model. The text is its EOS token.
    #[error(
        "it has no chat template: in its place, set policy_format to \"literal,end={0}\" for bare prompts, or to \
         \"plain,end={0}\" for labels such as User:"
    )]
    NoTemplate(String),
    /// The template is invalid, or fails on a question.
    #[error("its chat template fails: {0}; {REMEDY}")]
    Template(String),
    /// The template loops for too long, or has too many variables to try.
    #[error("its chat template takes too long to learn, because of its loops or its many variables: {REMEDY}")]
    TooMuchWork,
    /// The template leaves out a text, or writes nothing between two turns.
    #[error("its chat template does not show a question and its answer as separate texts: {REMEDY}")]
    NoTurns,
    /// The text after the policy's name is invalid.
    #[error("{0}")]
    Modifiers(String),
    /// A rollout is not read as its messages.
    #[error("a {rollout} rollout would be read as {found:?}, and not as {expected:?}: {REMEDY}")]
    Misread {
        /// The kind of rollout.
        rollout: &'static str,
        /// The texts of the reading.
        found: Vec<String>,
        /// Those of the messages.
        expected: Vec<String>,
    },
    /// An honest rollout would get no score.
    #[error("an honest {0} rollout would get no score: {1}")]
    Refused(&'static str, ItemErrorKind),
    /// The options change the tokens of an honest rollout.
    #[error(
        "an honest {0} rollout would get other tokens than its messages: set reasoning to drop, or switch off strict_special_tokens"
    )]
    OtherTokens(&'static str),
}
