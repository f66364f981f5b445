//! Tests the findings for leaders that accept a gateway, have too small steps, or refuse it.

use super::*;
use crate::check::finding::Severity;

#[test]
fn a_leader_must_accept_the_gateway_and_its_longest_conversation() {
    let welcome = ReplicaWelcome { protocol: 2, step_tokens: 8192, ..ReplicaWelcome::default() };
    let accepted = judge_leader("a", Ok(welcome.clone()), 8192);
    assert_eq!(accepted, Finding::ok("a: accepts this gateway, with protocol version 2"));

    let small_steps = judge_leader("a", Ok(welcome), 8193);
    assert!(
        small_steps.severity == Severity::Error
            && small_steps.text.contains("8192 tokens, but conversations may have 8193"),
        "{small_steps:?}"
    );

    let refused = judge_leader("a", Err("no common version".to_owned()), 1);
    assert!(refused.severity == Severity::Error && refused.text.ends_with(": no common version"), "{refused:?}");
}
