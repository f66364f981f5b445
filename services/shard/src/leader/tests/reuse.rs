//! Tests of the prefix cache in the leader: the tokens that typical traffic computes, and random traffic in small pools.

use proptest::test_runner::RngSeed;
use protocol::{CostModel, PAGE_TOKENS};

use super::pool_bench::{PoolBench, STEP, cache, group, single, text, with_reads};
use super::*;

/// Pools for a model without delta rules, and for one with them.
fn pools() -> [CacheSettings; 2] {
    [cache(1024, 0), cache(1024, 32)]
}

#[test]
fn responses_that_arrive_in_separate_calls_compute_their_prompt_once() {
    for pool in pools() {
        let mut bench = PoolBench::new(pool);
        let reused: Vec<_> =
            (1..=8).map(|response| bench.score(group("a", text(0, 200), [text(response, 200)]))).collect();

        assert_eq!(reused, [0, 192, 192, 192, 192, 192, 192, 192]);
        assert_eq!(bench.computed_tokens(), 400 + 7 * 208);
        let stats = bench.leader.stats();
        assert_eq!((stats.reused_tokens, stats.input_tokens, stats.used_pages), (7 * 192, 8 * 400, 3 + 8 * 3));
    }
}

#[test]
fn an_episode_computes_each_turn_once_also_beyond_a_step() {
    for pool in pools() {
        let mut bench = PoolBench::new(pool);
        for turn in 0..20 {
            for dialogue in 0..4 {
                let tokens = text(dialogue, 200 * (turn + 1));
                let (prompt, response) = tokens.split_at(tokens.len() - 100);
                let reused = bench.score(group("a", prompt.to_vec(), [response.to_vec()]));
                assert_eq!(reused, 200 * turn / PAGE_TOKENS * PAGE_TOKENS, "turn {turn}");
            }
        }
    }
}

#[test]
fn a_text_with_many_endings_is_computed_once() {
    for (pool, length) in pools().into_iter().flat_map(|pool| [980, 1000, 5000].map(|length| (pool.clone(), length))) {
        let mut bench = PoolBench::new(pool);
        let with_ending = |ending| single("a", [text(0, length), text(ending, 24)].concat());
        let reused: Vec<_> = (1..=16).map(|ending| bench.score(with_ending(ending))).collect();
        assert_eq!(reused[1..], [length / PAGE_TOKENS * PAGE_TOKENS; 15], "{length}");
    }
}

#[test]
fn a_fork_gets_a_state_when_it_is_first_seen() {
    let mut bench = PoolBench::new(cache(1024, 32));
    let reused = [1, 2, 3].map(|ending| bench.score(single("a", [text(0, 300), text(ending, 600)].concat())));
    assert_eq!(reused, [0, 0, 256]);
}

#[test]
fn a_piece_that_is_larger_than_a_step_computes_its_prompt_once() {
    for pool in pools() {
        let mut bench = PoolBench::new(pool);
        bench.score(group("a", text(0, 640), (1..=20).map(|response| text(response, 150))));
        assert_eq!((bench.answers.len(), bench.computed_tokens()), (20, 640 + 20 * 150));
    }
}

#[test]
fn credits_keep_steps_full_when_most_tokens_are_reused() {
    let mut bench = PoolBench::new(cache(1024, 0));
    let call = |number: u32| group("a", text(number % 5, 896), [text(10 + number, 32)]);
    (0..5).for_each(|number| _ = bench.score(call(number)));
    bench.steps.clear();

    bench.submit((5..325).map(call));
    bench.run();
    assert_eq!(bench.computed_tokens(), 320 * 32);
    // the first step starts with the first piece
    assert!(bench.steps[1..bench.steps.len() - 1].iter().all(|step| step.tokens == STEP), "{:?}", bench.steps);
}

#[test]
fn rows_that_are_read_are_computed() {
    for pool in pools() {
        let mut bench = PoolBench::new(pool);
        let mut reused = |piece: Piece| (0..3).map(|_| bench.score(piece.clone())).last().unwrap();

        assert_eq!(reused(single("a", text(0, 640))), 576);
        assert_eq!(reused(with_reads(single("a", text(0, 640)), &[500, 129])), 128);
        assert_eq!(reused(with_reads(single("a", text(0, 640)), &[128])), 64);
    }
}

#[test]
fn a_gated_head_computes_the_row_of_its_prompt_and_splits_no_conversation() {
    let mut bench = PoolBench::new(CacheSettings { response_start: Some([7, 7].into()), ..cache(1024, 0) });
    let tokens = [text(1, 100), vec![7, 7], text(2, 153), vec![7, 7], text(3, 300)].concat();
    bench.score(single("a", tokens.clone()));

    assert_eq!(bench.score(single("a", tokens.clone())), 192, "the last response starts at row 255");
    assert_eq!(bench.score(with_reads(single("a", tokens), &[200])), 64);
    bench.submit([single("a", text(4, STEP + 1))]);
    assert_eq!(bench.rejections.len(), 1);
}

#[test]
fn sequences_that_resume_at_different_positions_still_fit_into_a_step() {
    let mut bench = PoolBench::new(cache(1024, 0));
    bench.score(single("a", text(0, 200)));
    // from 0 and from 192, each would compute most of the prompt
    let piece = with_reads(group("a", text(0, 900), [text(1, 50), text(2, 50)]), &[10]);
    assert_eq!((bench.score(piece), bench.computed_tokens()), (0, 200 + 1000));
}

