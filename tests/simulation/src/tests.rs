//! Tests with random load and faults, and tests of fairness without faults.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use dispatch::{AdmissionError, QueueLimits};

use crate::load::{LARGE_MODEL, REQUEST_TIMEOUT, SimulatedLoad, TenantLayout, start_cluster};
use crate::random::SeededRandom;
use crate::score::POISON_TOKEN;
use crate::time::{Micros, SECOND};
use crate::workload::{Conversations, random_conversation, random_group, random_tokens};
use crate::world::{CacheShape, ClientTenant, ClusterShape, Simulation};

mod batch_end;
mod pins;
mod prefix_cache;
mod recovery;
mod slow_replicas;

/// The work that all replicas have computed.
#[derive(Clone, Copy, Default)]
struct ComputedWork {
    tokens: u64,
    steps: u64,
}

const SEEDS: u64 = 300;
/// The seeds of a quick run. They include 16, which has found a fault.
const QUICK_SEEDS: u64 = 50;
/// A run takes further seeds until it has seen these.
const RARE_EVENTS: [&str; 8] =
    ["asked elsewhere", "declined", "drained", "late answers", "out of step", "overdue", "promoted", "stalled"];
const STEP_TOKENS: usize = 128;
/// Duration of load and faults.
const STORM_DURATION: Micros = 800_000;

const TENANT_A: ClientTenant = ClientTenant::new("a");
const TENANT_B: ClientTenant = ClientTenant::new("b");
const STORM_TENANTS: [ClientTenant; 4] =
    [TENANT_A, ClientTenant { name: "b", weight: 2 }, ClientTenant { name: "c", weight: 5 }, ClientTenant::new("d")];

/// Clusters that the tests of fairness run on.
const CLUSTERS: [ClusterShape; 7] = [
    shape(1, 1, 2),
    shape(2, 1, 1),
    shape(2, 2, 1),
    shape(3, 1, 3),
    shape(1, 3, 2),
    shape(3, 3, 1),
    ClusterShape { cache: CacheShape::with_pages(64), ..shape(2, 2, 1) },
];

/// Returns the clusters for the depth of this run. A quick one keeps several gateways, replicas and ranks, and a cache.
fn clusters() -> Vec<ClusterShape> {
    fuzz::by_depth(vec![CLUSTERS[3], CLUSTERS[6]], CLUSTERS.to_vec())
}

const fn shape(gateways: usize, replicas: usize, ranks: usize) -> ClusterShape {
    ClusterShape {
        gateways,
        replicas,
        ranks,
        ranks_per_worker: 1,
        step_tokens: STEP_TOKENS,
        step_overhead: 1_000,
        time_per_token: 20,
        cache: CacheShape::NONE,
        max_delay: 800,
        max_restart_time: 60_000,
    }
}

fn storm_limits() -> QueueLimits {
    QueueLimits { tokens: 7_000, conversations: 150, max_conversation_tokens: STEP_TOKENS as u64 }
}

/// Returns one conversation, a group, or several groups. Some conversations have no finite score.
fn random_items(random: &mut SeededRandom) -> Vec<Conversations> {
    let (item_count, max_responses) = match random.below(20) {
        0 => (1, 40),
        1 => (random.between(1, 5), 6),
        2..8 => (1, 8),
        8 => return random_list(random),
        _ => (1, 1),
    };

    let random_item = |random: &mut SeededRandom| {
        let responses = random.between(1, max_responses);
        let prompt_tokens = random.below(60);
        let mut item = random_group(random, responses, prompt_tokens, 60);
        if random.chance(15) {
            item[0] = [&item[0][..], &[POISON_TOKEN]].concat().into();
        }
        item
    };
    (0..item_count).map(|_| random_item(random)).collect()
}

/// Returns whole conversations with one prompt, each as an item.
fn random_list(random: &mut SeededRandom) -> Vec<Conversations> {
    let prompt = random_tokens(random, 64);
    (1..5).map(|tokens| vec![[&prompt[..], &random_tokens(random, 10 * tokens)].concat().into()]).collect()
}

/// Runs load and faults for a while, then lets the cluster recover.
fn run_storm(seed: u64) -> Simulation {
    run_storm_with(seed, CacheShape::NONE, random_items)
}

