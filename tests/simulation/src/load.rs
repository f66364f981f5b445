//! Simulates a cluster under load and measures its performance.

use std::collections::BTreeMap;

use dispatch::QueueLimits;

use crate::meter::LoadMeter;
use crate::time::{Micros, SECOND};
use crate::world::{CacheShape, ClientTenant, ClusterShape, RequestSource, Simulation};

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
    pub utilization: f64,
    /// The tenants that share the load.
    pub tenants: TenantLayout,
    /// Milliseconds between two faults; 0 for no faults.
    pub fault_interval_millis: u64,
}

/// The distribution of tenants over gateways.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TenantLayout {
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
    /// The share of the input tokens that came from the prefix cache.
    pub reuse: f64,
    /// The median latency of conversations, in full steps.
    pub median: f64,
    /// The 99th percentile of latencies, in full steps.
    pub p99: f64,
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

/// A large model with steps of 8,192 tokens, scaled down to an eighth of the tokens.
pub(crate) const LARGE_MODEL: ClusterShape = ClusterShape {
    gateways: 0,
    replicas: 0,
    ranks: 1,
    ranks_per_worker: 1,
    step_tokens: 1024,
    step_overhead: 10_000,
    time_per_token: 250,
    cache: CacheShape::NONE,
    max_delay: 500,
    max_restart_time: 10 * SECOND,
};

pub(crate) const REQUEST_TIMEOUT: Micros = 120 * SECOND;

// === impl SimulatedLoad ===

impl SimulatedLoad {
    /// Runs the load on a simulated cluster and returns the measurements.
    ///
    /// # Panics
    /// If a response is wrong.
    pub fn run(&self, seed: u64) -> LoadReport {
        let mut world =
            start_cluster(seed, ClusterShape { gateways: self.gateways, replicas: self.replicas, ..LARGE_MODEL });
        self.start_sources(&mut world);

        let duration = self.seconds * SECOND;
        world.run_for(duration / 10);
        measure(&mut world, duration - duration / 10, self.fault_interval_millis)
    }

    fn start_sources(&self, world: &mut Simulation) {
        let total_rate =
            self.utilization * (self.replicas * world.shape.step_tokens) as f64 / world.shape.full_step() as f64;
        let (spread_tenants, spread_fraction): (&[_], _) = match self.tenants {
            TenantLayout::Spread => (&["a", "b", "c", "d"], 1.0),
            TenantLayout::OneAndAll => (&["all"], 0.5),
        };

        let rate = spread_fraction * total_rate / (self.gateways * spread_tenants.len()) as f64;
        for gateway in 0..self.gateways {
            for tenant in spread_tenants.iter().copied().map(ClientTenant::new) {
                world.start_source(RequestSource { tenant, gateway, rate, timeout: REQUEST_TIMEOUT });
            }
        }

        if self.tenants == TenantLayout::OneAndAll {
            let tenant = ClientTenant::new("one");
            let rate = 0.5 * total_rate;
            world.start_source(RequestSource { tenant, gateway: 0, rate, timeout: REQUEST_TIMEOUT });
        }
    }
}

/// Returns a cluster that is ready for load.
pub(crate) fn start_cluster(seed: u64, shape: ClusterShape) -> Simulation {
    let backlog_tokens = 40 * (shape.step_tokens * shape.replicas.div_ceil(shape.gateways)) as u64;
    let limits = QueueLimits {
        tokens: 4 * backlog_tokens.max(1 << 20),
        conversations: 1 << 24,
        max_conversation_tokens: shape.max_tokens(0) as u64,
    };

    let mut world = Simulation::new(seed, shape, limits);
    world.is_thorough = false;
    world.clients.latencies_to_skip = 15;

    // Wait until all links are connected and idle credits have been returned.
    world.run_for(2 * SECOND);
    world
}

/// Measures a cluster under load for this time, and lets it recover. An interval of 0 stands for no faults.
pub(crate) fn measure(world: &mut Simulation, duration: Micros, fault_interval_millis: u64) -> LoadReport {
    start_measuring(world);
    if fault_interval_millis > 0 {
        run_with_faults(world, duration, fault_interval_millis * 1_000);
    } else {
        world.run_for(duration);
    }
    let report = finish_measuring(world);

    LoadReport { lost: recover(world), ..report }
}

/// Runs for this time, with a fault and a cancelled request after each `interval`.
fn run_with_faults(world: &mut Simulation, duration: Micros, interval: Micros) {
    world.injects_faults = true;
    world.slow_step_permille = 2;

    let end = world.now + duration;
    while world.now < end {
        world.run_for(interval.min(end - world.now));
        world.inject_fault();
        world.cancel_random_request();
    }
}

/// Ends the load and the faults, and waits for all responses. Returns the number of requests without one.
fn recover(world: &mut Simulation) -> usize {
    world.stop_sources();
    // Hundreds of pending restarts would take longer than the recovery.
    world.restart_queue.clear();
    world.stop_faults();
    world.run_for(2 * REQUEST_TIMEOUT);

    let lost = world.clients.unanswered();
    if lost == 0 {
        world.assert_recovered();
        world.clients.latencies_to_skip = 0;
        world.probe_latencies();
    }
    lost
}

// === measurements ===

/// Resets the counters after the warm-up.
fn start_measuring(world: &mut Simulation) {
    world.clients.reset_statistics();
    world.meter = LoadMeter::new(world.now);

    let backlog_time = world.backlog_clock.read(world.now);
    for epoch in world.replicas.iter_mut().filter_map(|replica| replica.epoch.as_mut()) {
        if epoch.idle_since.is_some() {
            epoch.idle_since = Some(backlog_time);
        }

        // The counters of a leader cover its whole epoch.
        world.meter.count(epoch.leader.stats(), -1);
    }
}

fn finish_measuring(world: &mut Simulation) -> LoadReport {
    let now = world.now;
    let meter = &mut world.meter;
    for epoch in world.replicas.iter().filter_map(|replica| replica.epoch.as_ref()) {
        meter.record_epoch(epoch.start, now, epoch.leader.stats());
        meter.idle_time += world.backlog_clock.since(epoch.idle_since, now);

        // Steps count as busy time when they start, so the rest of the running ones is taken back.
        meter.busy_time = meter.busy_time.saturating_sub(epoch.busy_until.saturating_sub(now));
    }

    let mut latencies: Vec<Micros> = world.clients.latencies.values().flatten().copied().collect();
    latencies.sort_unstable();
    let full_step = world.shape.full_step() as f64;
    let percentile = |percent: usize| {
        latencies.get(latencies.len() * percent / 100).map_or(0.0, |latency| *latency as f64 / full_step)
    };

    LoadReport {
        busy: meter.busy_time as f64 / meter.alive_time as f64,
        idle: meter.idle_time as f64 / meter.alive_time as f64,
        fill: meter.tokens as f64 / (meter.steps * world.shape.step_tokens as i64) as f64,
        reuse: meter.reused_tokens as f64 / meter.input_tokens as f64,
        median: percentile(50),
        p99: percentile(99),
        sent: world.clients.sent_tokens.clone(),
        answers: world.clients.answers(),
        scores: world.clients.scores,
        refusals: world.clients.refusals,
        lost: 0,
        events: meter.core_events,
        events_per_second: meter.events_per_second(),
    }
}
