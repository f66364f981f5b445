//! Simulates a large cluster under load and with faults, with the real code of gateways and leaders, and reports how
//! the replicas' time is used. `make bench` runs a small one. To set the size: `cargo bench --package tests --bench
//! cluster-sim -- --seeds 3 --gateways 64 --replicas 512 --minutes 20 --load 0.95`.
//!
//! Then it runs episodes, and compares their reuse of prefixes with that of one large replica.
//!
//! A wrong or duplicate score ends the run.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a benchmark prints its results and stops at the first error"
)]

use std::time::Instant;

use simulation::{EpisodeCluster, EpisodeLoad, LoadReport, SimulatedLoad, TenantLayout};

/// The command line's arguments.
struct SimulationArgs {
    seeds: u64,
    gateways: usize,
    replicas: usize,
    minutes: f64,
    load: f64,
}

/// Mean time between two faults of a process, in milliseconds.
const FAULT_INTERVAL_MS: u64 = 600_000;
/// The share of the replicas' capacity that episodes need with a perfect cache.
const EPISODE_UTILIZATION: f64 = 0.7;

fn main() {
    let args = SimulationArgs::parse(std::env::args().skip(1));
    let gateways = args.gateways;
    let replicas = args.replicas;
    let seconds = (args.minutes * 60.0) as u64;
    let fault_interval = FAULT_INTERVAL_MS / (gateways + replicas) as u64;

    println!("\n{gateways} gateways, {replicas} replicas, {seconds} s, a fault each {fault_interval} ms");
    println!(
        "{:>4} {:>5} {:>6} {:>7} {:>6} {:>7} {:>7} {:>9} {:>9} {:>8} {:>5} {:>10} {:>9} {:>6}",
        "seed",
        "load",
        "busy",
        "idle*",
        "fill",
        "median",
        "p99",
        "answers",
        "scores",
        "refused",
        "lost",
        "events",
        "events/s",
        "wall"
    );

    for seed in 1..=args.seeds {
        let load = |share, tenants, faults| SimulatedLoad {
            gateways,
            replicas,
            seconds,
            utilization: share,
            tenants,
            fault_interval_millis: faults,
        };
        run_and_print(seed, &load(args.load, TenantLayout::Spread, fault_interval));
        let report = run_and_print(seed, &load(1.3, TenantLayout::OneAndAll, 0));
        let through_one = report.sent["one"] as f64;
        let through_all = report.sent["all"] as f64;
        let share = |tokens: f64| tokens / (through_one + through_all);
        println!(
            "     equal weights: {:.3} through one gateway, {:.3} through all",
            share(through_one),
            share(through_all)
        );
    }

    println!(
        "* idle while some gateway held work, as a share of the replicas' time; waits in full steps; events/s of a core"
    );
    print_reuse(&args);
    println!("peak memory: {} MB", peak_memory() / 1_000_000);
}

fn run_and_print(seed: u64, load: &SimulatedLoad) -> LoadReport {
    let start = Instant::now();
    let report = load.run(seed);
    let LoadReport { busy, idle, fill, median, p99: slowest_hundredth, .. } = &report;
    let LoadReport { answers, scores, refusals, lost, events, events_per_second, .. } = &report;
    println!(
        "{seed:>4} {:>5.2} {busy:>6.3} {idle:>7.4} {fill:>6.3} {median:>7.2} {slowest_hundredth:>7.2} {answers:>9} \
         {scores:>9} {refusals:>8} {lost:>5} {events:>10} {events_per_second:>9.0} {:>5.0}s",
        load.utilization,
        start.elapsed().as_secs_f64()
    );
    report
}

/// Runs episodes for at most a minute on each kind of cluster.
fn print_reuse(args: &SimulationArgs) {
    let load = EpisodeLoad {
        gateways: args.gateways,
        replicas: args.replicas,
        seconds: (args.minutes.min(1.0) * 60.0) as u64,
        utilization: EPISODE_UTILIZATION,
        fault_interval_millis: 0,
    };
    let with_faults =
        EpisodeLoad { fault_interval_millis: FAULT_INTERVAL_MS / (args.gateways + args.replicas) as u64, ..load };
    let overloaded = EpisodeLoad { utilization: 1.1, ..load };
    let best_reuse = load.run(1, EpisodeCluster::OneLargeReplica).reuse;

    println!("\nepisodes: one large replica reuses {best_reuse:.3} of the tokens");
    println!(
        "{:<17} {:>5} {:>6} {:>7} {:>6} {:>7} {:>7} {:>7} {:>9}",
        "", "load", "reuse", "of best", "busy", "idle*", "median", "p99", "events/s"
    );
    for (name, load, cluster) in [
        ("routed by prefix", load, EpisodeCluster::Routed),
        ("with faults", with_faults, EpisodeCluster::Routed),
        ("nearly full", EpisodeLoad { utilization: 0.9, ..load }, EpisodeCluster::Routed),
        ("overloaded", overloaded, EpisodeCluster::Routed),
        ("not routed", load, EpisodeCluster::Unrouted),
    ] {
        let LoadReport { reuse, busy, idle, median, p99, events_per_second, .. } = load.run(1, cluster);
        println!(
            "{name:<17} {:>5.2} {reuse:>6.3} {:>7.3} {busy:>6.3} {idle:>7.4} {median:>7.2} {p99:>7.2} {events_per_second:>9.0}",
            load.utilization,
            reuse / best_reuse
        );
    }
}

/// Returns the process's peak memory in bytes (Linux: /proc).
fn peak_memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or_default() * 1024
}

// === impl SimulationArgs ===

impl SimulationArgs {
    fn parse(mut arguments: impl Iterator<Item = String>) -> Self {
        let mut args = Self { seeds: 1, gateways: 64, replicas: 512, minutes: 20.0, load: 0.95 };
        while let Some(flag) = arguments.next() {
            // cargo adds this argument
            if flag == "--bench" {
                continue;
            }

            let value = arguments.next().unwrap_or_else(|| panic!("{flag} needs a number"));
            let number: f64 = value.parse().unwrap_or_else(|_| panic!("{flag} {value}: not a number"));
            match flag.as_str() {
                "--seeds" => args.seeds = number as u64,
                "--gateways" => args.gateways = number as usize,
                "--replicas" => args.replicas = number as usize,
                "--minutes" => args.minutes = number,
                "--load" => args.load = number,
                _ => panic!("{flag}: one of --seeds, --gateways, --replicas, --minutes, --load"),
            }
        }
        args
    }
}
