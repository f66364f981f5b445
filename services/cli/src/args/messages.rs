//! Flags for the way in which conversations are read, and their values in the protocol.

use clap::ValueEnum;
use conversation::{MessageOptions, PolicyFormat, ReadOptions, Reasoning, RubricLines, SystemMessage, UnreadAction};
use proto::v1;

/// The way in which conversations are read.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(crate) struct MessageArgs {
    /// Format of the policy's prompts and responses, so that nothing is guessed from their text [default: auto, or the
    /// gateway's setting]
    ///
    /// One of auto, literal, plain (User: and Assistant:), chatml (Qwen), llama-3, gemma, mistral, deepseek, glm and
    /// phi-3. A response is then one message, less one end token and its padding. Add ,turns for episodes, and
    /// ,end=TOKEN or ,pad=TOKEN for other tokens, as in 'literal,end=<|endoftext|>'.
    #[arg(long, value_name = "FORMAT")]
    pub(crate) policy_format: Option<PolicyFormat>,

    /// Read special tokens in the content of messages (a policy that writes <end_of_turn>) as plain text
    #[arg(long)]
    pub(crate) strict_special_tokens: bool,

    /// Treatment of a system message that the chat template refuses: join puts it before the first user message
    /// [default: refuse, or the gateway's setting]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(crate) system_message: Option<SystemMessageArg>,

    /// Treatment of the assistant's reasoning, in a leading <think> block and in reasoning_content [default: keep, or the
    /// gateway's setting]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(crate) reasoning: Option<ReasoningArg>,

    /// Treatment of a conversation with parts that do not reach the model, such as tool calls that the chat template
    /// leaves out: warn scores it and names them [default: warn, or the gateway's setting]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(crate) unread: Option<UnreadArg>,

    /// Treatment of a conversation whose reading is a guess, such as a prompt that is split into turns: warn scores it
    /// and names the guess [default: warn, or the gateway's setting]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(crate) guesses: Option<UnreadArg>,

    /// Meaning of the lines of a rubric that is one string: a criterion each, or the text of one [default: the
    /// gateway's setting, or that of the judge's file]
    #[arg(long, value_enum, value_name = "MEANING")]
    pub(crate) rubric_lines: Option<RubricLinesArg>,
}

/// [`RubricLines`] as a flag.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum RubricLinesArg {
    Criteria,
    Text,
}

/// [`SystemMessage`] as a flag.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum SystemMessageArg {
    Refuse,
    Join,
    Drop,
}

/// [`Reasoning`] as a flag.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ReasoningArg {
    Keep,
    Drop,
}

/// [`UnreadAction`] as a flag.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum UnreadArg {
    Warn,
    Refuse,
}

// === impl MessageArgs ===

impl MessageArgs {
    /// Returns the options of an encoder or a gateway.
    pub(crate) fn options(self) -> MessageOptions {
        let system_message = self.system_message.map(|choice| match choice {
            SystemMessageArg::Refuse => SystemMessage::Refuse,
            SystemMessageArg::Join => SystemMessage::Join,
            SystemMessageArg::Drop => SystemMessage::Drop,
        });
        let reasoning = self.reasoning.map(|choice| match choice {
            ReasoningArg::Keep => Reasoning::Keep,
            ReasoningArg::Drop => Reasoning::Drop,
        });
        let action = |choice| match choice {
            UnreadArg::Warn => UnreadAction::Warn,
            UnreadArg::Refuse => UnreadAction::Refuse,
        };
        let rubric_lines = self.rubric_lines.map(|choice| match choice {
            RubricLinesArg::Criteria => RubricLines::Criteria,
            RubricLinesArg::Text => RubricLines::Text,
        });

        MessageOptions {
            system_message,
            reasoning,
            unread: self.unread.map(action),
            policy_format: self.policy_format,
            strict_special_tokens: self.strict_special_tokens,
            guesses: self.guesses.map(action),
            rubric_lines,
        }
    }

    /// Returns the options of a request that has only these.
    pub(crate) fn request_options(self) -> v1::Options {
        let system_message = self.system_message.map(|choice| match choice {
            SystemMessageArg::Refuse => v1::SystemMessage::Refuse,
            SystemMessageArg::Join => v1::SystemMessage::Join,
            SystemMessageArg::Drop => v1::SystemMessage::Drop,
        });
        let reasoning = self.reasoning.map(|choice| match choice {
            ReasoningArg::Keep => v1::Reasoning::Keep,
            ReasoningArg::Drop => v1::Reasoning::Drop,
        });
        let unread = self.unread.map(|choice| match choice {
            UnreadArg::Warn => v1::UnreadAction::Warn,
            UnreadArg::Refuse => v1::UnreadAction::Refuse,
        });
        let guesses = self.guesses.map(|choice| match choice {
            UnreadArg::Warn => v1::GuessAction::Warn,
            UnreadArg::Refuse => v1::GuessAction::Refuse,
        });
        let rubric_lines = self.rubric_lines.map(|choice| match choice {
            RubricLinesArg::Criteria => v1::RubricLines::Criteria,
            RubricLinesArg::Text => v1::RubricLines::Text,
        });

        v1::Options {
            policy_format: self.policy_format.map(String::from).unwrap_or_default(),
            strict_special_tokens: self.strict_special_tokens,
            guesses: guesses.unwrap_or_default().into(),
            rubric_lines: rubric_lines.unwrap_or_default().into(),
            system_message: system_message.unwrap_or_default().into(),
            reasoning: reasoning.unwrap_or_default().into(),
            unread: unread.unwrap_or_default().into(),
            ..v1::Options::default()
        }
    }
}

/// Returns the options with which a client scores, as files store them: without defaults. They may be the gateway's.
pub(crate) fn stored_message_options(client: &client::Client) -> MessageOptions {
    let options = client.request_options();
    let system_message = match options.system_message() {
        v1::SystemMessage::Unspecified | v1::SystemMessage::Refuse => None,
        v1::SystemMessage::Join => Some(SystemMessage::Join),
        v1::SystemMessage::Drop => Some(SystemMessage::Drop),
    };
    let reasoning = (options.reasoning() == v1::Reasoning::Drop).then_some(Reasoning::Drop);
    let unread = (options.unread() == v1::UnreadAction::Refuse).then_some(UnreadAction::Refuse);
    let rubric_lines = match options.rubric_lines() {
        v1::RubricLines::Unspecified => None,
        v1::RubricLines::Criteria => Some(RubricLines::Criteria),
        v1::RubricLines::Text => Some(RubricLines::Text),
    };

    MessageOptions {
        system_message,
        reasoning,
        unread,
        policy_format: options.policy_format.parse().ok().filter(PolicyFormat::is_declared),
        // files have a field of their own for it
        strict_special_tokens: false,
        guesses: (options.guesses() == v1::GuessAction::Refuse).then_some(UnreadAction::Refuse),
        rubric_lines,
    }
}

/// Returns the options with which the client's gateway would read rows.
pub(crate) fn read_options(client: &client::Client) -> ReadOptions {
    let keeps_responses_whole = client.request_options().strict_special_tokens || client.model().compares_responses;
    ReadOptions { keeps_responses_whole, ..stored_message_options(client).reading() }
}
