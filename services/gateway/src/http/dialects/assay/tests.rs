//! Tests the JSON of a score.

use dispatch::{ComputedScore, ReplicaId};
use protocol::{Outputs, Stamp};

use super::*;

#[test]
fn scores_are_serialized_with_f32_digits() {
    let stamp = Stamp { generation: 1, epoch: 1, step: 1 };
    let outputs = Outputs { score: 0.1, ..Outputs::default() };
    let score = ComputedScore {
        critique: None,
        outputs,
        output_names: [].into(),
        offered_kinds: [protocol::ReadoutKind::Score].into(),
        reads: Box::default(),
        stamp,
        fingerprint: "f".into(),
        fingerprints: std::sync::Arc::default(),
        tokens: 2,
        reused_tokens: 0,
        replica: ReplicaId(0),
    };
    let answer = Answer { result: Ok(score), tokens: 3, truncated_from: 9, ..Answer::failed(Problem::internal()) };

    let text = serde_json::to_string(&ConversationResult::new(0, answer)).unwrap();
    assert!(text.starts_with(r#"{"status":"truncated","score":0.1,"tokens":3,"#), "{text}");
}
