//! Simulates clients that retry when they are told to, at gateways in any order. Each request is admitted after one
//! rejection, rarely two.

use std::mem;

use proptest::prelude::*;

use super::cluster::LimiterCluster;
use crate::{CapacityRequest, KeyLimits, Retry};

/// The behaviour of a client that sends one request after the other.
#[derive(Debug, Clone, Copy)]
struct ClientProfile {
    tokens: u64,
    /// Time from a response to the next request.
    think_millis: u64,
    /// Duration of a request once it is admitted.
    request_millis: u64,
    /// Number of gateways to move on by for the next request.
    gateway_stride: usize,
    /// Time that it waits longer than it was told to.
    late_millis: u64,
}

#[derive(Debug, Clone, Copy)]
enum ClientState {
    /// Waits to send its next request, or to retry the last one.
    Idle,
    /// Waits at the gateway with this request.
    Polling(CapacityRequest),
    Admitted(CapacityRequest),
}

struct SimulatedClient {
    profile: ClientProfile,
    state: ClientState,
    /// Time of its next action, in milliseconds since the start.
    wakes_at: u64,
    gateway: usize,
    /// Number of rejections of the current request.
    rejections: usize,
    /// Number of rejections of each request that was admitted.
    past_rejections: Vec<usize>,
}

const TICK_MILLIS: u64 = 50;
/// Time for the gateways to divide the limits before the first request.
const WARM_UP_MILLIS: u64 = 5_000;

// === impl SimulatedClient ===

impl SimulatedClient {
    fn new(profile: ClientProfile, gateway: usize) -> Self {
        Self {
            profile,
            state: ClientState::Idle,
            wakes_at: WARM_UP_MILLIS + profile.think_millis,
            gateway,
            rejections: 0,
            past_rejections: Vec::new(),
        }
    }

    /// Takes the next action, if it is time for it.
    fn act(&mut self, cluster: &mut LimiterCluster) {
        if cluster.elapsed_millis < self.wakes_at {
            return;
        }

        let wait_millis = match self.state {
            ClientState::Idle => {
                self.gateway = (self.gateway + self.profile.gateway_stride) % cluster.gateways.len();
                let request = cluster.new_request(self.profile.tokens);
                self.reserve(cluster, request)
            }
            ClientState::Polling(request) => self.reserve(cluster, request),
            ClientState::Admitted(request) => {
                cluster.settle(self.gateway, request.cost, request.cost);
                self.state = ClientState::Idle;
                self.profile.think_millis
            }
        };
        self.wakes_at = cluster.elapsed_millis + wait_millis;
    }

    /// Asks the gateway to admit a request. Returns the milliseconds until the next action.
    fn reserve(&mut self, cluster: &mut LimiterCluster, request: CapacityRequest) -> u64 {
        match cluster.reserve(self.gateway, request).map_err(|exceeded| exceeded.retry) {
            Ok(()) => {
                self.past_rejections.push(mem::take(&mut self.rejections));
                self.state = ClientState::Admitted(request);
                self.profile.request_millis
            }
            Err(Retry::Poll(delay)) => {
                cluster.gateways[self.gateway].should_write_soon = true;
                self.state = ClientState::Polling(request);
                delay.as_millis() as u64 + 1
            }
            Err(Retry::After(delay)) => {
                self.rejections += 1;
                self.state = ClientState::Idle;
                delay.as_millis() as u64 + self.profile.late_millis
            }
            Err(Retry::Never) => panic!("{request:?} is within the limits"),
        }
    }
}

/// Runs clients for this many seconds, and returns their final state.
fn run_clients(cluster: &mut LimiterCluster, profiles: &[ClientProfile], seconds: u64) -> Vec<SimulatedClient> {
    let mut clients: Vec<_> =
        profiles.iter().enumerate().map(|(gateway, profile)| SimulatedClient::new(*profile, gateway)).collect();

    while cluster.elapsed_millis < seconds * 1_000 {
        cluster.tick(TICK_MILLIS);
        for client in &mut clients {
            client.act(cluster);
        }
    }

    cluster.assert_within_rates();
    clients
}

