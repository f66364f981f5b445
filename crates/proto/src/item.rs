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
}

impl From<Input> for Item {
    fn from(input: Input) -> Self {
        Self { input: Some(input), ..Self::default() }
    }
}
