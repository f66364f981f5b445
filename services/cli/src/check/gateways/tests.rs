//! Tests the findings for the models of gateways.

use proto::v1::{ModelStatus, ReplicaStatus};

use super::*;
use crate::check::finding::Mark;

fn status(ready: u32, fingerprint: &str, state: ReplicaState) -> GetStatusResponse {
    let (name, fingerprint) = ("m".to_owned(), fingerprint.to_owned());
    let model = ModelStatus { name: name.clone(), fingerprint, replicas_ready: ready, ..ModelStatus::default() };
    let (state, reason) = (state.into(), "refused".to_owned());
    let replica = ReplicaStatus { name: "a".to_owned(), model: name, state, reason, ..ReplicaStatus::default() };
    GetStatusResponse { models: vec![model], replicas: vec![replica], ..GetStatusResponse::default() }
}

#[test]
fn a_model_needs_a_replica_that_is_ready() {
    let judged = |ready, state| models("gw", &status(ready, "f", state)).remove(0);
    assert_eq!(judged(1, ReplicaState::Ready), Finding::ok("gw: m: ready replicas: 1"));
    let some = judged(1, ReplicaState::Lost);
    assert!(some.mark == Mark::Warning && some.text.ends_with("; a is lost, refused"), "{some:?}");
    assert_eq!(judged(0, ReplicaState::Lost).mark, Mark::Wrong);
}

#[test]
fn gateways_serve_one_version() {
    let serves = |fingerprint| status(1, fingerprint, ReplicaState::Ready);
    assert_eq!(versions(&[serves("f"), serves("f"), serves("")]), []);
    assert_eq!(versions(&[serves("f"), serves("g")])[0].mark, Mark::Wrong);
}