fn tokens_per_minute(tokens: u64) -> KeyLimits {
    KeyLimits { tokens: Some(tokens), ..KeyLimits::default() }
}

fn busy_client(tokens: u64, gateway_stride: usize) -> ClientProfile {
    ClientProfile { tokens, think_millis: 50, request_millis: 50, gateway_stride, late_millis: 0 }
}

fn any_clients() -> impl Strategy<Value = Vec<ClientProfile>> {
    let tokens = prop_oneof![1..60_001_u64, 1..6_000_u64, Just(1_000)];
    let fields = (tokens, 0..3_000_u64, 50..2_000_u64, 0..3_usize);
    let profile = fields.prop_map(|(tokens, think_millis, request_millis, gateway_stride)| ClientProfile {
        tokens,
        think_millis,
        request_millis,
        gateway_stride,
        late_millis: 0,
    });
    prop::collection::vec(profile, 1..12)
}

#[test]
fn one_client_with_large_calls_can_use_its_whole_limit() {
    for gateway_stride in [0, 1] {
        for tokens in [15_000, 21_000, 25_000, 30_000, 40_000, 50_000, 60_000] {
            let mut cluster = LimiterCluster::new(3, tokens_per_minute(60_000));
            let clients = run_clients(&mut cluster, &[busy_client(tokens, gateway_stride)], 400);

            let rejections = &clients[0].past_rejections;
            let used = cluster.tokens_used();
            assert!(rejections.iter().all(|count| *count <= 1), "{tokens}: {rejections:?}");
            assert!(used > 400_000 * 9 / 10, "{tokens}: {used}");
        }
    }
}

#[test]
fn a_client_that_returns_late_is_admitted() {
    for gateway_count in [2, 3] {
        for tokens in [50, 2_100, 5_000, 6_000] {
            for late_millis in [1_950, 2_500, 4_000, 10_000] {
                for gateway_stride in [0, 1] {
                    let profile = ClientProfile { late_millis, ..busy_client(tokens, gateway_stride) };
                    let mut cluster = LimiterCluster::new(gateway_count, tokens_per_minute(6_000));
                    let clients = run_clients(&mut cluster, &[profile], 200);

                    let client = &clients[0];
                    let max_rejections = client.past_rejections.iter().fold(client.rejections, |a, b| a.max(*b));
                    assert!(client.past_rejections.len() > 1, "{gateway_count} gateways, {profile:?}");
                    assert!(max_rejections <= 1, "{gateway_count} gateways, {profile:?}: {max_rejections}");
                }
            }
        }
    }
}

#[test]
fn refused_clients_are_admitted_in_order_of_refusal() {
    let mut cluster = LimiterCluster::new(3, tokens_per_minute(30_000));
    let clients = run_clients(&mut cluster, &[busy_client(1_000, 1); 12], 300);

    for client in &clients {
        let rejections = &client.past_rejections;
        assert!(rejections.len() > 10 && rejections.iter().all(|count| *count <= 1), "{rejections:?}");
    }
    let used = cluster.tokens_used();
    assert!(used > 150_000 && cluster.writes < 600, "{used} tokens with {} writes", cluster.writes);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn clients_that_honour_the_retry_delay_are_admitted(gateway_count in 1..5_usize, profiles in any_clients()) {
        let mut cluster = LimiterCluster::new(gateway_count, tokens_per_minute(60_000));
        let clients = run_clients(&mut cluster, &profiles, 400);

        let rejections: Vec<usize> = clients
            .iter()
            .flat_map(|client| client.past_rejections.iter().copied().chain([client.rejections]))
            .collect();

        // A request can take the slot of another one with the same cost, so a few are rejected more often.
        let often_rejected = rejections.iter().filter(|count| **count > 2).count();
        prop_assert!(often_rejected <= 2 + rejections.len() / 50, "{often_rejected} requests: {rejections:?}");
        prop_assert!(rejections.iter().all(|count| *count <= 6), "{rejections:?}");
    }
}
