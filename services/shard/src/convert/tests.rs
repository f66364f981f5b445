//! Steps are unchanged after a round trip through the protocol, and invalid messages are rejected.

use model::Packer;
use proto::Message as _;
use protocol::{PieceId, Tag};
use wire::attach_request::Message as FromGateway;
use wire::join_request::Message as FromWorker;

use super::*;

fn example_step() -> ComputeStep {
    let mut packer = Packer::default();
    let shared = 0u32..20;
    for tail in [&[100, 101][..], &[200], &[]] {
        packer.push(shared.clone().chain(tail.iter().copied()).collect());
    }
    packer.push((500..509).collect());
    let stamp = Stamp { generation: 3, epoch: 8, step: 21 };
    ComputeStep { stamp, batch: Arc::new(packer.pack()), pass: Pass::LoadCheck, trace: Some("00-1-2-01".into()) }
}

#[test]
fn a_step_survives_the_wire() {
    let original = example_step();
    assert_eq!(decode_step(encode_step(&original)), Ok(original));
}

#[test]
fn labels_survive_the_wire_and_fit_into_a_message() {
    // the largest step has a sequence for each token, and each has the most labels with the longest ids
    const STEP_TOKENS: u32 = 20_000;
    const LAST_ID: u32 = (1 << 24) - 1;
    let mut packer = Packer::default();
    (0..STEP_TOKENS).for_each(|token| packer.push([LAST_ID - STEP_TOKENS + token].into()));
    let mut labels = vec![Arc::from([LAST_ID; protocol::MAX_LABELS]); STEP_TOKENS as usize];
    labels[1] = Arc::default();
    let step = ComputeStep { batch: Arc::new(PackedBatch { labels, ..packer.pack() }), ..example_step() };

    let encoded = encode_step(&step);
    assert!(encoded.encoded_len() < crate::worker::max_message_bytes(1, protocol::LABEL_OUTPUTS, STEP_TOKENS as usize));
    assert!(decode_step(encoded) == Ok(step));
}

/// Returns a step whose only sequence follows two cached pages, and ends a third.
fn step_after_prefix() -> ComputeStep {
    let write = CacheWrite { slot: 5, last_row: 63 };
    let prefix = CachedPrefix { first_row: 0, pages: vec![7, 2], state: Some(0), digest: u64::MAX };
    let batch = PackedBatch {
        tokens: (0..70).collect(),
        segments: vec![Segment { rows: 0..70, position: 128, parent: None, adapter: 0 }],
        ends: vec![0],
        labels: Vec::new(),
        cache: CacheAccess::new(vec![prefix], vec![write], vec![write]),
    };
    ComputeStep { batch: Arc::new(batch), pass: Pass::Model, ..example_step() }
}

#[test]
fn the_use_of_the_pool_survives_the_wire_and_is_checked() {
    assert_eq!(decode_step(encode_step(&step_after_prefix())), Ok(step_after_prefix()));
    assert_eq!(encode_step(&example_step()).cache, None);

    let error_after = |damage: fn(&mut wire::CacheAccess)| {
        let mut step = encode_step(&step_after_prefix());
        damage(step.cache.as_mut().unwrap());
        decode_step(step).unwrap_err()
    };
    assert!(error_after(|cache| cache.prefixes.clear()).contains("does not continue"));
    assert!(error_after(|cache| cache.prefixes[0].first_row = 1).contains("does not continue"));
    assert!(error_after(|cache| cache.prefixes[0].pages.push(1)).contains("does not continue"));
    assert!(error_after(|cache| cache.page_writes[0].last_row = 70).contains("keeps row 70, but has 70"));
    assert!(error_after(|cache| cache.state_writes[0].last_row = u32::MAX).contains("but has 70"));
}

#[test]
fn malformed_steps_are_refused() {
    let error_after = |damage: fn(&mut wire::Step)| {
        let mut step = encode_step(&example_step());
        damage(&mut step);
        decode_step(step).unwrap_err()
    };
    assert!(error_after(|step| step.stamp = None).contains("without a stamp"));
    assert!(error_after(|step| step.tokens.truncate(3)).contains("but the step has"));
    assert!(error_after(|step| step.ends[0] = 99).contains("does not end in a valid segment"));
    assert!(error_after(|step| step.ends.clear()).contains("does not end in a valid segment"));
    assert!(error_after(|step| step.segments[0].parent = 2).contains("comes before its parent"));
    assert!(error_after(|step| step.segments[0].length = 0).contains("does not continue"));
    assert!(error_after(|step| step.segments.last_mut().unwrap().position = 7).contains("does not continue"));
}

