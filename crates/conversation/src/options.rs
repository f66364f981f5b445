//! The options that change a conversation before a model reads it.
//!
//! Their comments are also the text of `--help`, of the settings and of the REST API's description.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::policy_format::PolicyTemplate;
use crate::{Guess, Guesses, ItemError, ItemErrorKind, PolicyFormat, TextKind, Unread};

/// The way in which conversations are read. An option that is not set has its default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(feature = "clap", derive(clap::Args))]
pub struct MessageOptions {
    /// Treatment of a system message that the chat template refuses: refuse (the default), join or drop.
    /// With omit, every system message is removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = SystemMessage::Join)]
    #[cfg_attr(feature = "clap", arg(long, value_name = "ACTION"))]
    pub system_message: Option<SystemMessage>,

    /// Treatment of the assistant's reasoning: keep (the default) or drop.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = Reasoning::Drop)]
    #[cfg_attr(feature = "clap", arg(long, value_name = "ACTION"))]
    pub reasoning: Option<Reasoning>,

    /// Treatment of a conversation with parts that do not reach the model, such as tool calls that the chat template
    /// leaves out: warn (the default) or refuse.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = UnreadAction::Refuse)]
    #[cfg_attr(feature = "clap", arg(long, value_name = "ACTION"))]
    pub unread: Option<UnreadAction>,

    /// Format of the policy's prompts and responses; by default auto, which guesses from their text.
    ///
    /// One of auto, literal, plain (User: and Assistant:), chatml (Qwen), llama-3, gemma, mistral, deepseek, glm and
    /// phi-3. With a named format, a response is one message, from which one end token and the padding are removed. Add
    /// ,turns for episodes, and ,end=TOKEN or ,pad=TOKEN for other tokens, as in `literal,end=<|endoftext|>`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", example = &"chatml")]
    #[cfg_attr(feature = "clap", arg(long, value_name = "FORMAT"))]
    pub policy_format: Option<PolicyFormat>,

    /// Read all of the model's special tokens as plain text, in every message and in a trainer's text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = true)]
    #[cfg_attr(feature = "clap", arg(long, num_args = 0, default_missing_value = "true"))]
    pub strict_special_tokens: Option<bool>,

    /// Treatment of a conversation whose reading is a guess, such as a prompt that is split into turns: warn (the
    /// default) or refuse.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = UnreadAction::Refuse)]
    #[cfg_attr(feature = "clap", arg(long, value_name = "ACTION"))]
    pub guesses: Option<UnreadAction>,

    /// Meaning of the lines of a rubric that is one string: criteria or text; by default the judge's file decides.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = RubricLines::Criteria)]
    #[cfg_attr(feature = "clap", arg(long, value_name = "MEANING"))]
    pub rubric_lines: Option<RubricLines>,
}

/// The options that decide how texts become messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// The policy's format.
    pub format: PolicyFormat,
    /// Split a response into turns only if the format says so, and never by a guess.
    pub keeps_responses_whole: bool,
    /// True if the reasoning is dropped later, so that it can stay in the text of a group's response until then.
    pub drops_reasoning: bool,
    /// True if a guess is an error, so that the reader of a table must not make one either.
    pub refuses_guesses: bool,
    /// True if the model reads only the response, so that a doubtful prompt needs no warning.
    pub skips_prompt: bool,
}

/// The meaning of the lines of a rubric that is one string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum RubricLines {
    /// Each line is a criterion, unless the string is a list or a scale of a known form.
    Criteria,
    /// All lines are the text of one criterion.
    Text,
}

/// The treatment of a system message that the chat template refuses. Only `omit` changes one that it shows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum SystemMessage {
    /// The conversation is an error.
    #[default]
    Refuse,
    /// The system text becomes a part of the adjacent user message, with an empty line between the two.
    Join,
    /// It is removed.
    Drop,
    /// Every system message is removed, also if the template would show it.
    Omit,
}

/// The treatment of the assistant's reasoning, in `<think>` blocks and in `reasoning_content`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum Reasoning {
    /// The chat template gets the reasoning, and decides whether the model reads it.
    #[default]
    Keep,
    /// Every assistant message loses its reasoning fields, and a block of reasoning at the start of its text.
    Drop,
}

/// The treatment of a conversation with unread parts, or with guesses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum UnreadAction {
    /// The conversation is scored, and its result lists the unread parts or guesses.
    #[default]
    Warn,
    /// The conversation gets no score.
    Refuse,
}

