//! Tests of conversations that are longer than a step.

use protocol::CostModel;

use super::pool_bench::{PoolBench, STEP, cache, group, single, text, with_reads};
use super::*;

#[test]
fn a_long_conversation_is_computed_once_and_collects_its_read_positions() {
    for states in [0, 2] {
        let mut bench = PoolBench::new(cache(100, states));
        let piece = with_reads(single("a", text(0, 6400)), &[6400, 3, 1024, 1025, 5000, 3]);
        assert_eq!(bench.score(piece), 0);

        assert_eq!(
            bench.steps.iter().map(|step| step.tokens).collect::<Vec<_>>(),
            [[STEP; 6].as_slice(), &[256]].concat()
        );
        assert_eq!((bench.answers.len(), bench.leader.stats().input_tokens), (1, 6400));
    }
}

#[test]
fn cached_pages_between_read_positions_are_skipped() {
    let mut bench = PoolBench::new(cache(200, 0));
    bench.score(single("a", text(0, 6000)));
    assert_eq!(bench.score(with_reads(single("a", text(0, 6000)), &[10])), 5952 - STEP);
}

#[test]
fn responses_to_a_long_prompt_compute_it_once() {
    for states in [0, 8] {
        let mut bench = PoolBench::new(cache(200, states));
        bench.submit([group("a", text(0, 9984), (1..=8).map(|response| text(response, 100)))]);
        bench.submit((9..=16).map(|response| group("a", text(0, 9984), [text(response, 100)])));
        bench.run();
        assert_eq!((bench.answers.len(), bench.computed_tokens()), (16, 9984 + 16 * 100));
    }
}

#[test]
fn a_conversation_beyond_the_pool_is_refused_with_both_numbers() {
    let mut bench = PoolBench::new(cache(100, 0));
    bench.send(single("a", text(0, 6401)));
    let problem =
        "the sequence has 6401 tokens, but the replica accepts at most 6400: shorten it, or enlarge the prefix cache";
    assert_eq!(bench.rejections[0].reply, Reply::Failed(problem.to_owned()));

    let limited = CacheSettings { max_positions: 2000, ..cache(100, 0) };
    let limits = [cache(0, 0), cache(100, 1), cache(100, 2), limited].map(|cache| cache.max_tokens(STEP));
    assert_eq!((limits, cache(100, 0).max_tokens(63)), ([STEP, STEP, 6400, 2000], 63));
}

#[test]
fn small_calls_beside_64000_tokens_wait_for_at_most_three_steps_of_bounded_cost() {
    let mut bench = PoolBench::with_cost(cache(1024, 0), CostModel::new(8000));
    let long = bench.submit([single("a", text(0, 64_000))]);

    let mut number = 0;
    while bench.answer(long).is_none() {
        number += 1;
        bench.plan_ahead();
        let before = bench.steps.len();
        let small = bench.submit([single(["a", "b"][number % 2], text(number as u32, 20))]);
        while bench.answer(small).is_none() {
            assert!(bench.step() && bench.steps.len() <= before + 3);
        }
    }

    assert_eq!(bench.computed_tokens(), 64_000 + 20 * number);
    assert!(bench.steps.iter().all(|step| step.cost <= STEP as u64 + 1));
}

#[test]
fn a_page_that_costs_more_than_a_step_is_not_overdue() {
    let mut bench = PoolBench::with_cost(cache(200, 0), CostModel::new(20));
    bench.score(single("a", text(0, 12_800)));
    assert_eq!(bench.steps.last().map(|step| (step.tokens, step.cost / STEP as u64)), Some((64, 39)));
    assert!(bench.leader.stats().rate.unwrap() < 2.0, "the rate counts tokens");
}

#[test]
fn a_long_conversation_and_a_flood_share_the_steps_by_weight() {
    for (long_weight, flood_weight, piece_tokens) in [(1, 1, 100), (1, 1, STEP), (1, 3, 100), (2, 1, 100)] {
        let mut bench = PoolBench::new(cache(1024, 0));
        bench.weights = [("long".into(), long_weight), ("flood".into(), flood_weight)].into();
        bench.submit((1..=200_000 / piece_tokens as u32).map(|number| single("flood", text(number, piece_tokens))));
        let long = bench.submit([single("long", text(0, 40_000))]);
        while bench.answer(long).is_none() {
            assert!(bench.step());
        }

        let ratio = (bench.computed_tokens() - 40_000) as f64 / 40_000.0;
        let fair = f64::from(flood_weight) / f64::from(long_weight);
        assert!((0.8..1.25).contains(&(ratio / fair)), "{ratio} for {long_weight}:{flood_weight}, {piece_tokens}");
    }
}

