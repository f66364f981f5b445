//! The start of a conversation that a row has in columns of its own: `system` and `history`.

use serde_json::Value;

use super::block::read_text;
use super::column::RowColumns;
use super::messages::is_message;
use super::row::Record;
use super::tools::parse_nested;
use crate::{ItemError, Message, Role};

/// The system text and the earlier turns of a row's conversations.
pub(super) struct Preamble {
    system: String,
    pub(super) history: Vec<Message>,
}

impl Preamble {
    pub(super) fn read(columns: &RowColumns<'_, impl Record>) -> Result<Self, ItemError> {
        let system = match columns.optional("system")? {
            text @ (Value::String(_) | Value::Array(_)) => read_text(columns.column("system"), &text)?,
            _ => String::new(),
        };

        let history = match parse_nested(columns.optional("history")?) {
            Value::Null => Vec::new(),
            list if is_message(&list[0]) => Message::list_from_json(columns.column("history"), list)?,
            // anything but questions with their answers is left over, and named as unread
            other => {
                let pairs: Vec<[String; 2]> = serde_json::from_value(other).unwrap_or_default();
                let roles = [Role::User, Role::Assistant].into_iter().cycle();
                roles.zip(pairs.into_iter().flatten()).map(|(role, text)| Message::new(role, text)).collect()
            }
        };
        Ok(Self { system, history })
    }

    /// Puts both before the messages. Their own system message takes precedence, as in ms-swift and LLaMA-Factory.
    pub(super) fn prepend_to(&self, messages: &mut Vec<Message>) {
        let first_turn = messages.iter().take_while(|message| message.is_system()).count();
        if !messages.starts_with(&self.history) && !messages[first_turn..].starts_with(&self.history) {
            messages.splice(first_turn..first_turn, self.history.iter().cloned());
        }
        if !self.system.is_empty() && !messages.first().is_some_and(Message::is_system) {
            messages.insert(0, Message::new(Role::System, self.system.as_str()));
        }
    }
}
