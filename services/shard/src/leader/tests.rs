//! Tests of the leader's state machine, with selected sequences of events and with random ones.

use std::collections::BTreeMap;

use proptest::prelude::*;
use protocol::PieceId;

use super::*;

mod bench;
mod canary;
mod episodes;
mod labels;
mod long;
mod pool_bench;
mod reuse;

use self::bench::{A, B, BUDGET, LeaderBench, RANKS, STAMP, VOCAB, millis, piece, tag, tokens};

#[test]
fn a_piece_is_planned_computed_by_all_ranks_and_answered_to_its_gateway() {
    let mut bench = LeaderBench::with_gateways(2);
    let mut group = piece(7, tokens(1, 20), vec![(3, tokens(2, 5)), (4, tokens(3, 6))]);
    group.traceparent = "trace".into();

    let step = bench.compute(LeaderEvent::Arrived(A, group));
    assert_eq!((step.stamp, step.trace.as_deref()), (Stamp { step: 1, ..STAMP }, Some("trace")));
    assert_eq!((step.batch.tokens.len(), step.batch.ends.len()), (31, 2));

    // new pieces wait while a step is computed
    assert_eq!(bench.send_piece(B, piece(7, vec![], vec![(0, tokens(4, 9))])), []);
    bench.now += millis(30);
    assert_eq!(bench.computed(0, 1), []);
    let (answers, next) = match &bench.computed(1, 1)[..] {
        [LeaderAction::Answer(A, answers, duration), LeaderAction::Compute(next)] if *duration == millis(30) => {
            (answers.clone(), next.clone())
        }
        other => panic!("{other:?}"),
    };

    let answer = |conversation, tokens, values, checksum| {
        let ranks = [0, 1].map(|rank| RankStep { rank, stamp: step.stamp }).into();
        let partials = Partials::new(1, values, vec![checksum; 2]).unwrap();
        ReplicaAnswer {
            tag: tag(7),
            conversation,
            reply: Reply::Computed { ranks, partials, tokens, reused_tokens: 0, reads: vec![] },
        }
    };
    assert_eq!(answers, [answer(3, 25, vec![0.0, 1000.0], 1000), answer(4, 6, vec![1.0, 1001.0], 1001)]);
    assert_eq!((next.stamp.step, next.trace), (2, None));

    let answers = bench.finish_step(2);
    assert_eq!(answers.keys().collect::<Vec<_>>(), [&B]);
    assert!(matches!(answers[&B][0], ReplicaAnswer { conversation: 0, reply: Reply::Computed { tokens: 9, .. }, .. }));
    assert_eq!(bench.leader.stats().steps, 2);
    assert_eq!((bench.leader.stats().computed_tokens, bench.leader.stats().input_tokens), (40, 60));
    bench.assert_idle();
}

#[test]
fn a_step_mixes_gateways_and_each_gets_only_its_own_results() {
    let mut bench = LeaderBench::with_gateways(2);
    bench.handle(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10)), (1, tokens(2, 10))])));
    bench.handle(LeaderEvent::Arrived(B, piece(1, vec![], vec![(5, tokens(3, 10))])));
    let [LeaderAction::Compute(step)] = &bench.advance()[..] else { panic!("not one step") };
    assert_eq!(step.batch.ends.len(), 3);

    let answers = bench.finish_step(1);
    let conversations = |gateway| answers[&gateway].iter().map(|answer| answer.conversation).collect::<Vec<_>>();
    assert_eq!((conversations(A), conversations(B)), (vec![0, 1], vec![5]));
    bench.assert_idle();
}