/// Does the same with these caches, and with requests from `new_items`.
fn run_storm_with(
    seed: u64,
    cache: CacheShape,
    mut new_items: impl FnMut(&mut SeededRandom) -> Vec<Conversations>,
) -> Simulation {
    let mut random = SeededRandom::new(!seed);
    let mut size = || random.between(1, 3) as usize;
    let mut shape = ClusterShape { cache, ..shape(size(), size(), size()) };
    shape.ranks_per_worker = size().min(shape.ranks);
    let limits = QueueLimits { max_conversation_tokens: shape.max_tokens(0) as u64, ..storm_limits() };
    let mut world = Simulation::new(seed, shape, limits);

    let fault_level = random.below(4);
    world.injects_faults = fault_level > 0;
    world.corruption_permille = if fault_level > 1 { random.below(40) } else { 0 };

    let max_pause = random.between(1_000, 10_000);
    world.run_for(1);
    while world.now < STORM_DURATION {
        let pause = random.below(max_pause);
        world.run_for(pause);

        let burst = if random.chance(20) { 30 } else { 1 };
        for _ in 0..burst {
            let tenant = STORM_TENANTS[random.index(STORM_TENANTS.len())];
            let max_timeout = if random.chance(200) { 50_000 } else { 1_500_000 };
            let timeout = random.between(1, max_timeout);
            world.send_request(tenant, timeout, new_items(&mut random));
        }

        if random.chance(80) {
            world.cancel_random_request();
        }
        if random.chance(max_pause / 200 * fault_level) {
            world.inject_fault();
        }
    }

    world.stop_faults();
    world.run_for(4 * SECOND);
    assert_healthy_again(&mut world);
    world
}

/// Checks that after recovery no gateway keeps credits, and that new requests have a low latency.
fn assert_healthy_again(world: &mut Simulation) {
    world.assert_recovered();
    for gateway in &world.gateways {
        assert_eq!(gateway.core.as_ref().expect("it is back").stats().credits, 0);
    }

    let latencies = world.probe_latencies();
    let max_latency = world.shape.full_step() + 6 * world.shape.max_delay;
    assert!(latencies.iter().all(|latency| *latency <= max_latency), "{latencies:?}, at most {max_latency}");
}

#[test]
fn every_conversation_is_answered_once_correctly_and_in_time_under_faults() {
    let mut scores = 0;
    let mut answers = 0;
    let mut events = 0;
    let mut seen = BTreeMap::new();

    for seed in 0..SEEDS {
        let Ok(world) = catch_unwind(AssertUnwindSafe(|| run_storm(seed))) else {
            panic!("seed {seed} fails: run_storm({seed}) repeats it");
        };

        scores += world.clients.scores;
        answers += world.clients.answers();
        events += world.events;
        for (name, count) in world.clients.event_counts {
            *seen.entry(name).or_insert(0) += count;
        }

        if seed >= fuzz::by_depth(QUICK_SEEDS, SEEDS) && RARE_EVENTS.iter().all(|rare| seen.contains_key(rare)) {
            break;
        }
    }

    println!("{events} events, {answers} answers, {scores} of them scores; seen: {seen:?}");
    // Faults must not dominate, and rare events must have occurred.
    assert!(scores * 3 > answers * 2);

    for rare in RARE_EVENTS {
        assert!(seen.contains_key(rare), "{rare} was not seen in {SEEDS} seeds");
    }
}

/// Returns a cluster without faults and with large steps.
fn healthy_cluster(seed: u64, shape: ClusterShape) -> Simulation {
    let shape = ClusterShape { step_tokens: 1024, step_overhead: 2_000, time_per_token: 10, max_delay: 300, ..shape };
    let limits =
        QueueLimits { tokens: 1 << 26, conversations: 1 << 20, max_conversation_tokens: shape.max_tokens(0) as u64 };

    let mut world = Simulation::new(seed, shape, limits);
    world.run_for(SECOND / 10);
    world
}

/// Returns the time until all requests have their scores.
fn finish(world: &mut Simulation) -> Micros {
    let start = world.now;
    while world.clients.unanswered() > 0 {
        world.run_for(5_000);
    }
    assert_eq!((world.clients.refusals, world.clients.failures.len()), (0, 0));
    world.now - start
}

