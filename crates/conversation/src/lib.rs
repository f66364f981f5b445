//! Conversations, and the reader that makes them from rows. The crate knows no tokenizer, no chat template of a reward
//! model, and no I/O.

mod doubt;
mod end_token;
mod error;
mod input;
mod options;
mod probe;
mod reader;
mod reasoning;
mod rendered;
mod role;
mod shape;
mod unread;
mod variables;

pub use doubt::Doubt;
pub use error::{ItemError, ItemErrorKind};
pub use input::{Content, Input, Message};
pub use options::{MessageOptions, Reasoning, SystemMessage, Truncate, UnreadAction};
pub use probe::{Omissions, Probe, shows_verbatim};
pub use reader::{
    COLUMN_NAMES, ColumnNames, Columns, Comparison, Conversations, JsonRow, OPTIONAL_COLUMNS, PAIR_ROLES, Placeholder,
    RUBRIC_FIELD, Record, find_column, find_rubric, find_rubric_in, format_fields, join_columns, placeholders,
    row_rubric, split_columns, split_elements, standard_name,
};
pub use reasoning::{REASONING_FIELDS, REASONING_TAGS, drop_reasoning};
pub use rendered::{is_rendered, parse_rendered, strip_turn_end, template_marker};
pub use role::Role;
pub use shape::NOT_UTF8;
pub use unread::{Part, Unread};
pub use variables::{
    DOCUMENTS, KWARGS, RESERVED_NAMES, TOOLS, TemplateVariables, VARIABLE_FIELDS, is_list_name, unread_error,
};
