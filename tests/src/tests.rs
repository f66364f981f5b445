//! The integration tests of the whole system. Each module covers one area.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test panics on the first failure and prints it"
)]

mod adapter_folders;
mod adapters;
mod assay;
mod authority;
mod bits;
mod broken_model;
mod browser;
mod canary;
mod checksums;
mod client;
mod cluster;
mod content;
mod cross_encoders;
mod curate;
mod decontaminate;
mod demo;
mod device;
mod disk;
mod encoder_models;
mod engine;
mod eval;
mod exactness;
mod features;
mod fingerprints;
mod fit;
mod folder;
mod golden;
#[cfg(all(feature = "cuda", target_os = "linux"))]
mod gpu;
mod heads;
mod hub;
mod imports;
mod inspect;
mod judge_commands;
mod judge_dialects;
mod judge_quotes;
mod judges;
mod known_answers;
mod language;
mod language_head;
mod long_conversations;
mod long_rows;
mod markers;
mod memory;
mod models;
mod normalization;
mod page;
mod preferences;
mod prefix_bits;
mod prefix_pool;
mod prefix_routing;
mod published_files;
mod read_positions;
mod read_rules;
mod replica;
mod reused_tokens;
mod rollouts;
mod rows;
mod score;
mod stats;
mod steps;
mod stored_runs;
mod stream;
mod surface;
mod tenants;
mod tidy;
mod token_scores;
mod tools;
mod train;
mod trained;
mod trained_by_others;
mod trainers;
mod trial;
mod tuples;
mod up;
mod up_commands;
mod up_start;
mod winners;
mod worker;
mod yarn;