fn computed_work(world: &Simulation) -> ComputedWork {
    let mut work = ComputedWork::default();
    for replica in &world.replicas {
        let stats = replica.epoch.as_ref().unwrap().leader.stats();
        work.tokens += stats.computed_tokens;
        work.steps += stats.steps;
    }
    work
}

/// Runs for this time, and returns the mean fill level of the steps in it.
fn measure_fill(world: &mut Simulation, duration: Micros) -> f64 {
    let before = computed_work(world);
    world.run_for(duration);
    let after = computed_work(world);

    (after.tokens - before.tokens) as f64 / (after.steps - before.steps) as f64 / world.shape.step_tokens as f64
}

/// Returns a cluster without faults that is flooded by these tenants: the first sends single conversations, the others
/// groups.
fn flooded_cluster(seed: u64, shape: ClusterShape, tenants: &[ClientTenant]) -> Simulation {
    let mut world = healthy_cluster(seed, shape);
    for (index, tenant) in tenants.iter().enumerate() {
        for _ in 0..2_500 {
            let (responses, prompt_tokens) = if index == 0 { (1, 20) } else { (8, 150) };
            for _ in 0..8 / responses {
                let item = random_group(&mut world.random, responses, prompt_tokens, 200);
                world.send_request(*tenant, 600 * SECOND, vec![item]);
            }
        }
    }

    // Skip the start, in which the replicas' queues are filled without regard to shares.
    world.run_for(SECOND / 2);
    world.clients.sent_tokens.clear();
    world
}

/// Checks that all gateways still have work waiting, and that nothing has failed.
fn assert_flood_continues(world: &Simulation) {
    for gateway in &world.gateways {
        let stats = gateway.core.as_ref().unwrap().stats();
        assert!(stats.waiting_pieces > 0, "the flood ended too early");
        assert_eq!((stats.retried, stats.discarded), (0, 0));
    }
    assert_eq!((world.clients.refusals, world.clients.failures.len()), (0, 0));
}

#[test]
fn tenants_that_flood_share_by_weight() {
    for shape @ ClusterShape { gateways, replicas, .. } in clusters() {
        let mut world = flooded_cluster(7, shape, &[TENANT_A, ClientTenant { name: "b", weight: 3 }]);

        world.run_for(4 * SECOND);
        assert_flood_continues(&world);

        let a = world.clients.sent_tokens["a"] as f64;
        let b = world.clients.sent_tokens["b"] as f64;
        assert!((b / a / 3.0 - 1.0).abs() < 0.05, "{b} to {a} tokens, {gateways} gateways, {replicas} replicas");
    }
}

#[test]
fn checks_keep_a_small_share_beside_a_flood() {
    for shape @ ClusterShape { gateways, replicas, .. } in clusters() {
        let checks = ClientTenant { name: "a · checks", weight: 0 };
        let mut world = flooded_cluster(7, shape, &[TENANT_A, checks]);
        world.run_for(4 * SECOND);

        let share = world.clients.sent_tokens[checks.name] as f64 / world.clients.sent_tokens["a"] as f64;
        assert!((0.04..0.1).contains(&share), "{share:.3} with {gateways} gateways and {replicas} replicas");
    }
}

#[test]
fn a_flood_fills_the_steps() {
    for shape @ ClusterShape { gateways, replicas, .. } in clusters() {
        for tenants in [&[TENANT_A][..], &[TENANT_A, TENANT_B]] {
            let mut world = flooded_cluster(7, shape, tenants);
            let fill = measure_fill(&mut world, 2 * SECOND);

            assert_flood_continues(&world);

            assert!(fill > 0.85, "steps are {fill:.2} full, {gateways} x {replicas}, {} tenants", tenants.len());
        }
    }
}

