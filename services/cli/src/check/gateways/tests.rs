//! Tests the findings for the models of gateways.

use super::*;
use crate::check::finding::Severity;

fn status(ready: u32, fingerprint: &str, state: ReplicaState) -> GetStatusResponse {
    let model = ModelStatus {
        name: "m".to_owned(),
        fingerprint: fingerprint.to_owned(),
        replicas_ready: ready,
        ..ModelStatus::default()
    };
    let replica = ReplicaStatus {
        name: "a".to_owned(),
        model: "m".to_owned(),
        state: state.into(),
        reason: "refused".to_owned(),
        ..ReplicaStatus::default()
    };
    GetStatusResponse { models: vec![model], replicas: vec![replica], ..GetStatusResponse::default() }
}

#[test]
fn a_model_needs_a_replica_that_is_ready() {
    let judge = |ready, state| judge_models("gw", &status(ready, "f", state)).remove(0);
    assert_eq!(judge(1, ReplicaState::Ready), Finding::ok("gw: m: ready replicas: 1"));
    let degraded = judge(1, ReplicaState::Lost);
    assert!(degraded.severity == Severity::Warning && degraded.text.ends_with("; a is lost, refused"), "{degraded:?}");
    assert_eq!(judge(0, ReplicaState::Lost).severity, Severity::Error);
}

#[test]
fn gateways_serve_one_version() {
    let serves = |fingerprint| status(1, fingerprint, ReplicaState::Ready);
    assert_eq!(judge_versions(&[serves("f"), serves("f"), serves("")]), []);
    assert_eq!(judge_versions(&[serves("f"), serves("g")])[0].severity, Severity::Error);
}

#[test]
fn slow_replicas_duplicate_names_and_cut_off_gateways_are_named() {
    let mut status = status(0, "f", ReplicaState::Dialing);
    assert_eq!(judge_replica("gw", &status.replicas[0]), []);

    let replica = ReplicaStatus { slowdown: Some(9), duplicates: vec!["b:1".to_owned()], ..status.replicas[0].clone() };
    let findings = judge_replica("gw", &replica);
    assert!(findings[0].text.contains("9 times") && findings[1].text.contains("b:1"), "{findings:?}");

    let reason = WaitReason::CutOff.into();
    status.waits.push(proto::v1::Wait {
        model: "m".to_owned(),
        reason,
        message: "cut off".to_owned(),
        tenant: String::new(),
    });
    assert!(judge_models("gw", &status)[0].hint.starts_with("cut off"));
}
