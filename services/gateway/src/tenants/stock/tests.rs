//! Simulates gateways that share limits through a registry, with outages, requests, kills and restarts in any order.
//!
//! Together, the gateways never exceed the limits of a key. A request that retries when it was told to is admitted, at
//! whichever gateway.

use std::collections::BTreeSet;

use dispatch::Time;
use proptest::prelude::*;

use super::super::moment::Every;
use super::*;

/// The registry's entry of one key, with its revision, and the live gateways.
#[derive(Default)]
struct RegistryEntry {
    shares: Option<Shares>,
    revision: u64,
    alive: BTreeSet<String>,
}

/// A gateway, with the entry that it has read last, and its open requests.
struct SimulatedGateway {
    name: String,
    stock: Stock,
    seen: (Shares, u64, BTreeSet<String>),
    calls: Vec<Cost>,
    reachable: bool,
    /// True if a request waits for this gateway to write.
    hurries: bool,
}

struct SharingSimulation {
    limits: KeyLimits,
    entry: RegistryEntry,
    gateways: Vec<SimulatedGateway>,
    millis: u64,
    born: usize,
    tickets: u64,
    /// Usage, with its time.
    used: Vec<(u64, Cost)>,
    writes: usize,
    away: bool,
}

#[derive(Debug, Clone)]
enum Happens {
    /// Passes this many seconds. In each, all gateways write.
    Pass(u64),
    CapacityRequest {
        gateway: usize,
        tokens: u64,
    },
    /// Ends the last request of a gateway. All of it has scores, or nothing.
    End {
        gateway: usize,
        scored: bool,
    },
    Kill(usize),
    Leave(usize),
    /// Makes the registry unavailable, or available again.
    Away(bool),
}

/// Start time, shortly before the end of a day.
const START: u64 = 1_801_440_000 - 600;
const LIMITS: KeyLimits =
    KeyLimits { conversations: None, tokens: Some(6_000), in_flight: Some(4_000), budget: Some((30_000, Every::Day)) };

// === impl SharingSimulation ===

impl SharingSimulation {
    fn new(gateways: usize, limits: KeyLimits) -> Self {
        let (entry, used) = (RegistryEntry::default(), Vec::new());
        let mut world =
            Self { limits, entry, gateways: Vec::new(), millis: 0, born: 0, tickets: 0, used, writes: 0, away: false };
        (0..gateways).for_each(|_| world.join());
        world
    }

    fn now(&self) -> Now {
        let since = Duration::from_millis(self.millis);
        Now::new(Time::new(since), Duration::from_secs(START) + since)
    }

    fn join(&mut self) {
        self.born += 1;
        let name = format!("g{}", self.born);
        let (stock, seen) = (Stock::new(self.now()), (Shares::new(), 0, BTreeSet::new()));
        self.entry.alive.insert(name.clone());
        self.gateways.push(SimulatedGateway {
            name,
            stock,
            seen,
            calls: Vec::new(),
            reachable: !self.away,
            hurries: false,
        });
    }

    /// Passes a second: the gateways read what is new, and write, one after the other.
    fn pass(&mut self) {
        self.wait(1_000);
    }

    /// Passes another time. If it does not end on a full second, only gateways with a waiting request write.
    fn wait(&mut self, millis: u64) {
        self.millis += millis;
        let (now, round) = (self.now(), self.millis / millis);
        let all = self.millis.is_multiple_of(1_000);
        for (number, gateway) in self.gateways.iter_mut().enumerate() {
            if !gateway.reachable {
                let (shares, _, alive) = &gateway.seen;
                gateway.stock.continue_alone(&self.limits, shares, Planner { name: &gateway.name, alive, now });
                continue;
            }
            // some gateways read late, and their writes fail
            if round.is_multiple_of(number as u64 + 1) {
                gateway.apply_update(&self.limits, &self.entry, now);
            }
            if !all && !std::mem::take(&mut gateway.hurries) {
                continue;
            }
            let (shares, revision, alive) = gateway.seen.clone();
            let by = Planner { name: &gateway.name, alive: &alive, now };
            let next = gateway.stock.plan(&self.limits, &shares, by);
            if next != shares {
                let is_made = revision == self.entry.revision;
                gateway.stock.written(&self.limits, is_made, now);
                if is_made {
                    (self.entry.shares, self.entry.revision) = (Some(next), revision + 1);
                    self.writes += 1;
                }
                gateway.apply_update(&self.limits, &self.entry, now);
            }
        }
        let parts = |shares: &Shares| WHOLE - shares.pool(now).part;
        assert!(self.entry.shares.as_ref().is_none_or(|shares| parts(shares) <= WHOLE));
    }

