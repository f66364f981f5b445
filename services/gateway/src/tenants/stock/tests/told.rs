//! Simulates clients that retry when they are told to, at gateways in any order. Each request is admitted after one
//! rejection, rarely two.

use super::*;

/// A client that sends one request after the other.
#[derive(Debug, Clone)]
struct SimulatedClient {
    tokens: u64,
    /// Time from a response to the next request, in milliseconds.
    thinks: u64,
    /// Duration of a request, in milliseconds.
    lasts: u64,
    /// Number of gateways to move on by for the next request.
    stride: usize,
}

/// The current state of a client.
#[derive(Debug, Clone, Copy)]
enum Does {
    Thinks,
    /// Waits at the gateway with this request.
    Waits(CapacityRequest),
    /// Waits for the time of its retry.
    Sleeps,
    Scored(CapacityRequest),
}

struct ClientRun {
    client: SimulatedClient,
    does: Does,
    until: u64,
    gateway: usize,
    refused: usize,
    /// Number of rejections of each request before it was admitted.
    calls: Vec<usize>,
}

const STEP: u64 = 50;

// === impl ClientRun ===

impl ClientRun {
    fn new(client: &SimulatedClient, number: usize) -> Self {
        let (client, does) = (client.clone(), Does::Thinks);
        Self { until: 5_000 + client.thinks, client, does, gateway: number, refused: 0, calls: Vec::new() }
    }

    fn go_on(&mut self, world: &mut SharingSimulation) {
        if world.millis < self.until {
            return;
        }
        let gateway = self.gateway % world.gateways.len();
        let call = match self.does {
            Does::Scored(call) => {
                world.settle(gateway, call.cost, call.cost);
                (self.does, self.until) = (Does::Thinks, world.millis + self.client.thinks);
                return;
            }
            Does::Waits(call) => call,
            Does::Thinks | Does::Sleeps => {
                self.gateway += self.client.stride;
                world.call(self.client.tokens)
            }
        };
        let (limits, now, gateway) = (world.limits, world.now(), self.gateway % world.gateways.len());
        let (does, wait) = match world.gateways[gateway].stock.reserve(&limits, call, now).map_err(|over| over.then) {
            Ok(()) => {
                self.calls.push(std::mem::take(&mut self.refused));
                (Does::Scored(call), self.client.lasts)
            }
            Err(Then::Again(wait)) => {
                world.gateways[gateway].hurries = true;
                (Does::Waits(call), wait.as_millis() as u64 + 1)
            }
            Err(Then::Later(wait)) => {
                self.refused += 1;
                (Does::Sleeps, wait.as_millis() as u64)
            }
            Err(Then::Never) => panic!("{call:?} can come in"),
        };
        (self.does, self.until) = (does, world.millis + wait);
    }
}

/// Runs clients for this many seconds. Returns the state of each, with the rejections of its requests.
fn run(
    limits: KeyLimits,
    gateways: usize,
    clients: &[SimulatedClient],
    seconds: u64,
) -> (SharingSimulation, Vec<ClientRun>) {
    let mut world = SharingSimulation::new(gateways, limits);
    let mut runs: Vec<ClientRun> =
        clients.iter().enumerate().map(|(number, client)| ClientRun::new(client, number)).collect();
    while world.millis < seconds * 1_000 {
        world.wait(STEP);
        runs.iter_mut().for_each(|run| run.go_on(&mut world));
    }
    world.keeps_to_the_rates();
    (world, runs)
}

fn rate(tokens: u64) -> KeyLimits {
    KeyLimits { tokens: Some(tokens), ..KeyLimits::default() }
}

fn client(tokens: u64, stride: usize) -> SimulatedClient {
    SimulatedClient { tokens, thinks: 50, lasts: 50, stride }
}

#[test]
fn one_client_with_large_calls_can_use_its_whole_limit() {
    for stride in [0, 1] {
        for tokens in [15_000, 21_000, 25_000, 30_000, 40_000, 50_000, 60_000] {
            let (world, runs) = run(rate(60_000), 3, &[client(tokens, stride)], 400);
            let used: u64 = world.used.iter().map(|(_, cost)| cost.tokens).sum();
            let refused = runs[0].calls.iter().max();
            println!("{tokens} {stride}: {used} {:?} writes {}", runs[0].calls, world.writes);
            assert!(refused <= Some(&1), "{tokens}: {:?}", runs[0].calls);
            assert!(used > 400_000 * 9 / 10, "{tokens}: {used}");
        }
    }
}

#[test]
fn refused_clients_are_admitted_in_order_of_refusal() {
    let clients = vec![client(1_000, 1); 12];
    let (world, runs) = run(rate(30_000), 3, &clients, 300);
    let used: u64 = world.used.iter().map(|(_, cost)| cost.tokens).sum();
    let calls: Vec<_> = runs.iter().map(|run| &run.calls).collect();
    println!("{used} writes {} {calls:?}", world.writes);
    assert!(runs.iter().all(|run| run.calls.len() > 10 && run.calls.iter().all(|refused| *refused <= 1)), "{calls:?}");
    assert!(used > 150_000 && world.writes < 600, "{used} tokens with {} writes", world.writes);
}

fn clients() -> impl Strategy<Value = Vec<SimulatedClient>> {
    let tokens = prop_oneof![1..60_001_u64, 1..6_000_u64, Just(1_000)];
    let client = (tokens, 0..3_000_u64, 50..2_000_u64, 0..3_usize);
    let client = client.prop_map(|(tokens, thinks, lasts, stride)| SimulatedClient { tokens, thinks, lasts, stride });
    prop::collection::vec(client, 1..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn clients_that_honour_the_retry_delay_are_admitted(gateways in 1..5_usize, clients in clients()) {
        let (_, runs) = run(rate(60_000), gateways, &clients, 400);
        let refusals: Vec<usize> = runs.iter().flat_map(|run| run.calls.iter().copied().chain([run.refused])).collect();
        // a request of the same cost may take the place of another one
        let often = refusals.iter().filter(|refused| **refused > 2).count();
        prop_assert!(often <= 2 + refusals.len() / 50, "{often} calls of {}: {refusals:?}", refusals.len());
        prop_assert!(refusals.iter().all(|refused| *refused <= 6), "{refusals:?}");
    }
}