/// The side of a conversation that is truncated if it is too long.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum Truncate {
    /// A conversation that is too long is an error.
    #[default]
    None,
    /// Removes the oldest tokens but keeps the BOS token.
    #[serde(alias = "Left")]
    Left,
    /// Removes the newest tokens.
    #[serde(alias = "Right")]
    Right,
}

// === impl MessageOptions ===

impl MessageOptions {
    /// The values of the options that nobody sets.
    pub fn built_in() -> Self {
        Self {
            system_message: Some(SystemMessage::default()),
            reasoning: Some(Reasoning::default()),
            unread: Some(UnreadAction::default()),
            policy_format: Some(PolicyFormat::default()),
            strict_special_tokens: Some(false),
            guesses: Some(UnreadAction::default()),
            rubric_lines: None,
        }
    }

    /// Takes the options that are not set from `defaults`. Strict special tokens cannot be turned off.
    #[must_use]
    pub fn or(self, defaults: Self) -> Self {
        Self {
            system_message: self.system_message.or(defaults.system_message),
            reasoning: self.reasoning.or(defaults.reasoning),
            unread: self.unread.or(defaults.unread),
            policy_format: self.policy_format.or(defaults.policy_format),
            strict_special_tokens: self.strict_special_tokens.max(defaults.strict_special_tokens),
            guesses: self.guesses.or(defaults.guesses),
            rubric_lines: self.rubric_lines.or(defaults.rubric_lines),
        }
    }

    /// Returns the options as the headers of files store them: without defaults, and without strict special tokens,
    /// which have a field of their own.
    #[must_use]
    pub fn stored(self) -> Self {
        Self {
            system_message: unless_default(self.system_message),
            reasoning: unless_default(self.reasoning),
            unread: unless_default(self.unread),
            policy_format: unless_default(self.policy_format),
            strict_special_tokens: None,
            guesses: unless_default(self.guesses),
            rubric_lines: self.rubric_lines,
        }
    }

    /// True if special tokens in messages are read as plain text.
    pub fn is_strict(self) -> bool {
        self.strict_special_tokens == Some(true)
    }

    /// Returns the options of the reader.
    pub fn reading(self) -> ReadOptions {
        ReadOptions {
            format: self.policy_format.unwrap_or_default(),
            keeps_responses_whole: self.is_strict(),
            drops_reasoning: self.reasoning == Some(Reasoning::Drop),
            refuses_guesses: self.guesses == Some(UnreadAction::Refuse),
            skips_prompt: false,
        }
    }

    /// Checks the guesses of a conversation.
    ///
    /// # Errors
    /// If there are any, and these options refuse them.
    pub fn check_guesses(self, guesses: Guesses) -> Result<(), ItemError> {
        // any honest response can have these, so a refusal would punish it or end a run
        let refused = guesses - Guesses::from_iter([Guess::ResponseMarkup, Guess::CallText, Guess::OpenReasoning]);
        if !refused.is_empty() && self.guesses == Some(UnreadAction::Refuse) {
            return Err(ItemErrorKind::Guess(refused).into());
        }
        Ok(())
    }

    /// Returns the unread parts that a result names: all but those that these options ask to drop.
    ///
    /// # Errors
    /// If there are any, and these options refuse them.
    pub fn check_unread(self, mut unread: Unread) -> Result<Unread, ItemError> {
        if matches!(self.system_message, Some(SystemMessage::Drop | SystemMessage::Omit)) {
            unread = unread - TextKind::System.into();
        }
        if self.reasoning == Some(Reasoning::Drop) {
            unread = unread - Unread::from_iter([TextKind::Reasoning, TextKind::EarlierReasoning]);
        }

        let mut refused = unread - Unread::never_refused();
        if matches!(self.reading().format.template, Some(PolicyTemplate::Learned(_))) {
            refused = refused - Unread::ordinary_for_policies();
        }
        if !refused.is_empty() && self.unread == Some(UnreadAction::Refuse) {
            return Err(ItemErrorKind::Unread(refused).into());
        }
        Ok(unread)
    }
}

fn unless_default<T: Default + PartialEq>(option: Option<T>) -> Option<T> {
    option.filter(|value| *value != T::default())
}

// === impl ReadOptions ===

impl ReadOptions {
    /// Returns options under which no guess splits a response.
    #[must_use]
    pub fn with_whole_responses(self) -> Self {
        Self { keeps_responses_whole: true, ..self }
    }
}

impl From<PolicyFormat> for ReadOptions {
    fn from(format: PolicyFormat) -> Self {
        Self { format, ..Self::default() }
    }
}

// === impl Truncate ===

impl Truncate {
    /// Returns the name that options and files use.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Left => "left",
            Self::Right => "right",
        }
    }
}