    fn call(&mut self, tokens: u64) -> CapacityRequest {
        self.tickets += 1;
        CapacityRequest { cost: Cost { conversations: 1, tokens }, ticket: self.tickets }
    }

    fn settle(&mut self, gateway: usize, cost: Cost, scored: Cost) {
        let now = self.now();
        self.gateways[gateway].stock.settle(&self.limits, cost, scored, now);
        self.used.push((self.millis, scored));
    }

    fn happen(&mut self, event: &Happens) {
        let now = self.now();
        let at = |gateway: &usize| *gateway % self.gateways.len();
        match event {
            Happens::Pass(seconds) => (0..*seconds).for_each(|_| self.pass()),
            Happens::CapacityRequest { gateway, tokens } => {
                let (gateway, call) = (at(gateway), self.call(*tokens));
                if self.gateways[gateway].stock.reserve(&LIMITS, call, now).is_ok() {
                    self.gateways[gateway].calls.push(call.cost);
                }
            }
            Happens::End { gateway, scored } => {
                let gateway = at(gateway);
                if let Some(cost) = self.gateways[gateway].calls.pop() {
                    self.settle(gateway, cost, if *scored { cost } else { Cost::default() });
                }
            }
            Happens::Kill(gateway) => {
                let gone = self.gateways.remove(at(gateway));
                self.entry.alive.remove(&gone.name);
                self.join();
            }
            Happens::Leave(gateway) => {
                let gateway = at(gateway);
                for cost in std::mem::take(&mut self.gateways[gateway].calls) {
                    self.settle(gateway, cost, cost);
                }
                let gone = self.gateways.remove(gateway);
                if gone.reachable
                    && let Some(shares) = &self.entry.shares
                {
                    let next = shares.without(&gone.name, gone.stock.spent(), now);
                    (self.entry.shares, self.entry.revision) = (Some(next), self.entry.revision + 1);
                }
                self.entry.alive.remove(&gone.name);
                self.join();
            }
            Happens::Away(away) => {
                // a change reaches all gateways within milliseconds, so they have seen the last one
                let entry = &self.entry;
                let gateways = self.gateways.iter_mut().filter(|gateway| gateway.reachable);
                gateways.for_each(|gateway| gateway.apply_update(&self.limits, entry, now));
                self.away = *away;
                self.gateways.iter_mut().for_each(|gateway| gateway.reachable = !away);
            }
        }
    }

    /// Returns the tokens that a gateway admits in this many seconds under constant load.
    fn flood(&mut self, gateway: usize, seconds: u64) -> u64 {
        let mut given = 0;
        for _ in 0..seconds {
            self.pass();
            loop {
                let (call, now) = (self.call(10), self.now());
                if self.gateways[gateway].stock.reserve(&LIMITS, call, now).is_err() {
                    break;
                }
                self.settle(gateway, call.cost, call.cost);
                given += call.cost.tokens;
            }
        }
        given
    }

    /// Asserts that the usage in any interval is at most a minute's limit and what refills in that interval.
    #[track_caller]
    fn keeps_to_the_rates(&self) {
        for (number, (start, _)) in self.used.iter().enumerate() {
            let mut sum = Cost::default();
            for (time, cost) in &self.used[number..] {
                sum.tokens += cost.tokens;
                sum.conversations += cost.conversations;
                let is_over =
                    |limit: Option<u64>, sum| limit.is_some_and(|limit| sum * 60_000 > limit * (60_000 + time - start));
                assert!(!is_over(self.limits.tokens, sum.tokens), "{sum:?} in {} ms", time - start);
                assert!(!is_over(self.limits.conversations, sum.conversations), "{sum:?} in {} ms", time - start);
            }
        }
    }
}

