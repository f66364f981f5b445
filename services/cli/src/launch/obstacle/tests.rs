//! Tests when a wait for two replicas gives up, second by second.

use super::*;
use crate::launch::presence::NodeRecord;

/// Returns a node with one replica, whose file is `age` seconds old.
fn node(port: u16, state: NodeState, age: u64) -> SeenNode {
    let record = NodeRecord { state, ..NodeRecord::new(([127, 0, 0, 1], port).into(), 1) };
    SeenNode { record, age: Duration::from_secs(age) }
}

/// Returns a job with a healthy node and these.
fn job(others: impl IntoIterator<Item = SeenNode>) -> JobState {
    JobState { nodes: others.into_iter().chain([node(1, NodeState::Joined, 0)]).collect(), ..JobState::default() }
}

fn failure(join_timeout: Option<Duration>, state_at: impl Fn(u64) -> JobState) -> Option<(u64, String)> {
    let mut obstacles = Obstacles::new(2, join_timeout);
    (0..600).find_map(|second| Some((second, obstacles.observe(&state_at(second), Duration::from_secs(second))?)))
}

#[track_caller]
fn assert_fails_within_a_minute(words: &str, state_at: impl Fn(u64) -> JobState) {
    let (second, cause) = failure(None, state_at).unwrap();
    assert!(second < 60 && cause.contains(words), "{second}: {cause}");
}

#[test]
fn a_node_that_is_needed_and_gone_ends_the_wait() {
    for before in [0, 6, 60] {
        assert_fails_within_a_minute("is lost", |now| job([node(2, NodeState::Joined, before + now)]));
        assert_fails_within_a_minute("typo", |now| job([node(2, NodeState::Failed("typo".into()), before + now)]));
    }
    assert_fails_within_a_minute("shut down", |now| job([node(2, NodeState::Ended, now)]));
}

#[test]
fn a_missing_etcd_and_a_broken_replica_end_the_wait() {
    assert_fails_within_a_minute("cannot reach", |_| job([node(2, NodeState::Starting, 0)]));
    assert_fails_within_a_minute("etcd is gone", |now| {
        let host = node(3, NodeState::Joined, now);
        let etcd = Some(EtcdHost::new(&host.record, host.record.gateway));
        JobState { etcd, ..job([node(2, NodeState::Joined, 0), host]) }
    });
    assert_fails_within_a_minute("no weights", |_| JobState {
        broken_replicas: [("a".into(), "no weights".into())].into(),
        ..job([node(2, NodeState::Joined, 0)])
    });
}

#[test]
fn missing_nodes_end_only_a_wait_that_expects_them() {
    let after_earlier_runs = |now| job([node(2, NodeState::Ended, 1 + now), node(3, NodeState::Joined, 900 + now)]);
    assert_eq!(failure(None, after_earlier_runs), None);
    assert_eq!(failure(Some(Duration::from_secs(50)), after_earlier_runs).unwrap().0, 50);
}

#[test]
fn a_long_load_a_spare_node_and_short_stalls_are_no_obstacles() {
    let join_timeout = Some(Duration::from_secs(50));
    assert_eq!(
        failure(join_timeout, |now| job([node(2, NodeState::Joined, 0), node(3, NodeState::Joined, now)])),
        None
    );
    assert_eq!(failure(join_timeout, |now| job([node(2, NodeState::Joined, now % 25)])), None);
}