#[test]
fn partial_logits_come_from_the_ranks_that_the_worker_owns() {
    let step = RankStep { rank: 2, stamp: Stamp { generation: 1, epoch: 2, step: 3 } };
    let sent = Partials::new(2, vec![f32::NAN, -0.0], vec![7]).unwrap();
    let message = || encode_partials(step, sent.clone());

    let received = decode_partials(message(), &(2..4), 2).unwrap();
    let [(received_step, received)] = &received[..] else { panic!("{received:?}") };
    let bits = |partials: &Partials| {
        let (values, checksums) = partials.clone().into_parts();
        (values.into_iter().map(f32::to_bits).collect::<Vec<_>>(), checksums)
    };
    assert_eq!((*received_step, bits(received)), (step, bits(&sent)));

    assert!(decode_partials(message(), &(0..2), 2).is_err());
    let error = decode_partials(message(), &(2..4), 1).unwrap_err();
    assert_eq!(error, "rank 2 sent 2 partial logits and 1 checksums, for 1 outputs each");
}

/// Decodes bytes as each kind of message from gateways, workers and leaders.
fn decode_any_message(bytes: &[u8]) {
    if let Ok(wire::AttachRequest { message: Some(FromGateway::Piece(piece)) }) = wire::AttachRequest::decode(bytes) {
        piece.into_piece(Duration::ZERO);
    }
    if let Ok(wire::JoinRequest { message: Some(FromWorker::Partials(sent)) }) = wire::JoinRequest::decode(bytes) {
        drop(decode_partials(sent, &(0..4), 1));
    }
    if let Ok(wire::JoinResponse { message: Some(ToWorker::Step(sent)) }) = wire::JoinResponse::decode(bytes) {
        drop(decode_step(sent));
    }
}

#[test]
fn fuzz_the_inner_protocol() {
    let tails = vec![wire::Tail { conversation: 1, ids: vec![7, 300], ..wire::Tail::default() }];
    let piece = wire::Piece { piece: 9, attempt: 1, prefix: vec![1, 2, 70_000], tails, ..wire::Piece::default() };
    let stamp = Stamp { generation: 3, epoch: 8, step: 21 };
    let partials = encode_partials(RankStep { rank: 1, stamp }, Partials::new(1, vec![1.5, -2.0], vec![3, 4]).unwrap());

    let corpus = [
        wire::AttachRequest { message: Some(FromGateway::Piece(piece)) }.encode_to_vec(),
        wire::JoinRequest { message: Some(FromWorker::Partials(partials)) }.encode_to_vec(),
        to_worker(ToWorker::Step(encode_step(&example_step()))).encode_to_vec(),
        to_worker(ToWorker::Step(encode_step(&step_after_prefix()))).encode_to_vec(),
    ];
    fuzz::run("the inner protocol", fuzz::Kind::Parser, &corpus, decode_any_message);
}

#[test]
fn results_of_many_outputs_go_in_several_messages() {
    let outputs = 1 << 20;
    let sequences = 9;
    let stamp = Stamp { generation: 1, epoch: 2, step: 3 };
    let ranks: Arc<[_]> = [0, 1].map(|rank| RankStep { rank, stamp }).into();
    let answer = |conversation| {
        let partials = Partials::new(outputs, vec![0.5; 2 * outputs], vec![7; 2]).unwrap();
        let reply =
            Reply::Computed { ranks: Arc::clone(&ranks), partials, tokens: 1, reused_tokens: 0, reads: Vec::new() };
        ReplicaAnswer { tag: Tag { piece: PieceId(1), attempt: 1 }, conversation, reply }
    };

    let messages = encode_results((0..sequences).map(answer).collect(), Duration::ZERO);
    let counts = messages.into_iter().map(|message| match message.message {
        Some(ToGateway::Results(results)) => (results.ranks.len(), results.computed.len()),
        other => panic!("{other:?}"),
    });
    assert_eq!(counts.collect::<Vec<_>>(), [(2, 2), (2, 2), (2, 2), (2, 2), (2, 1)]);
}
