//! Tests that gateways together never exceed the limits of a key, with requests, outages of the registry, kills and
//! restarts in any order.

mod cluster;
mod faults;
mod periods;
mod reserves;
mod retries;
mod starts;

use proptest::prelude::*;

use self::cluster::{LimiterCluster, MIDNIGHT, START_TIME};
use crate::{BudgetLimit, BudgetPeriod, Cost, KeyLimits, Retry};

/// An event in the cluster. The index of a gateway is taken modulo their number.
#[derive(Debug, Clone)]
enum ClusterEvent {
    RunSeconds(u64),
    StartRequest {
        gateway: usize,
        tokens: u64,
    },
    /// Ends the last request of a gateway. All of it has scores, or nothing.
    EndRequest {
        gateway: usize,
        is_scored: bool,
    },
    Kill(usize),
    ShutDown(usize),
    SetRegistryDown(bool),
}

const LIMITS: KeyLimits = KeyLimits {
    conversations: None,
    tokens: Some(6_000),
    in_flight: Some(4_000),
    budget: Some(BudgetLimit { tokens: 30_000, period: BudgetPeriod::Day }),
};

fn any_event() -> impl Strategy<Value = ClusterEvent> {
    prop_oneof![
        4 => prop_oneof![Just(1), 1..5_u64, 20..90_u64].prop_map(ClusterEvent::RunSeconds),
        12 => (0..8_usize, 1..3_000_u64).prop_map(|(gateway, tokens)| ClusterEvent::StartRequest { gateway, tokens }),
        10 => (0..8_usize, prop::bool::weighted(0.8))
            .prop_map(|(gateway, is_scored)| ClusterEvent::EndRequest { gateway, is_scored }),
        1 => (0..8_usize).prop_map(ClusterEvent::Kill),
        1 => (0..8_usize).prop_map(ClusterEvent::ShutDown),
        1 => any::<bool>().prop_map(ClusterEvent::SetRegistryDown),
    ]
}

fn apply(cluster: &mut LimiterCluster, event: &ClusterEvent) {
    let gateway_count = cluster.gateways.len();
    match *event {
        ClusterEvent::RunSeconds(seconds) => cluster.run_seconds(seconds),
        ClusterEvent::StartRequest { gateway, tokens } => {
            let gateway = gateway % gateway_count;
            let request = cluster.new_request(tokens);
            if cluster.reserve(gateway, request).is_ok() {
                cluster.gateways[gateway].open_requests.push(request.cost);
            }
        }
        ClusterEvent::EndRequest { gateway, is_scored } => {
            let gateway = gateway % gateway_count;
            if let Some(cost) = cluster.gateways[gateway].open_requests.pop() {
                cluster.settle(gateway, cost, if is_scored { cost } else { Cost::default() });
            }
        }
        ClusterEvent::Kill(gateway) => cluster.kill_gateway(gateway % gateway_count),
        ClusterEvent::ShutDown(gateway) => cluster.shut_down_gateway(gateway % gateway_count),
        ClusterEvent::SetRegistryDown(is_down) => cluster.set_registry_down(is_down),
    }
}

/// Returns the tokens that a gateway admits in this many seconds under constant load.
fn flood(cluster: &mut LimiterCluster, gateway: usize, seconds: u64) -> u64 {
    let mut admitted = 0;
    for _ in 0..seconds {
        cluster.run_seconds(1);
        loop {
            let request = cluster.new_request(10);
            if cluster.reserve(gateway, request).is_err() {
                break;
            }
            cluster.settle(gateway, request.cost, request.cost);
            admitted += request.cost.tokens;
        }
    }
    admitted
}

proptest! {
    #[test]
    fn all_gateways_together_keep_to_the_limits(
        gateway_count in 1..5_usize,
        events in prop::collection::vec(any_event(), 1..300),
    ) {
        let mut cluster = LimiterCluster::new(gateway_count, LIMITS);
        for event in &events {
            apply(&mut cluster, event);

            let open_requests = cluster.gateways.iter().flat_map(|gateway| &gateway.open_requests);
            let in_flight: u64 = open_requests.map(|cost| cost.tokens).sum();
            prop_assert!(in_flight <= 4_000, "{in_flight} tokens in flight");
        }

        let mut tokens_by_day = [0; 2];
        for (millis, cost) in &cluster.usage {
            tokens_by_day[usize::from(START_TIME + millis / 1_000 >= MIDNIGHT)] += cost.tokens;
        }
        prop_assert!(tokens_by_day.iter().all(|tokens| *tokens <= 30_000), "{tokens_by_day:?}");
        cluster.assert_within_rates();
    }
}

