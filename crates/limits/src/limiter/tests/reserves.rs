//! Simulates the two demands on a gateway's reserve. A crash loses little of a budget, and a key that is in use waits
//! neither for a write nor for the end of an outage.

use super::cluster::LimiterCluster;
use super::only_budget;
use crate::{KeyLimits, Retry};

const BUDGET: u64 = 100_000_000;
const TICK_MILLIS: u64 = 100;
const HOUR_SECONDS: u64 = 3_600;
const DAY_MILLIS: u64 = 24 * HOUR_SECONDS * 1_000;

fn budget_per(period: &str) -> KeyLimits {
    only_budget(&format!("{BUDGET}/{period}"))
}

/// Returns a cluster just after the start of a month.
fn start(gateway_count: usize, limits: KeyLimits) -> LimiterCluster {
    let mut cluster = LimiterCluster::new(gateway_count, limits);
    cluster.elapsed_millis = 600_000;
    take_turns(&mut cluster, 3);
    cluster
}

fn take_turns(cluster: &mut LimiterCluster, seconds: u64) {
    for _ in 0..seconds {
        cluster.take_turns();
    }
}

/// Kills the last gateway again and again, each time after its successor has got a lease.
fn crash(cluster: &mut LimiterCluster, kills: usize) {
    for _ in 0..kills {
        cluster.kill_gateway(cluster.gateways.len() - 1);
        take_turns(cluster, 2);
    }
}

/// Sends calls to a gateway at once, and scores them. Returns the milliseconds until all were admitted, or None if one
/// was refused.
fn send(cluster: &mut LimiterCluster, gateway: usize, calls: &[u64]) -> Option<u64> {
    let sent_at = cluster.elapsed_millis;
    let mut requests: Vec<_> = calls.iter().map(|tokens| cluster.new_request(*tokens)).collect();
    loop {
        let mut waiting = Vec::new();
        for request in requests {
            match cluster.reserve(gateway, request).map_err(|exceeded| exceeded.retry) {
                Ok(()) => cluster.settle(gateway, request.cost, request.cost),
                Err(Retry::Poll(_)) => waiting.push(request),
                Err(Retry::After(_) | Retry::Never) => return None,
            }
        }
        if waiting.is_empty() {
            return Some(cluster.elapsed_millis - sent_at);
        }

        requests = waiting;
        cluster.gateways[gateway].should_write_soon = true;
        cluster.tick(TICK_MILLIS);
    }
}

/// Spends a budget at the first gateway. Returns the percentage that was admitted.
fn spend_all(cluster: &mut LimiterCluster) -> u64 {
    let budget = cluster.limits.budget.unwrap().tokens;
    while send(cluster, 0, &[budget / 200]).is_some() {}

    assert!(cluster.tokens_used() <= budget);
    cluster.tokens_used() * 100 / budget
}

/// Sends a call to each of the last `busy_count` gateways every minute for an hour. Returns the number of calls that
/// have waited or were refused.
fn serve_an_hour(cluster: &mut LimiterCluster, busy_count: usize, tokens_per_hour: u64) -> usize {
    let mut delayed = 0;
    for _ in 0..60 {
        for gateway in (0..cluster.gateways.len()).rev().take(busy_count) {
            if send(cluster, gateway, &[tokens_per_hour / 60]) != Some(0) {
                delayed += 1;
            }
        }
        cluster.elapsed_millis = cluster.elapsed_millis / 1_000 * 1_000 + 58_000;
        cluster.run_seconds(2);
    }
    delayed
}

#[test]
fn an_unused_key_keeps_its_budget_through_crashes() {
    for budget in ["200/day", "6000/month", "50000000000/month"] {
        for gateway_count in [1, 2] {
            for (kills, min_percent) in [(8, 90), (150, 20)] {
                let mut cluster = start(gateway_count, only_budget(budget));
                crash(&mut cluster, kills);
                assert!(cluster.entry_bytes() < 5_000, "{} bytes", cluster.entry_bytes());

                let percent = spend_all(&mut cluster);
                assert!(percent >= min_percent, "{budget}, {gateway_count} gateways, {kills} kills: {percent} %");
            }
        }
    }
}

#[test]
fn a_gateway_that_has_never_served_a_key_takes_over_without_the_registry() {
    let mut cluster = start(2, budget_per("day"));
    cluster.set_registry_down(true);
    cluster.run_seconds(5);
    assert_eq!(send(&mut cluster, 1, &[BUDGET * 7 / 1_000]), Some(0));
}

#[test]
fn a_crash_loses_at_most_twice_what_the_gateway_has_used() {
    let mut cluster = start(2, budget_per("month"));
    send(&mut cluster, 1, &[BUDGET / 100]).unwrap();
    take_turns(&mut cluster, 15);
    crash(&mut cluster, 1);

    assert_eq!(cluster.balances()[0].held_by_absent, 2 * BUDGET / 100);
}

#[test]
fn the_reserve_of_a_key_that_is_no_longer_used_shrinks() {
    let mut cluster = start(2, budget_per("month"));
    send(&mut cluster, 0, &[BUDGET / 10]).unwrap();

    for (days, reserve) in [(1, BUDGET / 10..BUDGET / 8), (2, 1..BUDGET / 100)] {
        cluster.elapsed_millis += DAY_MILLIS;
        take_turns(&mut cluster, 2);
        assert!(reserve.contains(&(cluster.leased_tokens(0) - BUDGET / 10)), "after {days} days");
    }
}

