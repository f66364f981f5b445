//! Tests that every measured conversation is counted once.

use tonic::Status;

use super::*;

fn result(status: v1::Status) -> v1::Result {
    let score = matches!(status, v1::Status::Ok).then_some(0.5);
    v1::Result { status: status.into(), score, tokens: 10, computed_tokens: 4, ..v1::Result::default() }
}

#[test]
fn counts_add_up() {
    let start = Instant::now();
    let measure_from = start + Duration::from_secs(1);
    let mut totals = BenchTotals::new(start, measure_from, 2).unwrap();
    let timing = v1::Timing { queue_seconds: 0.5, compute_seconds: 1.0 };
    let two_results = || Ok((vec![result(v1::Status::Ok), result(v1::Status::TooLong)], timing));

    for (due, outcome) in [
        (start, two_results()),
        (measure_from, two_results()),
        (measure_from + Duration::from_secs(1), Err(Status::resource_exhausted("full"))),
        (measure_from + Duration::from_secs(2), two_results()),
    ] {
        totals.count_start(due);
        totals.add(FinishedCall { due, finished: due + Duration::from_secs(3), result: outcome });
    }
    totals.count_start(measure_from);

    assert_eq!((totals.started, totals.calls, totals.scored, totals.unanswered()), (4, 3, 2, 2));
    assert_eq!(totals.work, FinishedWork { conversations: 3, input_tokens: 30, computed_tokens: 12 });
    let count = |status: &str| totals.statuses[status];
    assert_eq!((count("ok"), count("too_long"), count("ResourceExhausted")), (2, 2, 2));
    assert_eq!(totals.seconds(), 6.0);
    assert_eq!(totals.first_failure.as_deref(), Some("too_long: "));

    let assert_near = |seconds: f64, expected: f64| assert!((seconds / expected - 1.0).abs() < 2e-3, "{seconds}");
    assert_near(totals.latency.quantiles().p50, 3.0);
    assert_near(totals.queue.quantiles().max, 0.5);
    assert_near(totals.compute.quantiles().mean, 1.0);
}

/// A server scores one call a second, and eight calls are open at any time. So each waits longer than the warm-up.
#[test]
fn the_throughput_includes_the_backlog_of_the_warm_up() {
    let start = Instant::now();
    let at = |millis: u64| start + Duration::from_millis(millis);
    let mut totals = BenchTotals::new(start, at(2900), 1).unwrap();

    for second in 1..=20_u64 {
        let result = Ok((vec![result(v1::Status::Ok)], v1::Timing::default()));
        totals.add(FinishedCall { due: at(1000 * second.saturating_sub(8)), finished: at(1000 * second), result });
    }

    assert_eq!((totals.work.conversations, totals.seconds()), (18, 18.0));
    assert_eq!(totals.calls, 10);
}

#[test]
fn histogram_buckets_count_every_latency_once() {
    let mut times = DurationHistogram::new().unwrap();
    for millis in [1, 2, 3, 4, 30, 30, 31, 700] {
        times.add(Duration::from_millis(millis));
    }

    let buckets = times.buckets();
    assert_eq!(buckets.iter().map(|(_, count)| count).sum::<u64>(), 8);
    let expected =
        [(0.001, 1), (0.002, 1), (0.005, 2), (0.01, 0), (0.02, 0), (0.05, 3), (0.1, 0), (0.2, 0), (0.5, 0), (1.0, 1)];
    assert_eq!(buckets, expected);
    assert_eq!(DurationHistogram::new().unwrap().buckets(), []);
}
