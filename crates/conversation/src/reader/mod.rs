//! The reader: turns the JSON of a row into conversations and a rubric. Files, the REST API and all dialects use it.
//!
//! Every format becomes the one that chat templates read, so rows with one meaning have the same tokens. A part of a
//! conversation that finds no place in it is refused, or named as [`Unread`](crate::Unread).
//!
//! | module | job |
//! |---|---|
//! | `row_reader` | the rule that turns a row into work for a model; start here |
//! | `names` | the tables of all names: columns, layouts, roles and blocks |
//! | `row`, `column` | split a row into its columns, and find the column for each name |
//! | `conversations`, `comparison`, `other_answers` | the kinds of rows |
//! | `row_prompt`, `response`, `rollout`, `preamble` | join the columns of a conversation |
//! | `messages`, `block`, `tools`, `server_tools`, `variables` | messages, their blocks, and other values for the template |
//! | `rubric`, `placeholders`, `holders` | find the criteria for a judge, and the other columns that it reads |
//! | `texts` | reads the texts of requests that have no rows |
//! | `scored` | finds the reading behind stored scores |
//! | `question` | finds the first question, also in a row without responses |
//! | `column_log` | logs which columns are read |
//! | `doubts` | warns of rows that are probably misread |
//! | `copies` | bounds the copies of a prompt |
//! | `leftovers` | names the columns that did not become a part of the conversations |

mod block;
mod column;
mod column_log;
mod comparison;
mod conversations;
mod copies;
mod doubts;
mod holders;
mod leftovers;
mod messages;
pub(crate) mod names;
mod other_answers;
mod placeholders;
mod preamble;
mod question;
mod response;
mod rollout;
mod row;
mod row_prompt;
mod row_reader;
mod rubric;
mod scored;
mod server_tools;
mod texts;
mod tools;
mod variables;

pub use self::column::ColumnNames;
pub use self::comparison::{Columns, Comparison};
pub use self::conversations::Conversations;
pub use self::holders::{
    find_column, find_column_in_any_case, findable_columns, is_column_at, replace_in_holder, spelling_of,
};
pub use self::names::{COLUMN_NAMES, OPTIONAL_COLUMNS, PAIR_ROLES, RUBRIC_FIELD, TRAINING_COLUMNS, standard_name};
pub use self::placeholders::{Placeholder, format_fields, placeholders};
pub use self::question::first_question;
pub use self::row::{JsonRow, Record, join_columns, split_columns, split_elements};
pub use self::row_reader::{ModelNeeds, RowReader};
pub use self::rubric::{find_rubric, find_rubric_in, row_rubric};
pub use self::scored::{OtherColumn, ScoredReading, StoredResult};
pub use self::texts::{find_response, split_rollout};

#[cfg(test)]
mod tests;
