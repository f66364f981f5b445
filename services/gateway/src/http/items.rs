//! A query and the items that are joined to it, as in SGLang's `/v1/score` and vLLM's `/generative_scoring`.

use conversation::{Content, Input};

use crate::exchange::{Inputs, TextInput};
use crate::problem::Problem;
use crate::tokenizers::MEMORY_LIMIT;

/// A query and its items. Each is a text or token ids.
pub(super) struct QueryItems {
    pub(super) query: Option<Input>,
    pub(super) items: Vec<Input>,
    /// True if an item comes before the query.
    item_first: bool,
}

impl QueryItems {
    /// Converts the fields `query`, `items` and `item_first`.
    pub(super) fn new(query: Option<TextInput>, items: TextInput, item_first: bool) -> Result<Self, Problem> {
        let query = match query {
            None => None,
            Some(TextInput::List(list)) if list.is_empty() => None,
            Some(query) => {
                let several = |_| Problem::bad_request("query", "expected one text, or one list of token ids");
                let [query] = Inputs::from_text_input("query", query)?.list.try_into().map_err(several)?;
                Some(query)
            }
        };
        Ok(Self { query, items: Inputs::from_text_input("items", items)?.list, item_first })
    }

    /// Joins each item to the query.
    pub(super) fn join(self) -> Result<Inputs, Problem> {
        let Self { query, items, item_first } = self;
        let Some(query) = query else { return Ok(Inputs { list: items, field: "items", is_list: true }) };

        // each item gets a copy of the query, so a small body can need much memory
        let bytes = input_bytes(&query).saturating_mul(items.len());
        if bytes > MEMORY_LIMIT {
            return Err(Problem::too_large(bytes));
        }

        let join = |item| if item_first { concatenate(&item, &query) } else { concatenate(&query, &item) };
        let mixed =
            || Problem::bad_request("items", "expected the same type as the query: both text, or both token ids");
        let list = items.into_iter().map(join).collect::<Option<_>>().ok_or_else(mixed)?;
        Ok(Inputs { list, field: "items", is_list: true })
    }
}

fn input_bytes(input: &Input) -> usize {
    match &input.content {
        Content::Text(text) => text.len(),
        Content::TokenIds(ids) => size_of_val(&ids[..]),
        _ => 0,
    }
}

/// Concatenates two texts, or two lists of token ids; None for anything else.
fn concatenate(first: &Input, second: &Input) -> Option<Input> {
    match (&first.content, &second.content) {
        (Content::Text(first), Content::Text(second)) => Some(Input::text(format!("{first}{second}"))),
        (Content::TokenIds(first), Content::TokenIds(second)) => Some(Input::token_ids([&first[..], second].concat())),
        _ => None,
    }
}
