//! Tests when the leader computes its canary, and what other bits do.

use super::bench::settings;
use super::*;

const INTERVAL: Duration = Duration::from_secs(60);
const CANARY_TOKENS: usize = 8;

/// Creates a bench with one gateway, whose canary has the bits of the first sequence of this step.
fn bench_with_canary(step: u64) -> LeaderBench {
    let ranks: Vec<_> = (0..RANKS).map(|rank| bench::partials(rank, step, 1)).collect();
    let canary = Canary {
        ids: tokens(49, CANARY_TOKENS).into(),
        labels: [].into(),
        partials: Partials::gather(&ranks, 0),
        allows_varying_bits: false,
    };

    let mut bench = LeaderBench::new(Leader::new(settings(), None));
    bench.leader = bench.leader.with_canary(canary, INTERVAL, bench.now);
    bench.handle(LeaderEvent::Attached(A));
    bench.has_unlimited_credits = true;
    bench
}

fn small_piece(number: u32) -> Piece {
    piece(number.into(), Vec::new(), vec![(0, tokens(number, BUDGET / 4))])
}

#[test]
fn an_idle_replica_computes_the_canary_once_in_each_interval() {
    let mut bench = bench_with_canary(1);
    assert_eq!(bench.leader.wakes_at(), Some(bench.now + INTERVAL));

    bench.now += INTERVAL;
    let [LeaderAction::Compute(step)] = &bench.advance()[..] else { panic!("not one step") };
    assert_eq!(step.batch.tokens, tokens(49, CANARY_TOKENS));
    assert_eq!(bench.finish_step(1), BTreeMap::new());
    assert_eq!(bench.leader.stats().canaries, 1);

    bench.now += INTERVAL - millis(1);
    assert_eq!(bench.advance(), []);
    bench.now += millis(1);
    assert!(matches!(bench.advance()[..], [LeaderAction::Compute(_)]));
}

#[test]
fn the_canary_shares_a_step_with_clients_whose_queue_is_full() {
    let mut bench = bench_with_canary(1);
    for number in 1..=6 {
        bench.handle(LeaderEvent::Arrived(A, small_piece(number)));
    }

    bench.now += INTERVAL;
    let Some(LeaderAction::Compute(step)) = bench.advance().into_iter().next() else { panic!("no step") };
    assert_eq!(step.batch.tokens.len(), CANARY_TOKENS + 3 * BUDGET / 4);

    let answers = bench.finish_step(1);
    assert_eq!(answers.keys().collect::<Vec<_>>(), [&A]);
    assert_eq!(answers[&A].len(), 3);
}

#[test]
fn other_bits_end_the_epoch_and_no_score_of_their_step_is_sent() {
    let mut bench = bench_with_canary(2);
    bench.now += INTERVAL;
    bench.compute(LeaderEvent::Arrived(A, small_piece(1)));

    let actions: Vec<_> = (0..RANKS).flat_map(|rank| bench.computed(rank, 1)).collect();
    assert_eq!(actions, [LeaderAction::End(EpochEnd::CanaryChanged)]);
}

#[test]
fn a_slow_replica_computes_the_canary_less_often() {
    let mut bench = bench_with_canary(1);
    bench.now += INTERVAL;
    bench.advance();
    bench.now += Duration::from_secs(4);
    bench.finish_step(1);

    bench.now += Duration::from_secs(199);
    assert_eq!(bench.advance(), []);
    bench.now += Duration::from_secs(1);
    assert!(matches!(bench.advance()[..], [LeaderAction::Compute(_)]));
}
