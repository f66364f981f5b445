//! The error of one conversation. It names the place in the input that caused it.

use crate::Guesses;
use crate::error_path::ErrorPath;
use crate::role::Role;
use crate::unread::Unread;

/// The reason why one conversation cannot be encoded, and the place. Other conversations of its group are not affected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}{kind}", path_prefix(path))]
pub struct ItemError {
    /// Place in the input, as in `messages[3].role`, `responses[1]` or `token_ids[7]`; empty for the whole input.
    pub path: ErrorPath,
    /// The problem at that place.
    pub kind: ItemErrorKind,
}

/// A problem with a conversation. Its text does not contain the place.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ItemErrorKind {
    /// A conversation or a prompt without messages.
    #[error("the conversation is empty")]
    EmptyConversation,
    /// An empty text, or a conversation that renders to an empty text.
    #[error("{0} is empty")]
    Empty(&'static str),
    /// An empty list of token ids.
    #[error("the list is empty")]
    NoTokenIds,
    /// A group without responses.
    #[error("the group has no responses")]
    NoResponses,
    /// A value of the wrong type.
    #[error("expected {expected}, found {found}")]
    Shape {
        /// Description of the expected value.
        expected: &'static str,
        /// Description of the actual value.
        found: String,
    },
    /// The columns of a row form no conversation. The message names them.
    #[error("{0}")]
    Row(String),
    /// A variable that the template leaves out, so that the score would not depend on it.
    #[error(
        "the chat template does not read {0}: remove it from the input, or use a template that does (--chat-template)"
    )]
    UnreadVariable(String),
    /// Tools that the template leaves out. Another template is no remedy, because the model was not trained with it.
    #[error(
        "the chat template does not read tools: name the policy (--policy, or policy in a reward file), so that they are \
         left out, or remove them from the input"
    )]
    UnreadTools,
    /// The template shows nothing of the prompt, the response or the criterion.
    #[error(
        "the chat template leaves out the {}, so the score would not depend on it: use a template that shows it \
         (--chat-template)",
        .0.names().join(" and the ")
    )]
    Lost(Unread),
    /// Parts of the input do not reach the model, and the options refuse that.
    #[error("{}; or set unread to warn", .0.describe())]
    Unread(Unread),
    /// The reading of the input is a guess, and the options refuse that.
    #[error("{}; or set guesses to warn", .0.describe())]
    Guess(Guesses),
    /// A name in `chat_template_kwargs` that is a parameter of `apply_chat_template`.
    #[error("{0} is a parameter of apply_chat_template, not a variable of the template: remove it from this object")]
    ReservedVariable(&'static str),
    /// Variables beside a rendered text or token ids, to which no template is applied.
    #[error("tools, documents and chat_template_kwargs need messages: text and token ids are not rendered")]
    VariablesWithoutMessages,
    /// A rendered text has reasoning that is to be dropped.
    #[error(
        "reasoning cannot be dropped from a rendered text: give messages, add template=own to the address, or set \
         reasoning to keep"
    )]
    RenderedReasoning,
    /// A rendered text has a system message, and the options ask to omit it.
    #[error(
        "a system message cannot be omitted from a text that is scored as it is: give messages, or a prompt and a \
         response; over HTTP, template=own also helps"
    )]
    RenderedSystemMessage,
    /// A role that is none of [`Role::ALL`].
    #[error("unknown role {0:?}, expected one of {names}", names = Role::list_names())]
    UnknownRole(String),
    /// Content that is not text, such as null, a number or an image.
    #[error("content must be text, found {0}")]
    NotText(String),
    /// The last message is not the assistant's, so there is nothing to score.
    #[error("the last turn must be the assistant's, but it is from {0}")]
    LastTurn(Role),
    /// The input is a list of messages, but the model has no chat template.
    #[error("the model has no chat template: give rendered text or token ids, or serve it with --chat-template")]
    NoTemplate,
    /// The input is a conversation, and nothing says which of its texts an encoder model should read.
    #[error(
        "the model's files do not say what it reads of a conversation: set encoder_input (--encoder-input) as in its \
         training, to response for toxicity or sentiment, to pair for entailment or relevance, or to joined"
    )]
    NoEncoderInput,
    /// The template refused the conversation with `raise_exception`.
    #[error("the chat template refuses the conversation: {0}")]
    Refused(String),
    /// The template refused the conversation, and accepts it without system messages.
    #[error(
        "the chat template refuses the conversation: {0}; set system_message (--system-message) to join, which adds \
         the system text to the adjacent user message, or to drop"
    )]
    SystemMessage(String),
    /// The same for a rendered prompt, to which the policy's template may have added the system message.
    #[error(
        "the chat template refuses the conversation: {0}; if your data has no system message, the policy's template has \
         added one: name the policy (--policy, or policy in a reward file), or set system_message (--system-message) to \
         drop; for a system message of your own, set it to join, which adds its text to the adjacent user message"
    )]
    PolicySystemMessage(String),
    /// The template failed on this conversation, or exceeded its limits.
    #[error("the chat template failed: {0}")]
    TemplateFailed(String),
    /// A rendered text cannot be parsed back into messages.
    #[error("the text cannot be parsed into messages: {0}")]
    Rendered(String),
    /// The text cannot be tokenized.
    #[error("the text cannot be tokenized: {0}")]
    Tokenizer(String),
    /// The conversation has more tokens than the limit allows, and truncation is off or would leave nothing.
    #[error("at least {tokens} tokens exceed the limit of {limit}")]
    TooLong {
        /// Number of tokens, including the BOS token. A lower bound: a long text is not read in full.
        tokens: usize,
        /// The limit in tokens.
        limit: usize,
    },
    /// A run of text without a place to split it is too long for the tokenizer.
    #[error("a part of {bytes} bytes cannot be split, the limit is {limit}: shorten the text")]
    Unsplittable {
        /// Length of the run.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The request was cancelled.
    #[error("the request was cancelled")]
    Cancelled,
    /// A token id without an embedding in the model.
    #[error("token id {id} is outside the vocabulary of {vocab_size}")]
    TokenId {
        /// The token id.
        id: u32,
        /// Size of the vocabulary: valid ids are lower.
        vocab_size: u32,
    },
    /// The model scores reasoning steps, and the conversation has none.
    #[error("the conversation has no step: end each step with {0}")]
    NoStep(String),
    /// The model's head also reads the prompt, and the conversation has no tokens that start a response.
    #[error(
        "the model reads the prompt before the assistant's response, but the conversation has no tokens that start a \
         response"
    )]
    NoResponse,
    /// A score is to be read at a position that the conversation does not have.
    #[error("cannot read a score after {position} tokens, the conversation has {tokens}")]
    Position {
        /// Number of tokens before the position.
        position: u32,
        /// Number of tokens of the conversation.
        tokens: usize,
    },
    /// An encoder model cannot do what is asked for.
    #[error("an encoder model reads a pair of texts and gives one score: leave out {0}, or use a decoder")]
    NotForPairs(&'static str),
    /// An engine cannot return the scores of steps or tokens.
    #[error(
        "an engine gives one score for a conversation: leave out the steps, or serve the model with Assay's replicas"
    )]
    StepsAtEngine,
    /// The reward head only compares responses, and cannot do what is asked for. The text is the advice.
    #[error("the model compares responses, and has no score for one alone: {0}")]
    NotForPreferences(&'static str),
    /// The first text has the token at which an encoder model takes the second to begin.
    #[error(
        "the prompt, the query or the only text contains the separator token, which this model takes for the end of the \
         first text: remove it there and from any chat template, and give a pair as a prompt and a response; or set \
         strict_special_tokens"
    )]
    SeparatorInFirstText,
    /// The responses of a row are not one input, and the model compares them.
    #[error(
        "the model compares the responses of a row, but they do not form one group: each must be valid and one message \
         of plain text"
    )]
    IncompleteGroup,
    /// A rubric is missing or invalid, or the judge cannot ask it.
    #[error("{0}")]
    Rubric(String),
    /// A label is not exactly one token in its place.
    #[error("{0}")]
    Label(String),
    /// A rubric exceeds a limit on criteria, labels or questions.
    #[error("{0}")]
    TooManyQuestions(String),
    /// The item takes more memory or time than one item may.
    #[error("{0}")]
    TooLarge(String),
    /// Strict mode is on, but the tokenizer produces this special token from plain text too.
    #[error("the special token {0:?} inside content cannot be encoded as plain text by this tokenizer")]
    Strict(String),
}

// === impl ItemErrorKind ===

impl ItemErrorKind {
    /// Adds the place in the input.
    pub fn at(self, path: impl Into<ErrorPath>) -> ItemError {
        ItemError { path: path.into(), kind: self }
    }
}

impl From<ItemErrorKind> for ItemError {
    fn from(fault: ItemErrorKind) -> Self {
        fault.at("")
    }
}

fn path_prefix(path: &ErrorPath) -> String {
    if path.is_empty() { String::new() } else { format!("{path}: ") }
}
