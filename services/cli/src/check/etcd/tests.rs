//! Tests the findings for healthy and broken nodes.

use super::*;
use crate::check::finding::Mark;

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
    let found = nodes(&states);
    let marks: Vec<_> = found.iter().map(|finding| finding.mark).collect();
    assert_eq!(marks, [Mark::Ok, Mark::Ok, Mark::Wrong, Mark::Wrong, Mark::Wrong, Mark::Wrong]);
    assert!(found[5].hint.contains("`ca`") && !found[4].hint.contains("`ca`"), "{found:?}");
    let words = ["", "n1:2379: etcd 3.5.1", "NOSPACE", "a different cluster", "n4:2379: refused", "certificate"];
    assert!(found.iter().zip(words).all(|(finding, words)| finding.text.contains(words)), "{found:?}");
}

#[test]
fn a_database_that_is_nearly_full_is_a_warning() {
    let with = |size| {
        let state = NodeState { version: "3.6.8".to_owned(), size, quota: 2 << 30, ..NodeState::default() };
        nodes(&[("http://n:2379".to_owned(), Ok(state))]).remove(0)
    };
    let (small, large) = (with(40 << 20), with(1700 << 20));
    assert_eq!((small.mark, large.mark), (Mark::Ok, Mark::Warning));
    assert!(small.text.ends_with("its database uses 40 of 2048 MiB"), "{small:?}");
    assert!(large.hint.contains("--auto-compaction-retention"), "{large:?}");
}

#[test]
fn slow_writes_are_a_warning() {
    assert_eq!(written(Duration::from_millis(7)), Finding::ok("a write takes 7.0 ms"));
    assert_eq!(written(Duration::from_millis(300)).mark, Mark::Warning);
}
