//! Simulates a cluster under load and measures its performance.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dispatch::QueueLimits;
use shard::leader::LeaderStats;

use super::clients::{Conversations, group, words};
use super::world::{Micros, SECOND, Simulation, SimulationEvent, SimulationShape};

/// The parameters of a load test.
#[derive(Debug, Clone, Copy)]
pub struct SimulatedLoad {
    /// Number of gateways.
    pub gateways: usize,
    /// Number of replicas.
    pub replicas: usize,
    /// Duration in simulated seconds.
    pub seconds: u64,
    /// Requested tokens, as a share of the replicas' capacity.
    pub share: f64,
    /// The tenants that share the load.
    pub tenants: Tenants,
    /// Milliseconds between two faults; 0 for no faults.
    pub faults: u64,
}

/// The distribution of tenants over gateways.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tenants {
    /// Several tenants, each through all gateways.
    Spread,
    /// Two tenants with the same weight and half of the load each: one through a single gateway, one through all.
    OneAndAll,
}

/// The results of a load test.
#[derive(Debug)]
pub struct LoadReport {
    /// The share of the replicas' time in which they computed.
    pub busy: f64,
    /// The share of the replicas' time in which they were idle while a gateway held work.
    pub idle: f64,
    /// The mean fill level of steps.
    pub fill: f64,
    /// The median latency of conversations, in full steps.
    pub median: f64,
    /// The 99th percentile of latencies, in full steps.
    pub slowest_hundredth: f64,
    /// Sent tokens by tenant.
    pub sent: BTreeMap<&'static str, u64>,
    /// Number of answered conversations.
    pub answers: u64,
    /// Number of scored conversations.
    pub scores: u64,
    /// Number of refused requests.
    pub refusals: u64,
    /// Number of requests without a response.
    pub lost: usize,
    /// Number of events that the gateways' cores have handled.
    pub events: u64,
    /// Number of events that a gateway's core handles in a second.
    pub events_per_second: f64,
}

/// A tenant that sends requests to a gateway at a constant rate in tokens per second.
pub(super) struct RequestSource {
    tenant: &'static str,
    gateway: usize,
    rate: f64,
}

/// Counters of a running test.
#[derive(Default)]
pub(super) struct Meter {
    /// The number of gateways that hold work, the time of the last change, and the total time in which at least one
    /// did.
    holding: usize,
    since: Micros,
    held: Micros,
    /// Start of the measurement, and the replicas' total times: computing, idle while a gateway held work, and alive.
    began: Micros,
    busy: Micros,
    idle: Micros,
    lived: Micros,
    /// Steps and tokens of finished epochs, minus those from before the measurement.
    steps: i64,
    tokens: i64,
    /// Events of all cores, and the number and total duration of the timed ones.
    handled: u64,
    sample: (u64, Duration),
}

/// One of this number of events is timed.
const SAMPLE: u64 = 16;
/// A large model with steps of 8,192 tokens, scaled down to an eighth of the tokens.
const SHAPE: SimulationShape = SimulationShape {
    gateways: 0,
    replicas: 0,
    ranks: 1,
    per_worker: 1,
    budget: 1024,
    step: 10_000,
    token: 250,
    delay: 500,
    back: 10 * SECOND,
};
const PATIENCE: Micros = 120 * SECOND;

// === impl SimulatedLoad ===

