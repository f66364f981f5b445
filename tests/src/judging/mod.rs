//! Tests judges through commands and APIs.

mod judge_commands;
mod judge_dialects;
mod judge_quotes;
mod judges;