#[test]
fn a_step_is_planned_ahead_only_if_the_queue_fills_it() {
    let mut bench = LeaderBench::with_gateways(2);
    bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
    let almost_full = BUDGET - 1;
    assert_eq!(bench.send_piece(A, piece(2, vec![], vec![(0, tokens(2, almost_full / 2))])), []);
    assert_eq!(bench.send_piece(B, piece(1, vec![], vec![(0, tokens(3, almost_full - almost_full / 2))])), []);

    // one more token fills the step
    let second_step = bench.compute(LeaderEvent::Arrived(B, piece(2, vec![], vec![(0, tokens(4, 1))])));
    assert_eq!((second_step.stamp.step, second_step.batch.tokens.len()), (2, BUDGET));

    // the ranks get no further step, however long the queue is
    for number in 3..8 {
        assert_eq!(bench.send_piece(A, piece(number, vec![], vec![(0, tokens(number as u32, BUDGET))])), []);
    }

    bench.computed(0, 1);
    let [LeaderAction::Answer(A, ..), LeaderAction::Compute(next)] = &bench.computed(1, 1)[..] else {
        panic!("no next step")
    };
    assert_eq!(next.stamp.step, 3);
}

#[test]
fn a_step_is_planned_ahead_shortly_before_the_ranks_need_it() {
    let mut bench = LeaderBench::with_gateways(1);
    let full = |number| piece(number, vec![], vec![(0, tokens(number as u32, BUDGET))]);
    bench.compute(LeaderEvent::Arrived(A, full(1)));
    bench.now += millis(1000);
    bench.finish_step(1);

    bench.compute(LeaderEvent::Arrived(A, full(2)));
    assert_eq!(bench.send_piece(A, full(3)), [], "who comes in the next 730 ms can be in the step as well");
    assert_eq!(bench.leader.wakes_at(), Some(bench.now + millis(730)));

    bench.now += millis(730);
    let [LeaderAction::Compute(next)] = &bench.advance()[..] else { panic!("the ranks would have to wait") };
    assert_eq!(next.stamp.step, 3);
}

/// Creates a leader with a `linger` and one gateway.
fn lingering_bench(linger: Duration) -> LeaderBench {
    let settings = Settings { plan: plan::Settings { linger, ..plan::Settings::new(BUDGET) }, ..bench::settings() };
    let mut bench = LeaderBench::new(Leader::new(settings, None));
    bench.handle(LeaderEvent::Attached(A));
    assert_eq!(bench.advance(), []);
    bench
}

#[test]
fn a_step_that_is_not_full_may_wait_for_more() {
    let mut bench = lingering_bench(millis(20));
    assert_eq!(bench.send_piece(A, piece(1, vec![], vec![(0, tokens(1, 5))])), []);
    assert_eq!(bench.leader.wakes_at(), Some(bench.now + millis(20)));

    bench.now += millis(15);
    assert_eq!(bench.send_piece(A, piece(2, vec![], vec![(0, tokens(2, 5))])), []);
    // the time is measured from the last arrival
    bench.now += millis(19);
    assert_eq!(bench.advance(), []);
    bench.now += millis(1);
    let [LeaderAction::Compute(step)] = &bench.advance()[..] else { panic!("nothing more came for 20 ms") };
    assert_eq!(step.batch.ends.len(), 2);

    // the piece has already waited while the step was computed
    bench.send_piece(A, piece(3, vec![], vec![(0, tokens(3, 5))]));
    bench.now += millis(300);
    assert_eq!(bench.finish_step(1).len(), 1);
    assert_eq!(bench.finish_step(2).len(), 1);
    bench.assert_idle();
}

#[test]
fn a_full_step_starts_at_once_and_lingering_is_bounded() {
    let mut bench = lingering_bench(millis(20));
    bench.send_piece(A, piece(1, vec![], vec![(0, tokens(1, BUDGET / 3))]));
    let step = bench.compute(LeaderEvent::Arrived(A, piece(2, vec![], vec![(0, tokens(2, BUDGET - BUDGET / 3))])));
    assert_eq!(step.batch.ends.len(), 2);
    bench.finish_step(1);

    // a piece arrives every 15 ms, always before the step has waited for 20 ms
    let start = bench.now;
    let waited = loop {
        let waited = bench.now - start;
        let number = 4 + waited.as_millis() as u64;
        let sequence = (0, tokens(number as u32, 1));
        if let [LeaderAction::Compute(_)] = &bench.send_piece(A, piece(number, vec![], vec![sequence]))[..] {
            break waited;
        }
        bench.now += millis(15);
    };
    assert!((millis(200)..millis(215)).contains(&waited), "{waited:?}");

    // a drain does not wait for more pieces either
    bench.finish_step(2);
    bench.send_piece(A, piece(90, vec![], vec![(0, tokens(9, 5))]));
    assert!(
        bench.handle_and_advance(LeaderEvent::Drain).iter().any(|action| matches!(action, LeaderAction::Compute(_)))
    );
}

