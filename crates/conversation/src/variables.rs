//! The values that a chat template reads besides the messages: `tools`, `documents`, and the fields of
//! `chat_template_kwargs`. They are the arguments of these names of `apply_chat_template`, with their keys in order.

use std::sync::LazyLock;

use serde_json::{Map, Value};

use crate::{ItemError, ItemErrorKind};

/// The variables of a conversation. Empty lists and null values are absent, as in TRL's `RewardTrainer`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TemplateVariables {
    /// The values, under the names by which the template reads them. Boxed, because most inputs have none.
    values: Option<Box<Map<String, Value>>>,
}

static NO_VALUES: LazyLock<Map<String, Value>> = LazyLock::new(Map::new);

/// The fields of a row or an item that hold variables.
pub const VARIABLE_FIELDS: [&str; 3] = [TOOLS, DOCUMENTS, KWARGS];

/// The field with the definitions of tools.
pub const TOOLS: &str = "tools";
/// The field with documents.
pub const DOCUMENTS: &str = "documents";
/// The field with all other variables.
pub const KWARGS: &str = "chat_template_kwargs";

/// Parameters of `apply_chat_template`. They change what it does, and are not passed on as variables.
pub const RESERVED_NAMES: [&str; 17] = [
    "messages",
    "conversation",
    "conversations",
    TOOLS,
    DOCUMENTS,
    "chat_template",
    "add_generation_prompt",
    "continue_final_message",
    "tokenize",
    "sanitize_control_tokens",
    "padding",
    "truncation",
    "max_length",
    "return_tensors",
    "return_dict",
    "return_assistant_tokens_mask",
    "tokenizer_kwargs",
];

// === impl TemplateVariables ===

impl TemplateVariables {
    /// Creates variables from the values that the reader has checked.
    pub(crate) fn new(values: Map<String, Value>) -> Self {
        Self { values: if values.is_empty() { None } else { Some(Box::new(values)) } }
    }

    /// True if there are no variables.
    pub fn is_empty(&self) -> bool {
        self.values().is_empty()
    }

    /// Returns those of [`VARIABLE_FIELDS`] that have a value, as the columns of a row.
    pub fn to_columns(&self) -> Map<String, Value> {
        let (mut columns, kwargs): (Map<_, _>, Map<_, _>) =
            self.values().clone().into_iter().partition(|(name, _)| is_list_name(name));
        if !kwargs.is_empty() {
            columns.insert(KWARGS.to_owned(), Value::Object(kwargs));
        }
        columns
    }

    /// Returns the JSON text of each of [`VARIABLE_FIELDS`]; empty for one without a value.
    pub fn to_fields(&self) -> [String; 3] {
        let columns = self.to_columns();
        VARIABLE_FIELDS.map(|field| columns.get(field).map(Value::to_string).unwrap_or_default())
    }

    /// Returns the size in bytes of the variables as JSON.
    pub fn bytes(&self) -> usize {
        self.values().iter().map(|(name, value)| name.len() + value.to_string().len()).sum()
    }

    /// Returns the tools and the documents, by the name of their field.
    pub fn lists(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.values().iter().map(|(name, value)| (name.as_str(), value)).filter(|(name, _)| is_list_name(name))
    }

    /// Returns the fields of `chat_template_kwargs` alone.
    pub fn kwargs(&self) -> Self {
        let kwargs = self.values().iter().filter(|(name, _)| !is_list_name(name));
        Self::new(kwargs.map(|(name, value)| (name.clone(), value.clone())).collect())
    }

    /// Returns the variables without the definitions of tools.
    pub fn without_tools(&self) -> Self {
        let others = self.values().iter().filter(|(name, _)| *name != TOOLS);
        Self::new(others.map(|(name, value)| (name.clone(), value.clone())).collect())
    }

    /// Returns the values by the names that the template uses.
    pub fn values(&self) -> &Map<String, Value> {
        self.values.as_deref().unwrap_or(&NO_VALUES)
    }
}

/// True for the variables that are fields of their own, and not part of `chat_template_kwargs`.
pub fn is_list_name(name: &str) -> bool {
    [TOOLS, DOCUMENTS].contains(&name)
}

/// Returns the error for a variable that has no effect on the rendered text.
pub fn unread_error(name: &str) -> ItemError {
    const MAX_QUOTED_CHARS: usize = 80;

    if name == TOOLS {
        return ItemErrorKind::UnreadTools.into();
    }
    let name: String = name.chars().take(MAX_QUOTED_CHARS).collect();
    ItemErrorKind::UnreadVariable(if is_list_name(&name) { name } else { format!("{KWARGS}.{name}") }).into()
}
