//! Registry keys are parsed as they were created.

use super::*;

#[test]
fn registry_keys_round_trip() {
    assert_eq!(rank("a", 1), "replicas/a/ranks/1");
    assert_eq!(epoch("a"), format!("{}/epoch", replica("a")));
    assert_eq!(parse_key(&rank("a", 1)), Some(ReplicaKey::Rank { replica: "a", rank: 1 }));
    assert_eq!(parse_key(&epoch("a")), Some(ReplicaKey::Epoch { replica: "a" }));
    for other in [
        "replicas/a", "replicas/a/ranks", "replicas/a/ranks/x", "replicas/a/ranks/1/2", "nodes/a/ranks/1",
        "replicasa/epoch",
    ] {
        assert_eq!(parse_key(other), None, "{other}");
    }
}

#[test]
fn a_loaded_version_has_the_keys_that_the_last_release_uses() {
    assert_eq!(rank(&replica_of_version("a", 2), 1), "replicas/a+2/ranks/1");
    assert_eq!(epoch(&replica_of_version("a:m", 10)), "replicas/a:m+10/epoch");
}