#[test]
fn withdrawn_pieces_are_dropped_unless_already_in_a_step() {
    let mut bench = LeaderBench::with_gateways(1);
    bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
    bench.send_piece(A, piece(2, vec![], vec![(0, tokens(2, 10)), (1, tokens(3, 10))]));
    let mut retry = piece(2, vec![], vec![(0, tokens(4, 8))]);
    retry.tag = Tag { piece: PieceId(2), attempt: 2 };
    bench.send_piece(A, retry);

    for tag in [tag(1), tag(2), tag(9)] {
        assert_eq!(bench.handle_and_advance(LeaderEvent::Withdrawn(A, tag)), []);
    }
    assert_eq!(bench.leader.stats().waiting, 1);

    let answers = bench.finish_step(1);
    assert_eq!(answers[&A][0].tag, tag(1));
    // the other attempt counts as a different piece
    let answers = bench.finish_step(2);
    assert_eq!(answers[&A].iter().map(|answer| answer.tag.attempt).collect::<Vec<_>>(), [2]);
    bench.assert_idle();
}

#[test]
fn pieces_of_a_detached_gateway_are_neither_computed_nor_answered() {
    let mut bench = LeaderBench::with_gateways(2);
    bench.handle(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
    bench.compute(LeaderEvent::Arrived(B, piece(1, vec![], vec![(0, tokens(2, 10))])));
    bench.send_piece(A, piece(2, vec![], vec![(0, tokens(3, 10))]));

    assert_eq!(bench.handle_and_advance(LeaderEvent::Detached(A)), []);
    assert_eq!(bench.leader.stats().waiting, 0);

    // messages that were still in transit are ignored, and do not delay the leader
    assert_eq!(bench.send_piece(A, piece(3, vec![], vec![(0, tokens(4, 10))])), []);
    assert_eq!(bench.handle_and_advance(LeaderEvent::Withdrawn(A, tag(2))), []);

    let answers = bench.finish_step(1);
    assert_eq!(answers.keys().collect::<Vec<_>>(), [&B]);
    bench.assert_idle();
}

#[test]
fn expired_pieces_are_not_computed() {
    let mut bench = LeaderBench::with_gateways(1);
    bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
    let late = Piece { deadline: bench.now + millis(5), ..piece(2, vec![], vec![(0, tokens(2, 10))]) };
    bench.send_piece(A, late);
    bench.send_piece(A, piece(3, vec![], vec![(0, tokens(3, 10))]));

    bench.now += millis(5);
    bench.finish_step(1);
    let answers = bench.finish_step(2);
    assert_eq!(answers[&A].iter().map(|answer| answer.tag).collect::<Vec<_>>(), [tag(3)]);

    // nor is it computed if the queue is otherwise empty
    let late = Piece { deadline: bench.now, ..piece(4, vec![], vec![(0, tokens(4, 10))]) };
    assert_eq!(bench.send_piece(A, late), []);
    bench.assert_idle();
}

#[test]
fn invalid_conversations_are_rejected_and_the_rest_of_the_piece_is_computed() {
    let mut bench = LeaderBench::with_gateways(1);
    let tails = vec![(0, vec![VOCAB]), (1, tokens(1, 4)), (2, tokens(2, BUDGET + 1)), (3, vec![]), (4, tokens(3, 4))];
    let actions = bench.send_piece(A, piece(1, vec![], tails));
    let [LeaderAction::Reject(A, rejections), LeaderAction::Compute(step)] = &actions[..] else {
        panic!("{actions:?}")
    };

    let rejection = |conversation, problem: &str| ReplicaAnswer {
        tag: tag(1),
        conversation,
        reply: Reply::Failed(problem.to_owned()),
    };
    let expected = [
        rejection(0, "token id 1000 is outside the vocabulary of 1000"),
        rejection(2, "the sequence has 65 tokens, but a step holds at most 64"),
        rejection(3, "the sequence is empty"),
    ];
    assert_eq!(*rejections, expected);
    assert_eq!(step.batch.tokens.len(), 8);

    // an invalid prefix concerns all conversations; an empty tail is valid after a prefix
    let actions = bench.send_piece(A, piece(2, vec![VOCAB], vec![(0, vec![1]), (1, vec![2])]));
    assert!(matches!(&actions[..], [LeaderAction::Reject(A, both)] if both.len() == 2), "{actions:?}");
    assert_eq!(bench.send_piece(A, piece(3, tokens(4, 3), vec![(0, vec![])])), []);

    assert_eq!(bench.finish_step(1)[&A].iter().map(|answer| answer.conversation).collect::<Vec<_>>(), [1, 4]);
    assert_eq!(bench.finish_step(2)[&A][0].tag, tag(3));
    bench.assert_idle();
}

#[test]
fn a_gateway_that_duplicates_a_piece_or_exceeds_its_credits_is_detached() {
    let mut bench = LeaderBench::with_gateways(3);
    bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
    bench.send_piece(A, piece(2, vec![], vec![(0, tokens(2, 10))]));
    let actions = bench.send_piece(A, piece(2, vec![], vec![(0, tokens(2, 10))]));
    assert_eq!(actions, [LeaderAction::Detach(A, "piece 2 was sent twice with attempt 1".to_owned())]);

    // the piece of 10 tokens is the last one within the limit, or one token above it
    let exceed_limit_by = |bench: &mut LeaderBench, gateway, excess| {
        let remaining = bench.leader.credits.balance(gateway).unwrap() as u64 + 8 * BUDGET as u64;
        bench.leader.credits.spend(gateway, remaining + excess - 10);
        bench.send_piece(gateway, piece(1, vec![], vec![(0, tokens(3, 10))]))
    };
    assert_eq!(exceed_limit_by(&mut bench, B, 0), []);
    let refused = LeaderAction::Detach(GatewayId(3), "the gateway sent more tokens than its credits allow".to_owned());
    assert_eq!(exceed_limit_by(&mut bench, GatewayId(3), 1), [refused]);
    assert_eq!((bench.leader.stats().waiting, bench.leader.gateways.len()), (1, 1));

    // results for the gateway that has left are dropped, and the other one continues
    assert!(bench.computed(0, 1).is_empty());
    assert!(matches!(&bench.computed(1, 1)[..], [LeaderAction::Compute(_)]));
    assert_eq!(bench.finish_step(2).len(), 1);
    bench.assert_idle();
}

#[test]
fn a_piece_that_is_done_may_be_sent_again() {
    let mut bench = LeaderBench::with_gateways(1);
    for step in 1..4 {
        bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
        assert_eq!(bench.finish_step(step).len(), 1);
    }
    bench.assert_idle();
}

#[test]
fn results_of_each_rank_are_forwarded_unchanged() {
    let mut bench = LeaderBench::with_gateways(1);
    bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10)), (1, tokens(2, 10))])));
    let stamp = Stamp { step: 1, ..STAMP };
    let other_epoch = Stamp { epoch: 6, step: 1, ..STAMP };
    bench.handle_and_advance(LeaderEvent::Computed(RankStep { rank: 0, stamp }, bench::partials(1, 1, 2)));
    // the stamp of another epoch is passed on, and the gateway detects it
    let actions = bench
        .handle_and_advance(LeaderEvent::Computed(RankStep { rank: 1, stamp: other_epoch }, bench::partials(1, 1, 2)));

    let [LeaderAction::Answer(A, answers, _)] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(answers.len(), 2);
    for answer in answers {
        let (ranks, partials) = bench::computed(&answer.reply);
        assert_eq!((ranks[0].stamp, ranks[1].stamp, partials.len()), (stamp, other_epoch, 2));
    }
}

