//! The texts of a conversation that a model reads. An encoder model should read what it was trained on, which few files
//! state.

use conversation::{Content, Input, Message, Role};

/// The user's choice of the texts that an encoder model reads of a conversation with messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncoderInput {
    /// The prompt and the response as a pair of texts, unless the model has a chat template.
    Pair,
    /// All messages as one text, with nothing between them, as in RewardBench.
    Joined,
    /// The last message alone.
    Response,
}

/// The way from messages to the texts that a model reads, as its files and the user's choice decide it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// The chat template writes one text. A decoder without a template reads no messages.
    Template,
    /// The prompt and the response are a pair of texts.
    Pair,
    /// The same, but only if the caller has sent a pair. Several labels may be those of entailment, which needs both
    /// texts, or of toxicity, where a rude prompt would hide a polite response.
    ExplicitPair,
    /// All messages are one text, with nothing between them.
    Joined,
    /// The same text, or a row's `text`, ends with EOS before the tokenizer's own end, as TRL's `RewardTrainer` has it.
    JoinedWithEos,
    /// The last message is the only text.
    Response,
}

/// The chat template of [`Layout::Joined`]. Fingerprints hash it.
pub(crate) const JOINED_TEMPLATE: &str = "{% for message in messages %}{{ message.content }}{% endfor %}";

impl Layout {
    /// Returns the layout that the user has chosen in place of any chat template.
    pub(crate) fn instead_of_template(choice: Option<EncoderInput>) -> Option<Self> {
        match choice? {
            EncoderInput::Pair => None,
            EncoderInput::Joined => Some(Self::Joined),
            EncoderInput::Response => Some(Self::Response),
        }
    }

    /// True if the model reads plain contents as a single text, so that it knows no markup of turns.
    pub(crate) fn is_plain_text(self) -> bool {
        matches!(self, Self::Joined | Self::JoinedWithEos | Self::Response)
    }
}

/// Replaces everything before the last message of each conversation by an empty question, so that it can cause no
/// error and no warning. A text and token ids have no such part.
pub(crate) fn without_prompt(input: &Input) -> Option<Input> {
    let question = Message::new(Role::User, "");
    let mut reduced = match &input.content {
        Content::Messages(messages) => Input::messages(vec![question, messages.last()?.clone()]),
        Content::Group { responses, .. } => Input::group(vec![question], responses.clone()),
        Content::Text(_) | Content::TokenIds(_) => return None,
    };
    reduced.guesses.clone_from(&input.guesses);
    Some(reduced)
}
