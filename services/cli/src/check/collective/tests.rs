//! Tests the search for other workers, and that closed ports count as reachable.

use super::*;
use crate::check::finding::Severity;
use crate::check::replicas::tests::rank;

#[test]
fn other_workers_of_the_replica_are_found() {
    let settings = ShardSettings {
        replica: "a".to_owned(),
        ranks: Some("0..1".parse().unwrap()),
        advertise: Some("192.0.2.1:7610".to_owned()),
        ..ShardSettings::default()
    };
    let ranks = [rank("a", 0), rank("a", 1), rank("b", 1)];

    assert_eq!(other_workers(&settings, &ranks), BTreeMap::from([("10.0.0.1", "10.0.0.1:7610")]));
    assert_eq!((host("[::1]:7610"), host("pod.set:7610")), ("::1", "pod.set"));

    // This address is reserved for documentation (RFC 5737), so no host has it.
    assert_eq!(check_bind(&settings, "192.0.2.1").unwrap().severity, Severity::Error);
    assert_eq!(check_bind(&settings, "127.0.0.1"), None);
    let follower = ShardSettings { ranks: Some("1..2".parse().unwrap()), ..settings };
    assert_eq!(check_bind(&follower, "192.0.2.1"), None);
}

#[tokio::test]
async fn a_host_counts_as_reachable_at_a_closed_port() {
    assert_eq!(check_random_ports("127.0.0.1").await, Finding::ok("127.0.0.1: ranks can reach it on any port"));
}
