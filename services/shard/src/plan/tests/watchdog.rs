//! Steps that exceed their time limit, and steps that do not.

use super::*;

const ALLOWANCE: StepTimeLimit = StepTimeLimit { min: Duration::from_secs(2), factor: 4.0, min_rate: 100.0 };

/// Returns the work of tokens whose attention costs nothing.
fn work(tokens: usize) -> StepWork {
    StepWork { tokens, cost: tokens as u64 }
}

#[test]
fn a_slow_step_is_overdue_only_after_its_progress_has_stopped() {
    let mut watchdog = Watchdog::new(ALLOWANCE);
    watchdog.start_step(seconds(0), 1, work(100));
    watchdog.record_progress(seconds(600));
    assert_eq!(watchdog.overdue(seconds(605)), None);
    assert_eq!(watchdog.overdue(seconds(606)), Some(1));
    assert_eq!(watchdog.finish_step(seconds(606), 1), Some(seconds(606)));
}

#[test]
fn times_follow_the_cost_and_the_rate_counts_tokens() {
    let mut watchdog = Watchdog::new(ALLOWANCE);
    watchdog.start_step(seconds(0), 1, StepWork { tokens: 500, cost: 1000 });
    watchdog.finish_step(seconds(1), 1);
    assert_eq!(watchdog.rate(), Some(500.0));

    watchdog.start_step(seconds(10), 2, StepWork { tokens: 500, cost: 20_000 });
    assert_eq!(watchdog.next_due(), seconds(25) - Duration::from_millis(20));
    assert_eq!(watchdog.free_at(), seconds(30));
    assert_eq!(watchdog.overdue_at(), Some(seconds(10 + 2 + 4 * 20)));
}

#[test]
fn the_watchdog_assumes_the_slowest_rate_without_a_measurement() {
    let mut watchdog = Watchdog::new(ALLOWANCE);
    assert_eq!((watchdog.overdue_at(), watchdog.rate()), (None, None));
    assert_eq!(watchdog.overdue(seconds(1000)), None, "nothing to do is no reason to hurry");

    watchdog.start_step(seconds(1000), 1, work(200));
    assert_eq!(watchdog.overdue_at(), Some(seconds(1000 + 2 + 4 * 2)));
    assert_eq!(watchdog.overdue(seconds(1009)), None);
    assert_eq!(watchdog.overdue(seconds(1010)), Some(1));
}

#[test]
fn a_measured_rate_shortens_the_deadline_and_a_slow_one_does_not_stretch_it() {
    let mut watchdog = Watchdog::new(ALLOWANCE);
    watchdog.start_step(seconds(0), 1, work(2000));
    assert_eq!(watchdog.finish_step(seconds(2), 1), Some(seconds(2)));
    assert_eq!(watchdog.rate(), Some(1000.0));

    watchdog.start_step(seconds(10), 2, work(500));
    assert_eq!(watchdog.overdue_at(), Some(seconds(10 + 2 + 2)));

    assert_eq!(watchdog.finish_step(seconds(10_000), 2), Some(seconds(9990)));
    watchdog.start_step(seconds(10_000), 3, work(500));
    assert_eq!(watchdog.overdue_at(), Some(seconds(10_000 + 2 + 20)));
}

#[test]
fn steps_at_the_same_rate_leave_the_rate_as_it_is() {
    let mut watchdog = Watchdog::new(ALLOWANCE);
    for step in 1..20 {
        watchdog.start_step(seconds(10 * step), step, work(500));
        watchdog.finish_step(seconds(10 * step + 2), step);
    }
    assert!((watchdog.rate().unwrap() - 250.0).abs() < 1e-6);
}

#[test]
fn the_allowance_of_a_queued_step_starts_when_the_previous_one_ends() {
    let mut watchdog = Watchdog::new(ALLOWANCE);
    watchdog.start_step(seconds(0), 1, work(100));
    watchdog.start_step(seconds(1), 2, work(100));

    assert_eq!(watchdog.overdue(seconds(6)), Some(1));
    assert_eq!(watchdog.finish_step(seconds(4), 2), None, "not its turn");
    assert_eq!(watchdog.finish_step(seconds(4), 1), Some(seconds(4)));
    assert_eq!(watchdog.overdue_at(), Some(seconds(4 + 2 + 4)));
    assert_eq!(watchdog.finish_step(seconds(5), 2), Some(seconds(1)));
    assert_eq!(watchdog.overdue_at(), None);
}

proptest! {
    #[test]
    fn steps_within_the_slowdown_factor_are_never_overdue(
        rate in 100.0f64..1e6, steps in prop::collection::vec((1usize..10_000, 0.5f64..1.9), 1..50),
    ) {
        let mut watchdog = Watchdog::new(ALLOWANCE);
        let mut now = seconds(1);
        for (number, (tokens, slowdown)) in (1..).zip(steps) {
            watchdog.start_step(now, number, work(tokens));
            now += Duration::from_secs_f64(slowdown * tokens as f64 / rate);
            prop_assert_eq!(watchdog.overdue(now), None);
            prop_assert!(watchdog.finish_step(now, number).is_some());
            now += seconds(number);
        }
    }
}
