//! Tests the findings for leaders that accept a gateway, have too small steps, or refuse it.

use super::*;
use crate::check::finding::Severity;

#[test]
fn a_leader_must_accept_the_gateway_and_its_longest_conversation() {
    let welcome = ReplicaWelcome { protocol: 2, step_tokens: 8192, ..ReplicaWelcome::default() };
    let lengths = |max_length| LengthLimits::new(max_length, 40_000, 8192);
    let accepted = judge_leader("a", Ok(welcome.clone()), lengths(None));
    assert_eq!(accepted, Finding::ok("a: accepts this gateway, with protocol version 2"));

    let with_pool = ReplicaWelcome { max_tokens: 20_000, ..welcome.clone() };
    assert_eq!(judge_leader("a", Ok(with_pool.clone()), lengths(Some(20_000))), accepted);
    let small_pool = judge_leader("a", Ok(with_pool), lengths(Some(20_001)));
    assert!(small_pool.text.contains("its prefix cache holds 20000 tokens"), "{small_pool:?}");

    let small_steps = judge_leader("a", Ok(welcome), lengths(Some(8193)));
    assert!(
        small_steps.severity == Severity::Error
            && small_steps.text.contains("8192 tokens, but conversations may have 8193"),
        "{small_steps:?}"
    );

    let refused = judge_leader("a", Err("no common version".to_owned()), lengths(None));
    assert!(refused.severity == Severity::Error && refused.text.ends_with(": no common version"), "{refused:?}");
}