#[test]
fn a_rank_that_leaves_a_sequence_out_ends_the_epoch() {
    let mut bench = LeaderBench::with_gateways(1);
    bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10)), (1, tokens(2, 10))])));
    let step = RankStep { rank: 1, stamp: Stamp { step: 1, ..STAMP } };
    let actions = bench.handle_and_advance(LeaderEvent::Computed(step, bench::partials(1, 1, 1)));
    assert_eq!(actions, [LeaderAction::End(EpochEnd::Rows { rank: 1, found: 1, expected: 2 })]);
}

#[test]
fn a_rank_that_answers_out_of_order_ends_the_epoch() {
    let out_of_step = |rank, found, expected| LeaderAction::End(EpochEnd::OutOfStep { rank, found, expected });
    let two_steps = || {
        let mut bench = LeaderBench::with_gateways(1);
        bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
        bench.compute(LeaderEvent::Arrived(A, piece(2, vec![], vec![(0, tokens(2, BUDGET))])));
        bench
    };

    assert_eq!(two_steps().computed(1, 2)[0], out_of_step(1, 2, Some(1)), "a step is left out");
    let mut bench = two_steps();
    assert_eq!((bench.computed(1, 1), bench.computed(1, 2)), (vec![], vec![]));
    assert_eq!(bench.computed(1, 3)[0], out_of_step(1, 3, None), "nobody asked for it");

    let mut bench = two_steps();
    assert_eq!(bench.computed(0, 1), []);
    assert_eq!(bench.computed(0, 1)[0], out_of_step(0, 1, Some(2)), "a step twice");
    assert_eq!(two_steps().computed(RANKS, 1)[0], out_of_step(RANKS, 1, None), "no such rank");
}

