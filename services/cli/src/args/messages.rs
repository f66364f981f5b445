//! Flags for system messages, reasoning and unread parts, and their values in the protocol.

use clap::ValueEnum;
use conversation::{MessageOptions, Reasoning, SystemMessage, UnreadAction};
use proto::v1;

/// Handling of system messages, reasoning and unread parts.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(crate) struct MessageArgs {
    /// Treatment of a system message that the chat template refuses: join puts it before the first user message
    /// [default: refuse, or the gateway's setting]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(crate) system_message: Option<SystemMessageArg>,

    /// Treatment of the assistant's reasoning, in <think> blocks and in reasoning_content [default: keep, or the
    /// gateway's setting]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(crate) reasoning: Option<ReasoningArg>,

    /// Treatment of a conversation with parts that do not reach the model, such as tool calls that the chat template
    /// leaves out: warn scores it and names them [default: warn, or the gateway's setting]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(crate) unread: Option<UnreadArg>,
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
        let unread = self.unread.map(|choice| match choice {
            UnreadArg::Warn => UnreadAction::Warn,
            UnreadArg::Refuse => UnreadAction::Refuse,
        });
        MessageOptions { system_message, reasoning, unread }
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

        v1::Options {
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
    MessageOptions { system_message, reasoning, unread }
}