#[test]
fn conversations_that_fit_the_pool_together_advance_together() {
    let mut bench = PoolBench::new(cache(1024, 3));
    let longer = bench.submit([single("a", text(0, 40_000))]);
    let shorter = bench.submit([single("b", text(1, 4096))]);
    bench.run();
    assert!(bench.answer(shorter).unwrap().steps <= 10 && bench.answer(longer).is_some());
}

#[test]
fn tenants_take_turns_if_their_conversations_do_not_fit_the_pool_together() {
    for pool in [cache(100, 0), cache(1024, 2)] {
        let mut bench = PoolBench::new(pool);
        let tenants = ["a", "a", "a", "b", "b", "b", "c", "c", "c"];
        bench.submit((0..).zip(tenants).map(|(number, tenant)| single(tenant, text(number, 5000))));
        bench.run();

        assert_eq!((bench.answers.len(), bench.computed_tokens()), (9, 9 * 5000));
        let first: BTreeSet<_> = bench.answers[..4].iter().map(|answer| &answer.tenant).collect();
        assert_eq!(first.len(), 3, "{:?}", bench.answers);
    }
}

#[test]
fn a_conversation_that_needs_the_whole_pool_is_not_overtaken_forever() {
    let mut bench = PoolBench::new(cache(100, 0));
    bench.submit((1..60).map(|number| single(["a", "b", "c"][number as usize % 3], text(number, 2000))));
    (0..3).for_each(|_| assert!(bench.step()));
    let whole = bench.submit([single("d", text(0, 6400))]);
    bench.run();
    assert!(bench.answer(whole).unwrap().steps < 25, "{:?}", bench.answer(whole));
}

#[test]
fn a_busy_tenant_gets_no_credits_for_its_next_long_conversation() {
    let mut bench = PoolBench::new(cache(1024, 0));
    bench.submit((0..3).map(|number| single("a", text(number, 20 * STEP))));
    for _ in 0..10 {
        assert!(bench.step());
        assert_eq!(bench.leader.stats().waiting, 1);
    }

    bench.run();
    assert_eq!((bench.answers.len(), bench.steps.len()), (3, 60));
}

#[test]
fn a_long_piece_without_credits_is_no_violation_and_stops_no_credits() {
    let mut bench = PoolBench::new(cache(1024, 0));
    bench.send(single("a", text(0, 60_000)));
    let small = bench.submit([single("b", text(1, 20))]);
    bench.run();
    assert!(bench.answer(small).unwrap().steps <= 3 && bench.answers.len() == 2);
}

#[test]
fn withdrawal_deadline_and_disconnect_release_a_conversation() {
    for event in [Some(LeaderEvent::Withdrawn(A, tag(0))), Some(LeaderEvent::Detached(A)), None] {
        let mut bench = PoolBench::new(cache(200, 2));
        let deadline = if event.is_some() { Duration::MAX } else { millis(3500) };
        bench.submit([Piece { deadline, ..with_reads(single("a", text(0, 10_000)), &[5]) }]);
        assert!(bench.step() && bench.step());
        assert_eq!(bench.leader.stats().pinned_pages, 3 * STEP / 64);

        bench.handle(event);
        bench.run();
        assert!(bench.answers.is_empty() && bench.steps.len() <= 4);
    }
}

#[test]
fn a_drain_finishes_conversations_that_have_begun_and_declines_the_others() {
    let mut bench = PoolBench::new(cache(100, 0));
    let begun = bench.submit([single("a", text(0, 6000))]);
    let waiting = bench.submit([single("b", text(1, 6000))]);
    bench.handle([LeaderEvent::Drain]);
    assert_eq!(bench.rejections, [ReplicaAnswer { tag: waiting, conversation: 0, reply: Reply::Declined }]);
    assert_eq!(bench.end, None);

    bench.run();
    assert!(bench.answer(begun).is_some());
    assert_eq!(bench.end, Some(EpochEnd::Drained));
}