#[test]
fn a_step_that_takes_too_long_ends_the_epoch() {
    let mut bench = LeaderBench::with_gateways(1);
    bench.run_until_idle();
    bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
    let overdue = bench.leader.watchdog.overdue_at().unwrap();
    bench.run_until_idle();
    assert_eq!(bench.now, overdue, "it wakes in time to notice");
    assert_eq!(bench.advance(), [LeaderAction::End(EpochEnd::Overdue(1))]);
}

#[test]
fn a_draining_leader_finishes_what_it_accepted_and_takes_nothing_more() {
    let mut bench = LeaderBench::with_gateways(2);
    bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
    bench.send_piece(B, piece(1, vec![], vec![(0, tokens(2, 10))]));

    assert_eq!(bench.handle_and_advance(LeaderEvent::Drain), [LeaderAction::Draining(A), LeaderAction::Draining(B)]);
    assert_eq!(bench.handle_and_advance(LeaderEvent::Drain), []);
    // the gateway has no credits yet, so it learns of the drain first
    let late = bench.handle_and_advance(LeaderEvent::Attached(GatewayId(9)));
    assert_eq!(late, [LeaderAction::Draining(GatewayId(9))]);

    let rejected = bench.send_piece(A, piece(2, vec![], vec![(4, vec![VOCAB]), (5, tokens(3, 10))]));
    let rejection = |conversation| ReplicaAnswer { tag: tag(2), conversation, reply: Reply::Declined };
    assert_eq!(rejected, [LeaderAction::Reject(A, vec![rejection(4), rejection(5)])]);

    assert_eq!(bench.finish_step(1).len(), 1);
    bench.computed(0, 2);
    let last = bench.computed(1, 2);
    assert!(matches!(&last[..], [LeaderAction::Answer(B, ..), LeaderAction::End(EpochEnd::Drained)]), "{last:?}");
    bench.assert_idle();
}

#[test]
fn a_version_that_was_rolled_back_takes_only_pieces_that_ask_for_it() {
    let mut bench = LeaderBench::with_gateways(1);
    bench.leader.set_rolled_back(true);

    let rejected = bench.send_piece(A, piece(1, vec![], vec![(0, tokens(1, 10))]));
    let rejection = ReplicaAnswer { tag: tag(1), conversation: 0, reply: Reply::RolledBack };
    assert_eq!(rejected, [LeaderAction::Reject(A, vec![rejection])]);
    bench
        .compute(LeaderEvent::Arrived(A, Piece { is_for_served: false, ..piece(2, vec![], vec![(0, tokens(2, 10))]) }));
}

