//! Runs hf-hub 1.x itself against the hub of our tests. docs/design/formats.md has the decision that rests on this.
//!
//! - `works` has the scenarios that hf-hub passes.
//! - `client_gaps` asserts the shortcomings of every request through hf-hub.
//! - `download_gaps` asserts those of its downloads into the cache.
//! - `xet_gaps` asserts those of its downloads through Xet.
//!
//! A test of a gap fails when hf-hub has mended it. Then see which code in crates/checkpoint/src/hub it can replace.

#![cfg(test)]

mod client_gaps;
mod download_gaps;
mod fixture;
#[expect(dead_code, reason = "not all faults are injected here")]
#[path = "../../servers/hub.rs"]
mod hub_server;
mod works;
mod xet_gaps;
