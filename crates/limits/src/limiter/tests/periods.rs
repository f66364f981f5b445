//! Simulates the change of days: with many gateways, whose entry must fit the registry, and with clocks that return.

use std::time::Duration;

use super::cluster::LimiterCluster;
use super::{flood, only_budget};
use crate::KeyLimits;

const DAY_MILLIS: u64 = 24 * 60 * 60 * 1_000;
const DAY: Duration = Duration::from_millis(DAY_MILLIS);

/// Limits whose numbers are as long as those of a large lab.
fn large_limits() -> KeyLimits {
    KeyLimits { tokens: Some(500_000_000), ..only_budget("50000000000/day") }
}

/// Sends a request to each gateway. Returns the number of those that admit it.
fn score_everywhere(cluster: &mut LimiterCluster) -> usize {
    let mut admitted = 0;
    for gateway in 0..cluster.gateways.len() {
        let request = cluster.new_request(50_000);
        if cluster.reserve(gateway, request).is_ok() {
            cluster.settle(gateway, request.cost, request.cost);
            admitted += 1;
        }
    }
    admitted
}

/// Lets all gateways score on each day, within seconds after midnight.
fn check_days(gateways: usize, days: usize) {
    let mut cluster = LimiterCluster::new(gateways, large_limits());
    for day in 0..days {
        for _ in 0..2 {
            cluster.take_turns();
        }
        assert_eq!(score_everywhere(&mut cluster), gateways, "day {day}, {} bytes", cluster.entry_bytes());
        cluster.elapsed_millis += DAY_MILLIS;
    }
}

#[test]
fn a_key_works_on_75_gateways_for_a_month() {
    check_days(75, 31);
}

#[test]
fn gateways_make_room_if_the_first_write_after_midnight_does_not_fit() {
    check_days(110, 4);
}

#[test]
fn a_gateway_closes_only_its_own_old_lease() {
    let mut cluster = LimiterCluster::new(110, large_limits());
    cluster.take_turns();
    assert_eq!(score_everywhere(&mut cluster), 110);

    cluster.gateways[0].clock_lead = DAY;
    cluster.take_turns();
    cluster.take_turns();

    assert_eq!(cluster.leased_tokens(0), 0, "the new lease fits, so this tests nothing");
    assert_eq!(score_everywhere(&mut cluster), 109);
}

#[test]
fn gateways_that_found_no_room_get_a_lease_when_others_have_left() {
    let mut cluster = LimiterCluster::new(160, large_limits());
    cluster.take_turns();
    assert!((110..160).contains(&score_everywhere(&mut cluster)));

    for _ in 0..60 {
        cluster.remove_gateway(0);
    }
    cluster.take_turns();
    cluster.take_turns();
    assert_eq!(score_everywhere(&mut cluster), 100);
}

#[test]
fn a_clock_that_returns_counts_each_token_once_also_of_an_open_request() {
    let mut cluster = LimiterCluster::new(2, only_budget("8000/day"));
    cluster.run_seconds(610);
    flood(&mut cluster, 1, 6);
    let open = cluster.new_request(100);
    cluster.run_seconds(5);
    cluster.reserve(1, open).unwrap();

    cluster.gateways[1].clock_lead = DAY;
    cluster.run_seconds(5);
    cluster.gateways[1].clock_lead = Duration::ZERO;
    cluster.settle(1, open.cost, open.cost);
    cluster.run_seconds(15);
    assert_eq!(cluster.reported_tokens(), cluster.tokens_used());

    flood(&mut cluster, 1, 100);
    flood(&mut cluster, 0, 100);
    assert!((7_980..=8_000).contains(&cluster.tokens_used()), "{}", cluster.tokens_used());
}

#[test]
fn the_earlier_days_count_if_a_daily_budget_becomes_a_monthly_one() {
    let mut cluster = LimiterCluster::new(2, only_budget("1000/day"));
    cluster.run_seconds(610);
    for _ in 0..3 {
        cluster.elapsed_millis += DAY_MILLIS;
        flood(&mut cluster, 0, 10);
    }

    cluster.limits = only_budget("100000/month");
    cluster.run_seconds(15);
    assert_eq!(cluster.reported_tokens(), cluster.tokens_used());
}