#[test]
fn a_drain_ends_as_soon_as_no_work_is_left() {
    let mut bench = LeaderBench::with_gateways(1);
    assert_eq!(
        bench.handle_and_advance(LeaderEvent::Drain),
        [LeaderAction::Draining(A), LeaderAction::End(EpochEnd::Drained)]
    );

    let mut bench = LeaderBench::with_gateways(1);
    bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
    bench.send_piece(A, piece(2, vec![], vec![(0, tokens(2, 10))]));
    bench.handle_and_advance(LeaderEvent::Drain);
    bench.handle_and_advance(LeaderEvent::Detached(A));
    bench.computed(0, 1);
    assert_eq!(bench.computed(1, 1), [LeaderAction::End(EpochEnd::Drained)]);
    bench.assert_idle();
}

#[test]
fn the_watchdog_uses_the_probe_rate_for_the_first_step() {
    let settings = bench::settings();
    let slow = Leader::new(settings, Some((10, Duration::from_secs(1))));
    assert_eq!(slow.stats().rate, Some(10.0));
    assert_eq!(Leader::new(settings, None).stats().rate, None);

    let mut bench = LeaderBench::new(slow);
    bench.handle_and_advance(LeaderEvent::Attached(A));
    bench.compute(LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 10))])));
    let allowance = settings.time_limit.min + Duration::from_secs(4);
    assert_eq!(bench.leader.watchdog.overdue_at(), Some(bench.now + allowance));
}

#[test]
fn demand_is_granted_exactly_and_not_at_all_during_a_drain() {
    let mut bench = LeaderBench::new(Leader::new(bench::settings(), None));
    bench.handle(LeaderEvent::Attached(A));
    let demand = |tokens| Demand { tenant: "a".into(), weight: 1, tokens, next_tokens: 10, ..Demand::default() };
    let handle_and_advance = |bench: &mut LeaderBench, event| {
        let mut actions = bench.handle(event);
        bench.leader.advance(bench.now, &mut actions);
        actions
    };
    let granted = |tokens| LeaderAction::Credit(CreditGrant { gateway: A, tenant: Some("a".into()), tokens });

    assert_eq!(handle_and_advance(&mut bench, LeaderEvent::DemandReported(A, demand(30))), [granted(30)]);
    let actions = handle_and_advance(&mut bench, LeaderEvent::Arrived(A, piece(1, vec![], vec![(0, tokens(1, 30))])));
    assert!(matches!(actions[..], [LeaderAction::Compute(_)]), "{actions:?}");
    handle_and_advance(&mut bench, LeaderEvent::Drain);
    assert_eq!(handle_and_advance(&mut bench, LeaderEvent::DemandReported(A, demand(30))), []);
}

proptest! {
    #[test]
    fn in_any_interleaving_of_the_ranks_each_step_is_answered_once_with_its_own_partials(
        sizes in prop::collection::vec(1usize..BUDGET, 1..40), choices in prop::collection::vec(any::<bool>(), 200),
    ) {
        let mut bench = LeaderBench::with_gateways(2);
        bench.has_unlimited_credits = true;
        for (number, size) in (0u32..).zip(&sizes) {
            let gateway = GatewayId(1 + u64::from(number % 2));
            let piece = piece(u64::from(number), vec![], vec![(number, tokens(number, *size))]);
            let actions = bench.send_piece(gateway, piece);
            bench.record_actions(&actions);
        }

        let mut choices = choices.into_iter().cycle();
        while bench.pending_steps.iter().any(|steps| !steps.is_empty()) {
            let rank = usize::from(choices.next() == Some(true));
            let rank = if bench.pending_steps[rank].is_empty() { 1 - rank } else { rank };
            let step = bench.pending_steps[rank].pop_front().unwrap();
            let actions = bench.computed(rank, step);
            bench.record_actions(&actions);
        }

        // each conversation has the partial logits of its own step and index
        prop_assert_eq!(bench.answered.len(), sizes.len());
        bench.assert_idle();
    }
}
