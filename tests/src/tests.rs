//! The integration tests of the whole system. Each module covers one area.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test panics on the first failure and prints it"
)]

mod checkpoints;
mod cluster;
mod commands;
mod compatibility;
#[cfg(all(feature = "cuda", target_os = "linux"))]
mod gpu;
mod inputs;
mod judging;
mod numerics;
mod rewards;
mod serving;
mod slow;
mod support;