impl SimulatedLoad {
    /// Runs the load on a simulated cluster and returns the measurements.
    ///
    /// # Panics
    /// If a response is wrong.
    pub fn run(&self, seed: u64) -> LoadReport {
        let shape = SimulationShape { gateways: self.gateways, replicas: self.replicas, ..SHAPE };
        let tokens = 40 * (shape.budget * shape.replicas.div_ceil(shape.gateways)) as u64;
        let limits =
            QueueLimits { tokens: 4 * tokens.max(1 << 20), conversations: 1 << 24, longest: shape.budget as u64 };
        let mut world = Simulation::new(seed, shape, limits);
        (world.thorough, world.client_records.skipped) = (false, 15);
        // wait until all links are connected and idle credits have been returned
        world.run_for(2 * SECOND);
        self.open_sources(&mut world);
        let warm = self.seconds * SECOND / 10;
        world.run_for(warm);
        world.begin_measures();
        if self.faults > 0 {
            (world.trouble, world.slow) = (true, 2);
        }
        let mut left = self.seconds * SECOND - warm;
        while left > 0 {
            let pause = if self.faults > 0 { (self.faults * 1_000).min(left) } else { left };
            world.run_for(pause);
            left -= pause;
            if self.faults > 0 {
                world.inject_fault();
                world.cancel();
            }
        }
        self.report(&mut world)
    }

    fn open_sources(&self, world: &mut Simulation) {
        let all = self.share * (self.replicas * world.shape.budget) as f64 / world.shape.full_step() as f64;
        let (tenants, share): (&[_], _) = match self.tenants {
            Tenants::Spread => (&["a", "b", "c", "d"], 1.0),
            Tenants::OneAndAll => (&["all"], 0.5),
        };
        let each = share * all / (self.gateways * tenants.len()) as f64;
        for gateway in 0..self.gateways {
            world.sources.extend(tenants.iter().map(|tenant| RequestSource { tenant, gateway, rate: each }));
        }
        if self.tenants == Tenants::OneAndAll {
            world.sources.push(RequestSource { tenant: "one", gateway: 0, rate: 0.5 * all });
        }
        (0..world.sources.len()).for_each(|source| world.post(0, SimulationEvent::More(source)));
    }

    /// Ends the faults, waits for all responses, and returns the measurements.
    fn report(&self, world: &mut Simulation) -> LoadReport {
        let mut report = world.measures();
        world.sources.clear();
        // hundreds of pending restarts would take longer than the recovery
        world.rolling.clear();
        world.stop_faults();
        world.run_for(2 * PATIENCE);
        report.lost = world.client_records.unanswered();
        if report.lost == 0 {
            world.check_calm();
            world.client_records.skipped = 0;
            world.late_waits();
        }
        report
    }
}

// === impl Meter ===

impl Meter {
    /// Returns the total time in which at least one gateway held work.
    pub(super) fn held(&mut self, now: Micros) -> Micros {
        let since = std::mem::replace(&mut self.since, now);
        if self.holding > 0 {
            self.held += now - since;
        }
        self.held
    }

    /// Records that a replica computes for the time `took`. `idle_since` is the value of `held` at which it became
    /// idle.
    pub(super) fn computes(&mut self, now: Micros, took: Micros, idle_since: Option<Micros>) {
        self.busy += took;
        self.idle += idle_since.map_or(0, |since| self.held(now) - since);
    }

    /// Records the end of an epoch.
    pub(super) fn lived(&mut self, now: Micros, start: Micros, idle_since: Option<Micros>, stats: LeaderStats) {
        self.lived += now - start.max(self.began);
        self.idle += idle_since.map_or(0, |since| self.held(now) - since);
        self.steps += stats.steps as i64;
        self.tokens += stats.computed_tokens as i64;
    }

    /// Counts an event, and times some of them.
    pub(super) fn time<T>(&mut self, handle: impl FnOnce() -> T) -> T {
        self.handled += 1;
        if !self.handled.is_multiple_of(SAMPLE) {
            return handle();
        }
        let start = Instant::now();
        let handled = handle();
        self.sample = (self.sample.0 + 1, self.sample.1 + start.elapsed());
        handled
    }
}