#[test]
fn the_shared_rate_moves_to_the_gateway_with_the_traffic() {
    let mut cluster = LimiterCluster::new(3, LIMITS);
    cluster.run_seconds(5);

    // A minute's limit, and what refills.
    let at_first_gateway = flood(&mut cluster, 0, 120);
    assert!((12_000..=18_000).contains(&at_first_gateway), "{at_first_gateway}");

    let at_second_gateway = flood(&mut cluster, 1, 120);
    assert!((9_000..=12_000).contains(&at_second_gateway), "{at_second_gateway}");
}

#[test]
fn gateways_without_the_registry_serve_until_their_budget_lease_is_spent() {
    let mut cluster = LimiterCluster::new(2, LIMITS);
    cluster.run_seconds(5);
    flood(&mut cluster, 0, 15);
    cluster.run_seconds(60);
    cluster.set_registry_down(true);

    let first_minute = flood(&mut cluster, 0, 60);
    flood(&mut cluster, 0, 60);

    assert!(first_minute >= 2_500, "{first_minute}");
    assert_eq!(cluster.tokens_used(), cluster.leased_tokens(0) / 10 * 10);
}

#[test]
fn a_killed_gateway_loses_its_budget_lease_and_a_leaving_one_returns_it() {
    for (event, budget_left) in [(ClusterEvent::Kill(0), 29_700), (ClusterEvent::ShutDown(0), 30_000)] {
        let mut cluster = LimiterCluster::new(1, LIMITS);
        cluster.run_seconds(3);
        apply(&mut cluster, &event);

        let admitted = flood(&mut cluster, 0, 590);
        assert!((budget_left - 10..=budget_left).contains(&admitted), "{event:?}: {admitted}");
    }
}

#[test]
fn open_requests_beyond_a_lowered_limit_take_no_part_of_other_gateways() {
    let in_flight = |tokens| KeyLimits { in_flight: Some(tokens), ..KeyLimits::default() };
    let mut cluster = LimiterCluster::new(2, in_flight(4_000));
    cluster.run_seconds(10);
    for gateway in 0..2 {
        let request = cluster.new_request(1_800);
        cluster.reserve(gateway, request).unwrap();
    }

    // The cluster checks the sum of the parts at each write.
    cluster.limits = in_flight(2_000);
    let request = cluster.new_request(100);
    while matches!(cluster.reserve(0, request).unwrap_err().retry, Retry::Poll(_)) {
        cluster.gateways[0].should_write_soon = true;
        cluster.tick(100);
    }
    assert!(cluster.elapsed_millis < 13_000, "the request got no slot");
}

fn only_budget(text: &str) -> KeyLimits {
    KeyLimits { budget: Some(text.parse::<crate::Budget>().unwrap().into()), ..KeyLimits::default() }
}

#[test]
fn spent_tokens_outlast_changes_of_the_budget_restarts_and_a_lost_entry() {
    let mut cluster = LimiterCluster::new(2, only_budget("1000/day"));
    cluster.run_seconds(5);
    let spent = flood(&mut cluster, 0, 3) + flood(&mut cluster, 1, 3);
    cluster.run_seconds(15);
    assert_eq!(cluster.reported_tokens(), spent);

    for (budget, total) in [("100/day", spent), ("2000/month", 2_000), ("3000/day", 3_000)] {
        cluster.limits = only_budget(budget);
        cluster.run_seconds(5);
        cluster.shut_down_gateway(0);
        cluster.run_seconds(5);
        flood(&mut cluster, 0, 60);
        cluster.run_seconds(15);
        assert!((total - 20..=total).contains(&cluster.tokens_used()), "{budget}: {}", cluster.tokens_used());
        assert_eq!(cluster.reported_tokens(), cluster.tokens_used(), "{budget}");
    }

    cluster.lose_entry();
    cluster.run_seconds(15);
    assert_eq!(cluster.reported_tokens(), cluster.tokens_used());
}

#[test]
fn an_exhausted_budget_shows_everywhere_until_it_renews() {
    let mut cluster = LimiterCluster::new(2, only_budget("1004/day"));
    assert_eq!(cluster.count_exhausted(), 0);

    assert!(flood(&mut cluster, 0, 200) <= 1000);
    cluster.run_seconds(60);
    assert_eq!(cluster.count_exhausted(), 3);

    cluster.run_seconds(600);
    assert_eq!(cluster.count_exhausted(), 0);
}
