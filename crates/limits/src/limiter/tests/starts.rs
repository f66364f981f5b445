//! Simulates a new key and restarts of gateways under load. No client is told to wait longer than the work before it
//! takes at the key's rate.

use proptest::prelude::*;

use super::cluster::LimiterCluster;
use crate::{CapacityRequest, KeyLimits, Retry};

/// A client that sends one request after the other to the same gateway.
struct Client {
    gateway: usize,
    tokens: u64,
    wakes_at: u64,
    /// The request with which it waits at the gateway.
    polling: Option<CapacityRequest>,
}

/// The replacement of a gateway.
#[derive(Debug, Clone, Copy)]
struct Restart {
    tick: u64,
    gateway: usize,
    is_kill: bool,
}

const TICK_MILLIS: u64 = 50;
const TICKS: u64 = 1_200;
const TOKENS_PER_MILLI: u64 = 1;
/// Time in which gateways pass credit to each other, and a wait is rounded to seconds.
const SLACK_MILLIS: u64 = 8_000;

impl Client {
    /// Sends or repeats its request, and returns the milliseconds until its next one.
    fn act(&mut self, cluster: &mut LimiterCluster) -> u64 {
        let request = self.polling.take().unwrap_or_else(|| cluster.new_request(self.tokens));
        match cluster.reserve(self.gateway, request).map_err(|exceeded| exceeded.retry) {
            Ok(()) => {
                cluster.settle(self.gateway, request.cost, request.cost);
                TICK_MILLIS
            }
            Err(Retry::Poll(delay)) => {
                cluster.gateways[self.gateway].should_write_soon = true;
                self.polling = Some(request);
                delay.as_millis() as u64
            }
            Err(Retry::After(delay)) => delay.as_millis() as u64,
            Err(Retry::Never) => panic!("{request:?} is within the limits"),
        }
    }
}

fn any_restart() -> impl Strategy<Value = Restart> {
    (0..TICKS, 0..4_usize, any::<bool>()).prop_map(|(tick, gateway, is_kill)| Restart { tick, gateway, is_kill })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn no_wait_exceeds_the_work_of_all_clients(
        gateway_count in prop_oneof![Just(1_usize), 2..5_usize],
        sizes in prop::collection::vec(prop_oneof![1..100_u64, 100..20_000_u64], 1..8),
        restarts in prop::collection::vec(any_restart(), 0..4),
    ) {
        let limits = KeyLimits { tokens: Some(60_000 * TOKENS_PER_MILLI), ..KeyLimits::default() };
        let mut cluster = LimiterCluster::new(gateway_count, limits);
        cluster.confirms_late = true;
        let client = |(index, tokens): (usize, &u64)| {
            Client { gateway: index % gateway_count, tokens: *tokens, wakes_at: 0, polling: None }
        };
        let mut clients: Vec<_> = sizes.iter().enumerate().map(client).collect();
        let work_millis = sizes.iter().sum::<u64>() / TOKENS_PER_MILLI;
        let mut max_wait = work_millis + SLACK_MILLIS;

        for tick in 0..TICKS {
            for restart in restarts.iter().filter(|restart| restart.tick == tick) {
                let gateway = restart.gateway % gateway_count;
                if restart.is_kill { cluster.kill_gateway(gateway) } else { cluster.shut_down_gateway(gateway) }
                // a request that has lost its gateway leaves its slot in the queue, and gets another
                max_wait += work_millis;
            }
            cluster.tick(TICK_MILLIS);

            let now = cluster.elapsed_millis;
            for client in clients.iter_mut().filter(|client| client.wakes_at <= now) {
                let wait = client.act(&mut cluster);
                prop_assert!(wait <= max_wait, "{} tokens wait for {wait} ms, at {now} ms", client.tokens);
                client.wakes_at = now + wait;
            }
        }
        cluster.assert_within_rates();
    }
}