#[test]
fn dead_gateways_leave_room_for_75_live_ones_also_at_midnight() {
    let mut cluster = start(75, KeyLimits { tokens: Some(500_000_000), ..only_budget("50000000000/day") });
    for day in 0..2 {
        // Each day has more kills than absent gateways may keep leases. The last ones are just before midnight.
        cluster.elapsed_millis = 600_000 + (day + 1) * DAY_MILLIS - 3_000;
        for _ in 0..2 {
            for _ in 0..40 {
                cluster.kill_gateway(0);
            }
            cluster.take_turns();
        }
        take_turns(&mut cluster, 2);

        for gateway in 0..75 {
            assert_eq!(send(&mut cluster, gateway, &[50_000]), Some(0), "day {day}, {} bytes", cluster.entry_bytes());
        }
    }
}

#[test]
fn the_balance_shows_what_absent_gateways_hold() {
    let shown = |cluster: &mut LimiterCluster| {
        let balances = cluster.balances();
        assert!(balances.iter().all(|balance| *balance == balances[0]), "{balances:?}");
        (balances[0].remaining, balances[0].held_by_absent, balances[0].written_off)
    };
    let mut cluster = start(2, budget_per("month"));
    assert_eq!(shown(&mut cluster), (BUDGET, 0, 0));

    cluster.kill_gateway(0);
    take_turns(&mut cluster, 2);
    assert_eq!(shown(&mut cluster), (BUDGET - BUDGET / 100, BUDGET / 100, 0));

    take_turns(&mut cluster, 610);
    assert_eq!(shown(&mut cluster), (BUDGET - BUDGET / 100, 0, BUDGET / 100));
}

#[test]
fn a_gateway_that_returns_holds_nothing_as_an_absent_one() {
    let mut cluster = start(2, budget_per("month"));
    for (is_registered, held) in [(false, cluster.leased_tokens(1)), (true, 0)] {
        cluster.gateways[1].is_paused = true;
        cluster.set_registered(1, is_registered);
        cluster.run_seconds(2);
        assert_eq!(cluster.balances()[0].held_by_absent, held);
    }
}

#[test]
fn the_first_calls_of_a_key_wait_for_one_write_and_the_next_ones_for_none() {
    for calls in [vec![BUDGET / 25], vec![BUDGET / 25_000; 1_000]] {
        let mut cluster = start(2, budget_per("day"));
        let first_wait = send(&mut cluster, 1, &calls).unwrap();
        assert!(first_wait <= 2 * TICK_MILLIS, "{first_wait} ms");

        for _ in 0..5 {
            assert_eq!(send(&mut cluster, 1, &calls), Some(0));
            take_turns(&mut cluster, 1);
        }
    }
}

#[test]
fn a_first_call_keeps_its_lease_while_it_waits_for_the_rate() {
    let mut cluster = start(3, KeyLimits { tokens: Some(BUDGET / 100), ..budget_per("day") });
    take_turns(&mut cluster, 60);

    // The call needs the parts of all gateways.
    assert!(send(&mut cluster, 0, &[BUDGET / 110]).is_some());
}

#[test]
fn a_steady_key_outlasts_an_hour_without_the_registry() {
    for (gateway_count, busy_count) in [(1, 1), (2, 1), (2, 2), (4, 4)] {
        // faster keys exceed the cap on all reserves, a quarter of the remaining budget
        for (per_mille, hours) in (2..130).step_by(17).flat_map(|share| [(share, 1), (share, 3)]) {
            let tokens_per_hour = BUDGET / 1_000 * per_mille / gateway_count as u64;
            let mut cluster = start(gateway_count, budget_per("month"));
            for _ in 0..hours {
                serve_an_hour(&mut cluster, busy_count, tokens_per_hour);
            }
            take_turns(&mut cluster, 2);
            cluster.set_registry_down(true);
            cluster.run_seconds(5);

            for gateway in gateway_count - busy_count..gateway_count {
                let wait = send(&mut cluster, gateway, &[tokens_per_hour]);
                assert_eq!(wait, Some(0), "{gateway} of {gateway_count}: {tokens_per_hour} for {hours} h");
            }
        }
    }
}

#[test]
fn a_steady_key_never_waits_and_outlasts_an_outage_that_begins_with_a_new_period() {
    const TOKENS_PER_HOUR: u64 = BUDGET / 30;
    for period in ["day", "month"] {
        let mut cluster = start(2, budget_per(period));
        // The month has 28 days.
        cluster.elapsed_millis += 28 * DAY_MILLIS - (HOUR_SECONDS + 30) * 1_000;
        take_turns(&mut cluster, 2);
        assert_eq!(serve_an_hour(&mut cluster, 2, TOKENS_PER_HOUR), 0, "{period}");

        take_turns(&mut cluster, 30);
        assert_eq!(cluster.reported_tokens(), 0, "the new {period} has not begun");
        cluster.set_registry_down(true);
        assert_eq!(serve_an_hour(&mut cluster, 2, TOKENS_PER_HOUR), 0, "{period}");
    }
}
