//! The rule by which a trainer turns a conversation into tokens and reads its score. Each head has one. The crate
//! `prompt` applies it.

/// The start and the end of a conversation, and the token at which its score is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadRule {
    /// The rule for the BOS token.
    pub start: Start,
    /// The tokens after the rendered conversation.
    pub ending: Ending,
    /// The token at which the score is read.
    pub position: Position,
    /// True if a response has no score of its own, but is compared with the others to its prompt.
    pub compares_responses: bool,
    /// Templates that the trainer uses in place of the one that it saves.
    pub templates: &'static [TrainerTemplate],
}

/// The rule for the BOS token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// Exactly one, if the tokenizer adds one to texts.
    Tokenizer,
    /// None is added if the chat template writes none. Without a template, the tokenizer decides.
    TemplateOrTokenizer,
    /// None is added unless the chat template writes one.
    Template,
    /// Exactly two if both the chat template and the tokenizer add one. Otherwise the tokenizer decides.
    TemplateAndTokenizer,
    /// Exactly one, even if the tokenizer adds none.
    One,
    /// None is added, and none is removed.
    AsWritten,
}

/// The tokens after the rendered conversation. Token ids from a caller never get any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// None.
    AsRendered,
    /// EOS after the texts of a model without a chat template, unless they end with it.
    EosWithoutTemplate,
    /// Line ends at the end are removed. A space and EOS follow, unless the text then ends with EOS.
    SpaceAndEos,
    /// EOS takes the place of the last token.
    EosReplacesLast,
    /// The `reward_token_id` of config.json, unless the conversation ends with it.
    RewardToken,
}

/// The token at which the score is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The last token.
    Last,
    /// The last token that is not the padding token.
    BeforePadding,
    /// The last token with this text. Each of them ends a step, and has a score too.
    LastStep(&'static str),
}

/// A chat template that is part of a trainer. The trainer's changes to the tokenizer show that it was used.
#[derive(Debug, PartialEq, Eq)]
pub struct TrainerTemplate {
    /// The trainer's name for the template.
    pub name: &'static str,
    /// The EOS token of the saved tokenizer.
    pub eos: &'static str,
    /// A token that the trainer adds to the extra special tokens.
    pub stop_word: Option<&'static str>,
    /// The template, in Jinja.
    pub text: &'static str,
}

// === impl ReadRule ===

impl ReadRule {
    /// The rule of transformers' `...ForSequenceClassification`.
    pub const CLASSIFIER: Self = Self { position: Position::BeforePadding, ..Self::LAST_TOKEN };
    /// The rule of classes that find the last token by the attention mask.
    pub const LAST_TOKEN: Self = Self {
        start: Start::Tokenizer,
        ending: Ending::AsRendered,
        position: Position::Last,
        compares_responses: false,
        templates: &[],
    };
}

impl Default for ReadRule {
    fn default() -> Self {
        Self::CLASSIFIER
    }
}