#[test]
fn an_occasional_tenant_waits_at_most_four_steps_in_79_of_80_calls_under_flood() {
    for (shape, seed) in
        clusters().into_iter().flat_map(|shape| fuzz::by_depth(7..8, 7..9).map(move |seed| (shape, seed)))
    {
        let ClusterShape { gateways, replicas, .. } = shape;
        let mut world = flooded_cluster(seed, shape, &[TENANT_A, TENANT_B]);

        for _ in 0..80 {
            world.send_conversation(ClientTenant::new("rare"), 10 * SECOND, 100);
            let pause = world.random.between(SECOND / 40, SECOND / 20);
            world.run_for(pause);
        }

        world.run_for(SECOND / 5);
        assert_flood_continues(&world);

        let latencies = &mut world.clients.latencies.remove("rare").unwrap();
        assert_eq!(latencies.len(), 80);
        latencies.sort_unstable();

        let steps = |latency: Micros| latency as f64 / world.shape.full_step() as f64;
        let median = steps(latencies[40]);
        let second_longest = steps(latencies[78]);
        // The latency consists of the current step, the planned one, sometimes one more, and its own.
        assert!(
            median <= 2.6 && second_longest <= 4.0,
            "{median} and {second_longest} steps, {gateways} x {replicas}, seed {seed}"
        );
    }
}

#[test]
fn flooding_gateways_get_equal_shares_for_any_piece_size() {
    let sizes = [(20, 100), (300, 700), (900, 1024)];
    for (a, b) in sizes.into_iter().flat_map(|a| sizes.map(|b| (a, b))) {
        let mut world = healthy_cluster(3, shape(2, 1, 1));
        world.links.last_mut().unwrap().lag = 3_000;

        for (gateway, tenant, (min_tokens, max_tokens)) in [(0, TENANT_A, a), (1, TENANT_B, b)] {
            for _ in 0..800_000 / max_tokens {
                let tokens = world.random.between(min_tokens, max_tokens);
                let item = random_conversation(&mut world.random, tokens);
                world.send_request_to(gateway, tenant, 600 * SECOND, vec![item]);
            }
        }

        world.run_for(4 * SECOND);
        assert_flood_continues(&world);

        let a_sent = world.clients.sent_tokens["a"] as f64;
        let b_sent = world.clients.sent_tokens["b"] as f64;
        let tolerance = if a == b || a.max(b) < sizes[2] { 0.05 } else { 0.25 };
        assert!((a_sent / b_sent - 1.0).abs() < tolerance, "{a:?} and {b:?}: {a_sent} and {b_sent} tokens");
    }
}

#[test]
fn a_single_gateway_fills_the_steps_however_many_are_idle() {
    for gateways in [1, 8] {
        let mut world = healthy_cluster(5, shape(gateways, 1, 1));

        for _ in 0..8_000 {
            let tokens = world.random.between(20, 100);
            let item = random_conversation(&mut world.random, tokens);
            world.send_request_to(0, TENANT_A, 600 * SECOND, vec![item]);
        }

        world.run_for(SECOND / 2);
        let fill = measure_fill(&mut world, 2 * SECOND);
        assert!(fill > 0.95, "steps are {fill:.2} full with {gateways} gateways");
    }
}

#[test]
fn one_huge_request_lets_small_ones_of_its_tenant_through_within_five_steps() {
    let mut world = healthy_cluster(7, shape(1, 1, 1));
    let items = (0..400).map(|_| random_group(&mut world.random, 8, 150, 200)).collect();
    world.clients.lane = Some(1);
    world.send_request(TENANT_A, 600 * SECOND, items);
    world.clients.lane = Some(2);
    world.run_for(SECOND / 10);

    let full_step = world.shape.full_step();
    for _ in 0..60 {
        world.send_conversation(TENANT_A, 60 * SECOND, 60);
        world.run_for(3 * full_step);
    }

    assert!(world.gateways[0].core.as_ref().unwrap().stats().waiting_pieces > 0, "the huge one ended too early");
    // Only the huge request and those of the last steps are still open.
    assert!(world.clients.unanswered() <= 3, "{} are not answered within five steps", world.clients.unanswered());
}

#[test]
fn a_deadline_that_the_queue_does_not_allow_is_refused_at_once() {
    let mut world = flooded_cluster(9, shape(1, 1, 1), &[TENANT_A]);
    world.run_for(2 * SECOND);

    let items = || vec![vec![vec![5_000; 100].into()]];
    world.send_request(TENANT_A, SECOND / 2, items());
    let Some(AdmissionError::Deadline { left, wait, retry_after }) = world.clients.last_refusal.take() else {
        panic!("the deadline is taken for possible")
    };
    assert_eq!(left.as_micros() as Micros, SECOND / 2);
    assert_eq!(retry_after, Some(wait - left));

    // Another tenant does not wait behind this queue.
    world.send_request(ClientTenant::new("late"), SECOND / 2, items());
    world.run_for(SECOND / 2);
    assert_eq!((world.clients.last_refusal, world.clients.latencies["late"].len()), (None, 1));
}

