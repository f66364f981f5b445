//! Creates items, and counts their conversations, for clients and gateways alike.

use crate::v1::Item;
use crate::v1::item::Input;

impl Item {
    /// Returns the number of conversations, and so of results: one, or one for each response of a group.
    pub fn conversations(&self) -> usize {
        match &self.input {
            Some(Input::Group(group)) => group.responses.len().max(1),
            _ => 1,
        }
    }

    /// True if the item has tools, documents or other variables of the chat template.
    pub fn has_template_variables(&self) -> bool {
        !(self.tools.is_empty() && self.documents.is_empty() && self.chat_template_kwargs.is_empty())
    }
}

impl From<Input> for Item {
    fn from(input: Input) -> Self {
        Self { input: Some(input), ..Self::default() }
    }
}
