//! Tests the findings for healthy and broken nodes.

use super::*;
use crate::check::finding::Severity;

#[test]
fn alarms_foreign_clusters_and_unreachable_nodes_are_errors() {
    let state = |cluster, alarms: &[&str]| {
        let alarms = alarms.iter().map(|alarm| (*alarm).to_owned()).collect();
        Ok(NodeState { version: "3.5.1".to_owned(), cluster, alarms, size: 3 << 20, quota: 2 << 30 })
    };
    let states = [
        Ok(NodeState::default()),
        state(7, &[]),
        state(7, &["alarm:NOSPACE"]),
        state(8, &[]),
        Err("refused".to_owned()),
        Err("invalid peer certificate".to_owned()),
    ];
    let states: Vec<_> = (0..).map(|number| format!("http://n{number}:2379")).zip(states).collect();

    let findings = judge_nodes(&states);
    let severities: Vec<_> = findings.iter().map(|finding| finding.severity).collect();
    assert_eq!(
        severities,
        [Severity::Ok, Severity::Ok, Severity::Error, Severity::Error, Severity::Error, Severity::Error]
    );
    assert!(findings[5].hint.contains("`ca`") && !findings[4].hint.contains("`ca`"), "{findings:?}");
    let words = ["", "n1:2379: etcd 3.5.1", "NOSPACE", "a different cluster", "n4:2379: refused", "certificate"];
    assert!(findings.iter().zip(words).all(|(finding, words)| finding.text.contains(words)), "{findings:?}");
}

#[test]
fn a_database_that_is_nearly_full_is_a_warning() {
    let judge_size = |size| {
        let state = NodeState { version: "3.6.8".to_owned(), size, quota: 2 << 30, ..NodeState::default() };
        judge_nodes(&[("http://n:2379".to_owned(), Ok(state))]).remove(0)
    };

    let small = judge_size(40 << 20);
    let large = judge_size(1700 << 20);
    assert_eq!((small.severity, large.severity), (Severity::Ok, Severity::Warning));
    assert!(small.text.ends_with("its database uses 40 of 2048 MiB"), "{small:?}");
    assert!(large.hint.contains("--auto-compaction-retention"), "{large:?}");
}

#[test]
fn slow_writes_are_a_warning() {
    assert_eq!(judge_write_latency(Duration::from_millis(7)), Finding::ok("a write takes 7.0 ms"));
    assert_eq!(judge_write_latency(Duration::from_millis(300)).severity, Severity::Warning);
}
