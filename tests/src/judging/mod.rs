//! Tests judges through commands and APIs.

mod engine_faults;
mod engines;
mod judge_commands;
mod judge_dialects;
mod judge_quotes;
mod judges;
