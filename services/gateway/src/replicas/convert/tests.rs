//! Tests of conversions: an incomplete message becomes a failure.

use std::time::Duration;

use protocol::{Partial, PieceId, Stamp, Tag, Tail};
use tokio::time::Instant;

use super::*;

fn computed() -> wire::Results {
    let stamp = Some(wire::Stamp { generation: 1, epoch: 2, step: 3 });
    let computed = wire::Computed {
        piece: 4,
        attempt: 5,
        conversation: 6,
        tokens: 7,
        reused_tokens: 0,
        logits: vec![0.5, 1.5],
        checksums: vec![8, 9],
        reads: Vec::new(),
    };
    let ranks = (0..2).map(|rank| wire::RankStep { rank, stamp }).collect();
    wire::Results { ranks, computed: vec![computed], micros: 10 }
}

#[track_caller]
fn assert_fails(damage: impl Fn(&mut wire::Results), expected: &str) {
    let mut message = computed();
    damage(&mut message);
    match &decode_results(message, 1)[..] {
        [ReplicaAnswer { reply: Reply::Failed(problem), .. }] => assert_eq!(problem, expected),
        other => panic!("{other:?}"),
    }
}

#[test]
fn step_results_are_decoded_for_each_rank() {
    let answers = decode_results(computed(), 1);
    let [ReplicaAnswer { tag, conversation: 6, reply: Reply::Computed { ranks, partials, tokens: 7, .. } }] =
        &answers[..]
    else {
        panic!("{answers:?}")
    };
    assert_eq!(*tag, Tag { piece: PieceId(4), attempt: 5 });
    let stamp = Stamp { generation: 1, epoch: 2, step: 3 };
    assert_eq!(**ranks, [0, 1].map(|rank| RankStep { rank, stamp }));
    assert_eq!(partials.get(1), Some(Partial { values: &[1.5], checksum: 9 }));

    let mut several = computed();
    several.computed[0].logits = vec![0.5, 0.25, 1.5, 1.25];
    let answers = decode_results(several, 2);
    let Reply::Computed { partials, .. } = &answers[0].reply else { panic!("{answers:?}") };
    assert_eq!(partials.get(1), Some(Partial { values: &[1.5, 1.25], checksum: 9 }));
}

#[test]
fn incomplete_results_are_failures() {
    assert_fails(
        |message| message.computed[0].logits.truncate(1),
        "1 partial logits and 2 checksums, for 1 outputs each",
    );
    assert_fails(
        |message| message.computed[0].checksums.push(1),
        "2 partial logits and 3 checksums, for 1 outputs each",
    );
    assert_fails(|message| message.ranks.truncate(1), "received partial logits of 2 ranks, but 1 ranks are listed");
    assert_fails(|message| message.ranks[1].stamp = None, "rank 1 did not identify its step");
}

#[test]
fn a_rejection_is_a_failure_with_a_reason_and_a_decline_without() {
    let rejection = |problem: &str| wire::Rejection {
        piece: 1,
        attempt: 2,
        conversation: 3,
        problem: problem.to_owned(),
        is_rolled_back: false,
    };
    let answers = decode_rejections(wire::Rejections { rejections: vec![rejection(""), rejection("no memory")] });
    assert!(matches!(&answers[0].reply, Reply::Declined));
    assert!(matches!(&answers[1].reply, Reply::Failed(problem) if problem == "no memory"));
}

#[test]
fn a_piece_travels_with_its_tag_and_the_time_that_is_left() {
    let tag = Tag { piece: PieceId(1), attempt: 2 };
    let readout =
        protocol::Readout { positions: [2].into(), kind: protocol::ReadoutKind::Features, labels: [7].into() };
    let tails = vec![Tail { conversation: 4, ids: [3].into(), readout }];
    let piece = protocol::Piece {
        tag,
        prefix: [1, 2].into(),
        tails,
        urgent: true,
        is_for_served: true,
        adapter: "a".into(),
        tenant: Some("b".into()),
        deadline: Duration::ZERO,
        traceparent: "t".into(),
    };
    assert_eq!(piece.tokens(), 3);

    let expected = wire::Piece {
        piece: 1,
        attempt: 2,
        prefix: vec![1, 2],
        tails: vec![wire::Tail {
            labels: vec![7],
            conversation: 4,
            ids: vec![3],
            reads: vec![2],
            readout_kind: wire::ReadoutKind::Features.into(),
        }],
        timeout_micros: 0,
        traceparent: "t".to_owned(),
        urgent: true,
        is_for_served: true,
        adapter: "a".to_owned(),
        tenant: Some("b".to_owned()),
    };
    let message = encode_request(Outgoing::Piece(piece, Instant::now()));
    assert_eq!(message.message, Some(Request::Piece(expected)));

    let message = encode_request(Outgoing::Withdraw(tag));
    assert_eq!(message.message, Some(Request::Withdrawal(wire::Withdrawal { piece: 1, attempt: 2 })));
}
