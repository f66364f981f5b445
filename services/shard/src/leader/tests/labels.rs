//! Tests that the leader passes labels on to the ranks, and rejects each conversation with a wrong readout alone.

use protocol::{MAX_LABELS, Readout};

use super::*;

fn labels(ids: &[u32]) -> Readout {
    Readout { kind: ReadoutKind::Labels, labels: ids.into(), ..Readout::default() }
}

/// Sends a piece with one conversation for each readout. Returns the labels of its step, and the rejections.
fn send(leader: Leader, readouts: &[Readout]) -> (Vec<Arc<[u32]>>, BTreeMap<usize, String>) {
    let mut piece = piece(1, tokens(1, 20), (0..readouts.len() as u32).map(|number| (number, vec![7])).collect());
    piece.tails.iter_mut().zip(readouts).for_each(|(tail, readout)| tail.readout = readout.clone());
    let mut bench = LeaderBench::new(leader);
    bench.handle(LeaderEvent::Attached(A));

    let actions = bench.send_piece(A, piece);
    let [LeaderAction::Reject(_, rejected), LeaderAction::Compute(step)] = &actions[..] else { panic!("{actions:?}") };
    let problem = |answer: &ReplicaAnswer| match &answer.reply {
        Reply::Failed(problem) => (answer.conversation, problem.clone()),
        other => panic!("{other:?}"),
    };
    (step.batch.labels.clone(), rejected.iter().map(problem).collect())
}

fn judge_leader() -> Leader {
    Leader::new(bench::settings(), None).with_readout_kind(ReadoutKind::Labels)
}

#[test]
fn a_judge_rejects_each_conversation_without_valid_labels_alone() {
    let invalid = [
        (Readout::default(), "reads only labels"),
        (Readout { kind: ReadoutKind::Features, ..labels(&[1]) }, "reads only labels"),
        (labels(&[]), "reads only labels"),
        (labels(&[1; MAX_LABELS + 1]), "65 labels exceed"),
        (labels(&[1, VOCAB]), "label 1000 is outside"),
        (Readout { positions: [3].into(), ..labels(&[1]) }, "only at the end"),
    ];
    let valid = [labels(&[VOCAB - 1, 0]), labels(&[5; MAX_LABELS])];
    let readouts: Vec<_> = invalid.iter().map(|(readout, _)| readout).chain(&valid).cloned().collect();

    let (computed, rejected) = send(judge_leader(), &readouts);
    assert_eq!(computed, valid.map(|readout| readout.labels));
    for (conversation, (_, expected)) in invalid.iter().enumerate() {
        assert!(rejected[&conversation].contains(expected), "{rejected:?}");
    }
}

#[test]
fn a_reward_model_rejects_labels() {
    let readouts = [labels(&[1]), Readout { kind: ReadoutKind::Score, ..labels(&[1]) }, Readout::default()];
    let (computed, rejected) = send(Leader::new(bench::settings(), None), &readouts);

    assert!(computed.is_empty() && rejected.keys().eq(&[0, 1]));
    assert!(rejected.values().all(|problem| problem.contains("reads no labels")), "{rejected:?}");
}

#[test]
fn the_canary_of_a_judge_has_its_labels() {
    let canary = Canary {
        ids: tokens(49, 8).into(),
        labels: [4, 900].into(),
        partials: Partials::empty(1),
        allows_varying_bits: false,
    };
    let mut bench = LeaderBench::new(judge_leader().with_canary(canary.clone(), millis(1), Duration::ZERO));

    let [LeaderAction::Compute(step)] = &bench.advance()[..] else { panic!("not one step") };
    assert_eq!(step.batch.labels, [canary.labels]);
}
