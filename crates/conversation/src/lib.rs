//! Conversations, and the reader that makes them from rows. The crate knows no tokenizer, no chat template of a reward
//! model, and no I/O.
//!
//! **Structure comes from the caller.** Messages stay messages. With a declared [`PolicyFormat`], a response is one
//! message with its whole text, less one end token and its padding. Without one, the reader guesses from the text:
//!
//! - Each [`Guess`] is a value of the [`Input`], and reaches the result.
//! - Guessed turns come with a [fallback](Input::fallback), so that a guess causes no refusal.
//!
//! The reader does not know the model's template, because `assay score` reads its rows in the client. So the gateway
//! chooses between a guess and its fallback, by what the template accepts.

mod error;
mod error_path;
mod guess;
mod input;
mod name_set;
mod options;
mod policy;
mod policy_format;
mod probe;
mod reader;
mod reasoning;
mod rendered;
mod role;
mod rollout;
mod shape;
mod special_tokens;
mod unread;
mod variables;

/// The version of the rules by which rows become tokens. Raise it when a row that was accepted gets other tokens.
/// Digests then stay, and cached scores are computed again.
pub const READER_VERSION: u32 = 9;

pub use error::{ItemError, ItemErrorKind};
pub use error_path::ErrorPath;
pub use guess::{Guess, GuessLog, Guesses};
pub use input::{Content, Input, Message, ResponseStart};
pub use name_set::{NameSet, Named};
pub use options::{MessageOptions, ReadOptions, Reasoning, RubricLines, SystemMessage, Truncate, UnreadAction};
pub use policy::{
    CallNotation, DerivedLayouts, ParsedPrompt, Pattern, PatternMatch, Piece, Policy, PromptForm, PromptTools,
    ResponseForm, SampleRollout, Separator, Switch,
};
pub use policy_format::PolicyFormat;
pub use probe::{Omissions, Probe, find_question_end, shows_verbatim};
pub use reader::{
    COLUMN_NAMES, ColumnNames, Columns, Comparison, Conversations, JsonRow, ModelNeeds, OPTIONAL_COLUMNS, OtherColumn,
    PAIR_ROLES, Placeholder, RUBRIC_FIELD, Record, RowReader, ScoredReading, StoredResult, TRAINING_COLUMNS,
    find_column, find_column_in_any_case, find_response, find_rubric, find_rubric_in, findable_columns, first_question,
    format_fields, is_column_at, join_columns, placeholders, replace_in_holder, row_rubric, spelling_of, split_columns,
    split_elements, split_rollout, standard_name,
};
pub use reasoning::{ALL_REASONING_TAGS, EMPTY_REASONING, REASONING_FIELDS, REASONING_TAGS};
pub use rendered::{
    begins_known_prompt, declares_tools, has_labelled_answer, has_open_turn, has_several_answers, has_template,
    is_rendered, known_header, looks_like_turns, parse_rendered, stops_in_question, template_marker,
};
pub use role::Role;
pub use rollout::{Rollout, RolloutNotes, alternating_turns, drop_reasoning};
pub use shape::NOT_UTF8;
pub use special_tokens::{has_end_token, replace_markers, strip_response_end, strip_start_tokens};
pub use unread::{TextKind, Unread};
pub use variables::{
    DOCUMENTS, KWARGS, RESERVED_NAMES, TOOLS, TemplateVariables, VARIABLE_FIELDS, is_list_name, unread_error,
};