/// Runs twice as many groups as can be computed, with a deadline of one second. They are spread over `lanes` lanes.
fn run_overloaded(shape: ClusterShape, lanes: u64) -> Simulation {
    let mut world = healthy_cluster(7, shape);
    let tenant = ClientTenant::new("large");

    let end = world.now + 8 * SECOND;
    let mut request_count = 0;
    while world.now < end {
        request_count += 1;
        world.clients.lane = Some(request_count % lanes);
        // A group takes two or three steps of about 12 ms.
        let item = random_group(&mut world.random, 24, 150, 200);
        world.send_request(tenant, SECOND, vec![item]);
        if request_count % 10 == 0 {
            world.clients.lane = Some(lanes);
            world.send_conversation(tenant, SECOND, 50);
        }

        let pause = world.random.below(2 * 15_000 / shape.replicas as u64);
        world.run_for(pause);
    }

    world.run_for(2 * SECOND);
    assert_eq!(world.clients.unanswered(), 0);
    world
}

#[test]
fn work_computed_under_overload_mostly_completes_whole_groups_in_time() {
    for (shape, lanes) in clusters().into_iter().flat_map(|shape| [(shape, 1), (shape, 1 << 20)]) {
        let world = run_overloaded(shape, lanes);
        let completed = world.clients.completed_tokens["large"] as f64;
        let sent = world.clients.sent_tokens["large"] as f64;
        let capacity = 8.0 * 1024.0 / 12_240.0 * SECOND as f64 * shape.replicas as f64;
        let utilization = computed_work(&world).tokens as f64 / capacity;

        let case = format!("{} x {} x {}, {lanes} lanes", shape.gateways, shape.replicas, shape.ranks);
        println!("{case}: {:.3} of what was sent, {utilization:.3} of the time", completed / sent);
        assert!(completed / sent > 0.9, "{case}");
    }
}

#[test]
fn large_calls_with_distant_deadlines_are_not_begun_too_late() {
    let mut world = start_cluster(3, ClusterShape { gateways: 1, replicas: 1, ..LARGE_MODEL });
    for _ in 0..20 {
        // A call takes 53 s.
        let items = (0..400).map(|_| random_conversation(&mut world.random, 500)).collect();
        world.send_request(TENANT_A, REQUEST_TIMEOUT, items);
        world.run_for(20 * SECOND);
    }
    world.run_for(REQUEST_TIMEOUT);

    assert!(world.clients.refusals > 0);
    assert_eq!(world.clients.completed_tokens["a"], world.clients.sent_tokens["a"]);
}

#[test]
fn forty_gateways_serve_one_version_through_an_upgrade_that_rests_halfway_and_its_rollback() {
    let mut world = healthy_cluster(11, shape(40, 6, 1));
    // Gateways are killed and restarted all the time.
    world.had_faults = true;

    let mut changes = Vec::new();
    for (generation, replicas) in [(2, 0..3), (2, 3..6), (1, 0..3), (1, 3..6)] {
        world.generation = generation;
        world.restart_queue = replicas.clone().skip(1).collect();
        world.drain(replicas.start);

        let end = world.now + SECOND;
        while world.now < end {
            world.send_conversation(TENANT_A, SECOND, 100);
            if world.random.chance(50) {
                let gateway = world.random.index(40);
                world.kill_gateway(gateway);
            }
            world.run_for(2_000);
        }

        world.run_for(SECOND);
        assert!(
            world.restart_queue.is_empty() && world.gateways.iter().all(|gateway| gateway.served_version.is_some())
        );
        let served: BTreeSet<_> =
            world.gateways.iter().map(|gateway| gateway.served_version.as_ref().unwrap().generation).collect();
        assert_eq!(served.len(), 1, "{served:?} are served");
        changes.extend(served);
    }

    assert_eq!(changes, [1, 2, 2, 1]);

    // No gateway switches back and forth.
    let mut history: Vec<_> = world.served_by_revision.values().map(|version| version.generation).collect();
    history.dedup();
    assert_eq!((history, world.clients.unanswered()), (vec![1, 2, 1], 0));
}