#[test]
fn other_tenants_adapters_and_pieces_without_a_tenant_reuse_nothing() {
    let mut bench = PoolBench::new(cache(1024, 0));
    let call = |tenant| single(tenant, text(0, 300));
    let of_adapter = || Piece { adapter: "lora".into(), ..call("a") };
    let without_tenant = || Piece { tenant: None, ..call("a") };

    let calls = [call("a"), call("b"), of_adapter(), without_tenant(), without_tenant(), of_adapter(), call("b")];
    assert_eq!(calls.map(|call| bench.score(call)), [0, 0, 0, 0, 0, 256, 256]);
}

#[test]
fn tenants_share_no_tokens_of_a_step_unless_they_share_pages() {
    for (shares_pages, computed) in [(false, 300 + 383), (true, 300 + 2 * 83)] {
        for pages in [0, 1024] {
            let mut bench = PoolBench::new(CacheSettings { shares_pages, ..cache(pages, 0) });
            let calls = [("b", 1), ("a", 2), ("b", 3)];
            // they meet in the queue, behind another step
            bench.send(single("c", text(9, STEP)));
            for (tenant, ending) in calls {
                bench.send(single(tenant, [text(0, 217), text(ending, 83)].concat()));
            }
            assert_eq!(bench.leader.planner.tokens(), computed as u64);

            bench.run();
            assert_eq!(bench.steps.iter().map(|step| step.tokens).collect::<Vec<_>>(), [STEP, computed]);
        }
    }
}

#[test]
fn the_canary_does_not_use_the_cache() {
    let canary = Canary {
        ids: text(0, 200).into(),
        labels: [].into(),
        partials: Partials::empty(1),
        allows_varying_bits: false,
    };
    let mut leader = Leader::new(Settings { plan: plan::Settings::new(STEP), ..bench::settings() }, None)
        .with_cache(cache(16, 0))
        .with_canary(canary, Duration::ZERO, Duration::ZERO);

    let mut actions = Vec::new();
    leader.queue_canary(Duration::ZERO);
    leader.advance(Duration::ZERO, &mut actions);
    assert!(matches!(&actions[..], [LeaderAction::Compute(step)] if step.batch.cache.is_empty()), "{actions:?}");
}

#[test]
fn tenants_get_equal_cost_whatever_they_send() {
    let cost = CostModel::new(200);
    let mut bench = PoolBench::with_cost(cache(1024, 0), cost);
    let short = (0..1000).map(|number| single("short", text(number, 100)));
    let late = (0..100).map(|number| single("late", text(1000 + number, 800)));
    let reused = (0..1000).map(|number| group("reused", text(2000, 640), [text(3000 + number, 32)]));
    bench.submit(short.chain(late).chain(reused));
    (0..100).for_each(|_| assert!(bench.step()));

    let costs = [("short", 0..100), ("late", 0..800), ("reused", 640..672)].map(|(tenant, positions)| {
        let answers = bench.answers.iter().filter(|answer| answer.tenant.as_deref() == Some(tenant));
        answers.count() as u64 * cost.cost(positions)
    });
    assert!(costs.iter().max().unwrap() * 10 < costs.iter().min().unwrap() * 12, "{costs:?}");
}

// === random traffic ===

/// Returns tokens from a small tree, so that they often share a prefix, and fork anywhere in a page.
fn any_tokens() -> impl Strategy<Value = Vec<u32>> {
    let run = (0u32..2, prop::sample::select(&[1, 40, 64, 128, 300][..])).prop_map(|(number, len)| text(number, len));
    prop::collection::vec(run, 0..4).prop_map(|runs| runs.concat())
}

fn any_piece() -> impl Strategy<Value = Piece> {
    let tenant = prop::option::weighted(0.9, prop::sample::select(&["a", "b", "c"][..]));
    let responses = prop::collection::vec(any_tokens(), 1..4);
    let reads = prop::collection::vec(any::<u32>(), 0..3);

    (tenant, any_tokens(), responses, reads, 0u8..10).prop_map(|(tenant, prompt, responses, reads, choice)| {
        let length = (prompt.len() + responses[0].len()).max(1) as u32;
        let reads: Vec<u32> = reads.iter().map(|read| 1 + read % length).collect();
        let piece = with_reads(group("", prompt, responses), &reads);
        let adapter = if choice == 0 { "lora" } else { "" }.into();
        Piece { tenant: tenant.map(Arc::from), adapter, urgent: choice == 1, ..piece }
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn every_conversation_gets_the_results_of_its_own_tokens_once(
        budget in 64usize..600, pages in 0usize..50, states in 0usize..6, shares_pages: bool, keys in 0u64..300,
        events in prop::collection::vec((any_piece(), 0u8..8), 1..40),
    ) {
        let cache = CacheSettings { shares_pages, ..cache(pages, states) };
        let max_tokens = cache.max_tokens(budget);
        let plan = plan::Settings { cost: CostModel::new(keys), ..plan::Settings::new(budget) };
        let mut bench = PoolBench::with_plan(cache, plan);
        let mut expected = BTreeMap::new();

        for (piece, choice) in events.into_iter().filter(|(piece, _)| (1..8 * budget as u64).contains(&piece.tokens())) {
            let max_tokens = if piece.tenant.is_some() { max_tokens } else { budget };
            let lengths = piece.tails.iter().map(|tail| piece.prefix.len() + tail.ids.len());
            let valid = lengths.filter(|length| (1..=max_tokens).contains(length)).count();
            let tag = bench.submit([piece]);
            expected.insert(tag, valid);

            (0..choice % 4).for_each(|_| _ = bench.step());
            if choice > 5 {
                expected.remove(&tag);
                bench.handle([LeaderEvent::Withdrawn(A, tag)]);
            }
        }

        bench.run();
        for (tag, valid) in expected {
            prop_assert_eq!(bench.answers.iter().filter(|answer| answer.tag == tag).count(), valid, "{:?}", tag);
        }
    }
}