fn common(a: &[u32], b: &[u32]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

// === impl Simulation ===

impl Simulation {
    /// Sends a request of a source and schedules the next one.
    pub(super) fn more(&mut self, source: usize) {
        let Some(&RequestSource { tenant, gateway, rate }) = self.sources.get(source) else { return };
        let item = self.mixed();
        let shared = item[1..].iter().map(|it| common(&item[0], it)).min().unwrap_or_default();
        let tokens = shared + item.iter().map(|it| it.len() - shared).sum::<usize>();
        let chance = (self.random.below(1 << 30) + 1) as f64 / f64::from(1 << 30);
        let after = -chance.ln() * tokens as f64 / rate;
        self.ask_at(gateway, (tenant, 1), PATIENCE, vec![item]);
        self.post(after as Micros, SimulationEvent::More(source));
    }

    /// Returns a single conversation or a group, from small ones to those that fill a step.
    fn mixed(&mut self) -> Conversations {
        let random = &mut self.random;
        match random.below(10) {
            0..5 => {
                let tokens = random.between(10, 150);
                vec![words(random, tokens).into()]
            }
            5 => {
                let tokens = random.between(200, 800);
                vec![words(random, tokens).into()]
            }
            6..9 => group(random, 8, 60, 60),
            _ => group(random, 16, 100, 100),
        }
    }

    /// Resets the counters after the warm-up.
    fn begin_measures(&mut self) {
        let held = self.meter.held(self.now);
        for epoch in self.replicas.iter_mut().filter_map(|it| it.epoch.as_mut()) {
            epoch.idle_since.iter_mut().for_each(|since| *since = held);
        }
        let (steps, tokens) = self.computed();
        let Meter { holding, since, held, .. } = self.meter;
        let (began, steps, tokens) = (self.now, -steps, -tokens);
        self.meter = Meter { holding, since, held, began, steps, tokens, ..Meter::default() };
        self.client_records.forget();
    }

    /// Returns the numbers of steps and tokens of the current epochs.
    fn computed(&self) -> (i64, i64) {
        let stats = self.replicas.iter().filter_map(|it| Some(it.epoch.as_ref()?.leader.stats()));
        stats.fold((0, 0), |(steps, tokens), it| (steps + it.steps as i64, tokens + it.computed_tokens as i64))
    }

    fn measures(&mut self) -> LoadReport {
        let (now, (steps, tokens)) = (self.now, self.computed());
        let held = self.meter.held(now);
        for epoch in self.replicas.iter().filter_map(|it| it.epoch.as_ref()) {
            self.meter.lived += now - epoch.start.max(self.meter.began);
            self.meter.idle += epoch.idle_since.map_or(0, |since| held - since);
            self.meter.busy -= epoch.free_at.saturating_sub(now).min(self.meter.busy);
        }
        let Meter { busy, idle, lived, handled, sample, .. } = self.meter;
        let (steps, tokens) = (self.meter.steps + steps, self.meter.tokens + tokens);
        let mut waits: Vec<Micros> = self.client_records.waits.values().flatten().copied().collect();
        waits.sort_unstable();
        let full = self.shape.full_step() as f64;
        let wait = |hundredths: usize| waits.get(waits.len() * hundredths / 100).map_or(0.0, |it| *it as f64 / full);
        LoadReport {
            busy: busy as f64 / lived as f64,
            idle: idle as f64 / lived as f64,
            fill: tokens as f64 / (steps * self.shape.budget as i64) as f64,
            median: wait(50),
            slowest_hundredth: wait(99),
            sent: self.client_records.sent.clone(),
            answers: self.client_records.answers(),
            scores: self.client_records.scores,
            refusals: self.client_records.refusals,
            lost: 0,
            events: handled,
            events_per_second: sample.0 as f64 / sample.1.as_secs_f64(),
        }
    }

    /// Records if a gateway holds work that it has not sent.
    pub(super) fn note_waiting(&mut self, number: usize) {
        let gateway = &mut self.gateways[number];
        let holds = gateway.core.as_ref().is_some_and(|core| core.stats().waiting_pieces > 0);
        if holds != gateway.holds {
            gateway.holds = holds;
            self.meter.held(self.now);
            self.meter.holding = if holds { self.meter.holding + 1 } else { self.meter.holding - 1 };
        }
    }
}
