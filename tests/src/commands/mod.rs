//! Tests the commands of `assay` as users run them.

mod chain;
mod client;
mod conventions;
mod decontaminate;
mod demo;
mod device;
mod eval_compare;
mod folders;
mod inspect;
mod parts;
mod score;
mod select;
mod select_exact;
mod stats;
mod stream;
mod token_scores;
mod up;
mod up_commands;
mod up_start;
mod winners;