impl SimulatedGateway {
    fn apply_update(&mut self, limits: &KeyLimits, entry: &RegistryEntry, now: Now) {
        let is_new = entry.revision != self.seen.1;
        self.seen = (entry.shares.clone().unwrap_or(Shares::new()), entry.revision, entry.alive.clone());
        if is_new {
            self.stock.apply_update(limits, &self.seen.0, Planner { name: &self.name, alive: &self.seen.2, now });
            self.hurries |= self.seen.0.lack("", |share| share.lacks_rate || share.lacks_budget);
        }
    }
}

fn happens() -> impl Strategy<Value = Happens> {
    prop_oneof![
        4 => prop_oneof![Just(1), 1..5_u64, 20..90_u64].prop_map(Happens::Pass),
        12 => (0..8_usize, 1..3_000_u64).prop_map(|(gateway, tokens)| Happens::CapacityRequest { gateway, tokens }),
        10 => (0..8_usize, prop::bool::weighted(0.8)).prop_map(|(gateway, scored)| Happens::End { gateway, scored }),
        1 => (0..8_usize).prop_map(Happens::Kill),
        1 => (0..8_usize).prop_map(Happens::Leave),
        1 => any::<bool>().prop_map(Happens::Away),
    ]
}

proptest! {
    #[test]
    fn all_gateways_together_keep_to_the_limits(
        gateways in 1..5_usize,
        events in prop::collection::vec(happens(), 1..300),
    ) {
        let mut world = SharingSimulation::new(gateways, LIMITS);
        for event in &events {
            world.happen(event);
            let in_flight: u64 = world.gateways.iter().flat_map(|gateway| &gateway.calls).map(|cost| cost.tokens).sum();
            prop_assert!(in_flight <= 4_000, "{in_flight} tokens in flight");
        }
        let day = |(millis, _): &&(u64, Cost)| START + millis / 1_000 < 1_801_440_000;
        let (first, second): (Vec<_>, Vec<_>) = world.used.iter().partition(day);
        for day in [first, second] {
            prop_assert!(day.iter().map(|(_, cost)| cost.tokens).sum::<u64>() <= 30_000);
        }
        world.keeps_to_the_rates();
    }
}

#[test]
fn the_shared_rate_moves_to_the_gateway_with_the_traffic() {
    let mut world = SharingSimulation::new(3, LIMITS);
    (0..5).for_each(|_| world.pass());
    let limits = world.flood(0, 120);
    // a minute's limit, and what refills
    assert!((12_000..=18_000).contains(&limits), "{limits}");
    let moved = world.flood(1, 120);
    assert!((9_000..=12_000).contains(&moved), "{moved}");
}

#[test]
fn gateways_without_the_registry_serve_until_their_budget_lease_is_spent() {
    let mut world = SharingSimulation::new(2, LIMITS);
    (0..5).for_each(|_| world.pass());
    world.happen(&Happens::Away(true));
    let (first, later) = (world.flood(0, 60), world.flood(0, 60));
    assert!(first >= 3_000, "{first}");
    // the lease is an eighth of the budget
    assert_eq!((first + later) / 10 * 10, 3_750);
}

#[test]
fn a_killed_gateway_loses_its_budget_lease_and_a_leaving_one_returns_it() {
    for (end, left) in [(Happens::Kill(0), 22_500), (Happens::Leave(0), 30_000)] {
        let mut world = SharingSimulation::new(1, LIMITS);
        (0..3).for_each(|_| world.pass());
        world.happen(&end);
        let given = world.flood(0, 590);
        assert!((left - 100..=left).contains(&given), "{end:?}: {given}");
    }
}

mod told;