/// Replaces the weights replica by replica, under load and with faults.
fn run_replacement(seed: u64, replicas: usize) -> Simulation {
    let mut world = Simulation::new(seed, shape(3, replicas, 1), storm_limits());
    world.run_for(SECOND / 10);

    // A call that has begun with the old weights may end without them, and the gateway then repeats it.
    world.injects_faults = true;
    world.had_faults = true;
    world.start_replacement();

    let end = world.now + STORM_DURATION;
    while world.now < end {
        let items = random_items(&mut SeededRandom::new(world.now));
        world.send_request(TENANT_A, SECOND, items);
        if world.random.chance(10) {
            world.inject_accident();
        }
        world.continue_replacement();
        let pause = world.random.below(4_000);
        world.run_for(pause);
    }

    world.stop_faults();
    for _ in 0..400 {
        world.continue_replacement();
        world.run_for(SECOND / 100);
    }
    world.assert_recovered();
    world
}

#[test]
fn weights_are_replaced_replica_by_replica_whatever_fails() {
    for (seed, replicas) in (0..fuzz::by_depth(9, SEEDS / 10)).zip([2, 3, 5].into_iter().cycle()) {
        let Ok(world) = catch_unwind(AssertUnwindSafe(|| run_replacement(seed, replicas))) else {
            panic!("seed {seed} fails: run_replacement({seed}, {replicas}) repeats it");
        };

        // Gateways change once, and in the end all replicas have the new weights.
        let mut served: Vec<_> = world.served_by_revision.values().map(|version| version.generation).collect();
        served.dedup();
        let held: BTreeSet<_> = world.records.values().map(|record| record.version.generation).collect();
        assert_eq!((served, held), (vec![1, 2], BTreeSet::from([2])), "seed {seed}, {replicas} replicas");
    }
}

#[test]
fn a_promotion_delays_no_request_by_50_ms_if_replicas_have_both_versions() {
    let mut world = healthy_cluster(5, shape(4, 4, 1));

    // Half of the replicas get the new weights.
    world.generation = 2;
    world.restart_queue = [3].into();
    world.drain(2);
    world.run_for(SECOND);
    world.promote(Some(1));
    let held: Vec<_> = world.records.values().map(|record| record.version.generation).collect();
    assert_eq!(held, [1, 1, 2, 2]);

    let measure_max_latency = |world: &mut Simulation| {
        world.clients.latencies.clear();
        for _ in 0..500 {
            world.send_conversation(TENANT_A, SECOND, 100);
            world.run_for(1_000);
        }
        world.run_for(SECOND / 10);
        world.clients.latencies["a"].iter().max().copied().unwrap()
    };

    let before = measure_max_latency(&mut world);
    world.promote(Some(2));
    let after = measure_max_latency(&mut world);
    assert!(after < before + 50_000, "{after} us with a promotion, {before} us without");
}

#[test]
fn replicas_idle_under_1_percent_at_95_percent_load_with_faults() {
    let load = SimulatedLoad {
        gateways: 4,
        replicas: 12,
        seconds: 30,
        utilization: 0.95,
        tenants: TenantLayout::Spread,
        fault_interval_millis: 10_000,
    };
    let report = load.run(3);
    println!("{report:?}");
    assert!(report.idle < 0.01 && report.scores > 5_000);
    assert!(report.p99 < 20.0);
    assert_eq!(report.lost, 0);
}

#[test]
fn equal_tenants_get_equal_shares_through_one_gateway_or_all() {
    let load = SimulatedLoad {
        gateways: 8,
        replicas: 8,
        seconds: 30,
        utilization: 1.3,
        tenants: TenantLayout::OneAndAll,
        fault_interval_millis: 0,
    };
    let report = load.run(3);
    println!("{report:?}");
    let one = report.sent["one"] as f64;
    let all = report.sent["all"] as f64;
    assert!((one / (one + all) - 0.5).abs() < 0.02, "{one} and {all} tokens");
    assert_eq!(report.lost, 0);
}
