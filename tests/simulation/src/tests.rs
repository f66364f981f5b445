//! Tests with random load and faults, and tests of fairness without faults.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use dispatch::{AdmissionError, QueueLimits};

use super::clients::{Conversations, group, words};
use super::load::{SimulatedLoad, Tenants};
use super::score::POISON;
use super::world::{Micros, SECOND, SeededRandom, Simulation, SimulationShape};

const SEEDS: u64 = 300;
/// Tokens of a step.
const BUDGET: usize = 128;
/// Duration of load and faults.
const STORM: Micros = 800_000;

const TENANTS: [(&str, u32); 4] = [("a", 1), ("b", 2), ("c", 5), ("d", 1)];

fn shape(gateways: usize, replicas: usize, ranks: usize) -> SimulationShape {
    let (step, token, delay, back) = (1_000, 20, 800, 60_000);
    SimulationShape { gateways, replicas, ranks, per_worker: 1, budget: BUDGET, step, token, delay, back }
}

fn storm_limits() -> QueueLimits {
    QueueLimits { tokens: 7_000, conversations: 150, longest: BUDGET as u64 }
}

/// Returns one conversation, a group, or several groups. Some conversations have no finite score.
fn items(random: &mut SeededRandom) -> Vec<Conversations> {
    let (number, responses) = match random.below(20) {
        0 => (1, 40),
        1 => (random.between(1, 5), 6),
        2..8 => (1, 8),
        _ => (1, 1),
    };
    let item = |random: &mut SeededRandom| {
        let (responses, prompt) = (random.between(1, responses), random.below(60));
        let mut item = group(random, responses, prompt, 60);
        if random.chance(15) {
            item[0] = [&item[0][..], &[POISON]].concat().into();
        }
        item
    };
    (0..number).map(|_| item(random)).collect()
}

/// Runs load and faults for a while, then lets the cluster recover.
fn storm(seed: u64) -> Simulation {
    let mut random = SeededRandom(!seed);
    let mut size = || random.between(1, 3) as usize;
    let mut shape = shape(size(), size(), size());
    shape.per_worker = size().min(shape.ranks);
    let mut world = Simulation::new(seed, shape, storm_limits());
    let wild = random.below(4);
    world.trouble = wild > 0;
    world.wrong = if wild > 1 { random.below(40) } else { 0 };
    let busy = random.between(1_000, 10_000);
    world.run_for(1);
    while world.now < STORM {
        let pause = random.below(busy);
        world.run_for(pause);
        let times = if random.chance(20) { 30 } else { 1 };
        for _ in 0..times {
            let tenant = TENANTS[random.below(4) as usize];
            let longest = if random.chance(200) { 50_000 } else { 1_500_000 };
            let patience = random.between(1, longest);
            world.ask(tenant, patience, items(&mut random));
        }
        if random.chance(80) {
            world.cancel();
        }
        if random.chance(busy / 200 * wild) {
            world.inject_fault();
        }
    }
    world.stop_faults();
    world.run_for(4 * SECOND);
    check_calm(&mut world);
    world
}

/// Checks that after recovery no gateway keeps credits, and that new requests have a low latency.
fn check_calm(world: &mut Simulation) {
    world.check_calm();
    for gateway in &world.gateways {
        assert_eq!(gateway.core.as_ref().expect("it is back").stats().credits, 0);
    }
    let waits = world.late_waits();
    let most = world.shape.full_step() + 6 * world.shape.delay;
    assert!(waits.iter().all(|wait| *wait <= most), "{waits:?}, at most {most}");
}

#[test]
fn every_conversation_is_answered_once_correctly_and_in_time_under_faults() {
    let (mut scores, mut answers, mut events, mut seen) = (0, 0, 0, BTreeMap::new());
    for seed in 0..SEEDS {
        match catch_unwind(AssertUnwindSafe(|| storm(seed))) {
            Ok(world) => {
                scores += world.client_records.scores;
                answers += world.client_records.answers();
                events += world.events;
                for (what, times) in world.client_records.seen {
                    *seen.entry(what).or_insert(0) += times;
                }
            }
            Err(_) => panic!("seed {seed} fails: storm({seed}) repeats it"),
        }
    }
    println!("{SEEDS} seeds, {events} events, {answers} answers, {scores} of them scores; seen: {seen:?}");
    // check that faults do not dominate and that rare events did occur
    assert!(scores * 3 > answers * 2);
    for rare in
        ["asked elsewhere", "declined", "drained", "late answers", "out of step", "overdue", "promoted", "stalled"]
    {
        assert!(seen.contains_key(rare), "{rare} was not seen in {SEEDS} seeds");
    }
}

/// Returns a cluster without faults and with large steps.
fn calm(seed: u64, shape: SimulationShape) -> Simulation {
    let shape = SimulationShape { budget: 1024, step: 2_000, token: 10, delay: 300, ..shape };
    let limits = QueueLimits { tokens: 1 << 26, conversations: 1 << 20, longest: 1024 };
    let mut world = Simulation::new(seed, shape, limits);
    world.run_for(SECOND / 10);
    world
}

/// Returns the numbers of tokens and steps that all replicas have computed.
fn computed(world: &Simulation) -> (u64, u64) {
    let stats = world.replicas.iter().map(|replica| replica.epoch.as_ref().unwrap().leader.stats());
    stats.fold((0, 0), |(tokens, steps), it| (tokens + it.computed_tokens, steps + it.steps))
}

/// Returns the mean fill level of the steps since `before`.
fn fill(world: &Simulation, before: (u64, u64)) -> f64 {
    let after = computed(world);
    (after.0 - before.0) as f64 / (after.1 - before.1) as f64 / world.shape.budget as f64
}

/// Returns a cluster without faults that is flooded by these tenants: the first sends single conversations, the others
/// groups.
fn flooded(seed: u64, shape: SimulationShape, tenants: &[(&'static str, u32)]) -> Simulation {
    let mut world = calm(seed, shape);
    for (number, tenant) in tenants.iter().enumerate() {
        for _ in 0..2_500 {
            let (responses, prompt) = if number == 0 { (1, 20) } else { (8, 150) };
            for _ in 0..8 / responses {
                let what = group(&mut world.random, responses, prompt, 200);
                world.ask(*tenant, 600 * SECOND, vec![what]);
            }
        }
    }
    // skip the start, in which the replicas' queues are filled without regard to shares
    world.run_for(SECOND / 2);
    world.client_records.sent.clear();
    world
}

fn check_flood(world: &Simulation) {
    for gateway in &world.gateways {
        let stats = gateway.core.as_ref().unwrap().stats();
        assert!(stats.waiting_pieces > 0, "the flood ended too early");
        assert_eq!((stats.retried, stats.discarded), (0, 0));
    }
    assert_eq!((world.client_records.refusals, world.client_records.failures.len()), (0, 0));
}

/// Numbers of gateways, replicas and ranks.
const CLUSTERS: [(usize, usize, usize); 6] = [(1, 1, 2), (2, 1, 1), (2, 2, 1), (3, 1, 3), (1, 3, 2), (3, 3, 1)];

#[test]
fn tenants_that_flood_share_by_weight() {
    for (gateways, replicas, ranks) in CLUSTERS {
        let mut world = flooded(7, shape(gateways, replicas, ranks), &[("a", 1), ("b", 3)]);
        world.run_for(4 * SECOND);
        check_flood(&world);
        let (a, b) = (world.client_records.sent["a"] as f64, world.client_records.sent["b"] as f64);
        assert!((b / a / 3.0 - 1.0).abs() < 0.05, "{b} to {a} tokens, {gateways} gateways, {replicas} replicas");
    }
}

#[test]
fn a_flood_fills_the_steps() {
    for (gateways, replicas, ranks) in CLUSTERS {
        for tenants in [&[("a", 1)][..], &[("a", 1), ("b", 1)]] {
            let mut world = flooded(7, shape(gateways, replicas, ranks), tenants);
            let before = computed(&world);
            world.run_for(2 * SECOND);
            check_flood(&world);
            let fill = fill(&world, before);
            assert!(fill > 0.85, "steps are {fill:.2} full, {gateways} x {replicas}, {} tenants", tenants.len());
        }
    }
}

#[test]
fn an_occasional_tenant_waits_at_most_four_steps_in_79_of_80_calls_under_flood() {
    for ((gateways, replicas, ranks), seed) in CLUSTERS.into_iter().flat_map(|cluster| [(cluster, 7), (cluster, 8)]) {
        let mut world = flooded(seed, shape(gateways, replicas, ranks), &[("a", 1), ("b", 1)]);
        for _ in 0..80 {
            let what = vec![words(&mut world.random, 100).into()];
            world.ask(("rare", 1), 10 * SECOND, vec![what]);
            let pause = world.random.between(SECOND / 40, SECOND / 20);
            world.run_for(pause);
        }
        world.run_for(SECOND / 5);
        check_flood(&world);
        let waits = &mut world.client_records.waits.remove("rare").unwrap();
        assert_eq!(waits.len(), 80);
        waits.sort_unstable();
        let steps = |wait: Micros| wait as f64 / world.shape.full_step() as f64;
        let (median, longest) = (steps(waits[40]), steps(waits[78]));
        // the latency consists of the current step, the planned one, sometimes one more, and its own
        assert!(median <= 2.6 && longest <= 4.0, "{median} and {longest} steps, {gateways} x {replicas}, seed {seed}");
    }
}

#[test]
fn flooding_gateways_get_equal_shares_for_any_piece_size() {
    let sizes = [(20, 100), (300, 700), (900, 1024)];
    for (a, b) in sizes.into_iter().flat_map(|a| sizes.map(|b| (a, b))) {
        let mut world = calm(3, shape(2, 1, 1));
        world.links.last_mut().unwrap().lag = 3_000;
        for (gateway, tenant, (low, high)) in [(0, "a", a), (1, "b", b)] {
            for _ in 0..800_000 / high {
                let tokens = world.random.between(low, high);
                let what = vec![words(&mut world.random, tokens).into()];
                world.ask_at(gateway, (tenant, 1), 600 * SECOND, vec![what]);
            }
        }
        world.run_for(4 * SECOND);
        check_flood(&world);
        let (a_sent, b_sent) = (world.client_records.sent["a"] as f64, world.client_records.sent["b"] as f64);
        let most = if a == b || a.max(b) < sizes[2] { 0.05 } else { 0.25 };
        assert!((a_sent / b_sent - 1.0).abs() < most, "{a:?} and {b:?}: {a_sent} and {b_sent} tokens");
    }
}

#[test]
fn a_single_gateway_fills_the_steps_however_many_are_idle() {
    for gateways in [1, 8] {
        let mut world = calm(5, shape(gateways, 1, 1));
        for _ in 0..8_000 {
            let tokens = world.random.between(20, 100);
            let what = vec![words(&mut world.random, tokens).into()];
            world.ask_at(0, ("a", 1), 600 * SECOND, vec![what]);
        }
        world.run_for(SECOND / 2);
        let before = computed(&world);
        world.run_for(2 * SECOND);
        let fill = fill(&world, before);
        assert!(fill > 0.95, "steps are {fill:.2} full with {gateways} gateways");
    }
}

#[test]
fn one_huge_request_lets_small_ones_of_its_tenant_through_within_five_steps() {
    let mut world = calm(7, shape(1, 1, 1));
    let items = (0..400).map(|_| group(&mut world.random, 8, 150, 200)).collect();
    world.client_records.lane = Some(1);
    world.ask(("a", 1), 600 * SECOND, items);
    world.client_records.lane = Some(2);
    world.run_for(SECOND / 10);
    let full = world.shape.full_step();
    for _ in 0..60 {
        let what = vec![words(&mut world.random, 60).into()];
        world.ask(("a", 1), 60 * SECOND, vec![what]);
        world.run_for(3 * full);
    }
    assert!(world.gateways[0].core.as_ref().unwrap().stats().waiting_pieces > 0, "the huge one ended too early");
    // only the huge request and those of the last steps are still open
    assert!(
        world.client_records.unanswered() <= 3,
        "{} are not answered within five steps",
        world.client_records.unanswered()
    );
}

#[test]
fn a_deadline_that_the_queue_does_not_allow_is_refused_at_once() {
    let mut world = flooded(9, shape(1, 1, 1), &[("a", 1)]);
    world.run_for(2 * SECOND);
    let tokens = || vec![vec![vec![5_000; 100].into()]];
    world.ask(("a", 1), SECOND / 2, tokens());
    let Some(AdmissionError::Deadline { left, wait, retry_after }) = world.client_records.refused.take() else {
        panic!("the deadline is taken for possible")
    };
    assert_eq!(left.as_micros() as Micros, SECOND / 2);
    assert_eq!(retry_after, Some(wait - left));
    // another tenant does not wait behind this queue
    world.ask(("late", 1), SECOND / 2, tokens());
    world.run_for(SECOND / 2);
    assert_eq!((world.client_records.refused, world.client_records.waits["late"].len()), (None, 1));
}

/// Runs twice as many groups as can be computed, with a deadline of one second. They are spread over `lanes` lanes.
fn overloaded((gateways, replicas, ranks): (usize, usize, usize), lanes: u64) -> Simulation {
    let mut world = calm(7, shape(gateways, replicas, ranks));
    let end = world.now + 8 * SECOND;
    let mut asked = 0;
    while world.now < end {
        asked += 1;
        world.client_records.lane = Some(asked % lanes);
        // two or three steps of about 12 ms
        let what = group(&mut world.random, 24, 150, 200);
        world.ask(("large", 1), SECOND, vec![what]);
        if asked % 10 == 0 {
            world.client_records.lane = Some(lanes);
            let what = vec![words(&mut world.random, 50).into()];
            world.ask(("large", 1), SECOND, vec![what]);
        }
        let pause = world.random.below(2 * 15_000 / replicas as u64);
        world.run_for(pause);
    }
    world.run_for(2 * SECOND);
    assert_eq!(world.client_records.unanswered(), 0);
    world
}

#[test]
fn work_computed_under_overload_mostly_completes_whole_groups_in_time() {
    for (cluster, lanes) in CLUSTERS.into_iter().flat_map(|cluster| [(cluster, 1), (cluster, 1 << 20)]) {
        let world = overloaded(cluster, lanes);
        let (whole, sent) = (world.client_records.whole["large"] as f64, world.client_records.sent["large"] as f64);
        let possible = computed(&world).0 as f64 / (8.0 * 1024.0 / 12_240.0 * SECOND as f64 * cluster.1 as f64);
        println!("{cluster:?}, {lanes} lanes: {:.3} of what was sent, {possible:.3} of the time", whole / sent);
        assert!(whole / sent > 0.9, "{cluster:?}, {lanes} lanes");
    }
}

#[test]
fn forty_gateways_serve_one_version_through_an_upgrade_that_rests_halfway_and_its_rollback() {
    let mut world = calm(11, shape(40, 6, 1));
    // gateways are killed and restarted all the time
    world.had_faults = true;
    let mut changes = Vec::new();
    for (generation, replicas) in [(2, 0..3), (2, 3..6), (1, 0..3), (1, 3..6)] {
        world.generation = generation;
        world.rolling = replicas.clone().skip(1).collect();
        world.drain(replicas.start);
        let end = world.now + SECOND;
        while world.now < end {
            let what = vec![words(&mut world.random, 100).into()];
            world.ask(("a", 1), SECOND, vec![what]);
            if world.random.chance(50) {
                let gateway = world.random.below(40) as usize;
                world.kill_gateway(gateway);
            }
            world.run_for(2_000);
        }
        world.run_for(SECOND);
        assert!(world.rolling.is_empty() && world.gateways.iter().all(|it| it.serves.is_some()));
        let served: BTreeSet<_> = world.gateways.iter().map(|it| it.serves.as_ref().unwrap().generation).collect();
        assert_eq!(served.len(), 1, "{served:?} are served");
        changes.extend(served);
    }
    assert_eq!(changes, [1, 2, 2, 1]);
    // no gateway switches to and fro
    let mut history: Vec<_> = world.served.values().map(|version| version.generation).collect();
    history.dedup();
    assert_eq!((history, world.client_records.unanswered()), (vec![1, 2, 1], 0));
}

/// Replaces the weights replica by replica, under load and with faults.
fn replaced(seed: u64, replicas: usize) -> Simulation {
    let mut world = Simulation::new(seed, shape(3, replicas, 1), storm_limits());
    world.run_for(SECOND / 10);
    // a call that has begun with the old weights may end without them, and the gateway then repeats it
    (world.trouble, world.had_faults) = (true, true);
    world.start_replacement();
    let end = world.now + STORM;
    while world.now < end {
        let what = items(&mut SeededRandom(world.now));
        world.ask(TENANTS[0], SECOND, what);
        if world.random.chance(10) {
            world.inject_failure();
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
    world.check_calm();
    world
}

#[test]
fn weights_are_replaced_replica_by_replica_whatever_fails() {
    for (seed, replicas) in (0..SEEDS / 10).zip([2, 3, 5].into_iter().cycle()) {
        let Ok(world) = catch_unwind(AssertUnwindSafe(|| replaced(seed, replicas))) else {
            panic!("seed {seed} fails: replaced({seed}, {replicas}) repeats it");
        };
        // gateways change once, and in the end all replicas have the new weights
        let mut served: Vec<_> = world.served.values().map(|version| version.generation).collect();
        served.dedup();
        let held: BTreeSet<_> = world.records.values().map(|record| record.version.generation).collect();
        assert_eq!((served, held), (vec![1, 2], BTreeSet::from([2])), "seed {seed}, {replicas} replicas");
    }
}

#[test]
fn a_promotion_delays_no_request_by_50_ms_if_replicas_have_both_versions() {
    let mut world = calm(5, shape(4, 4, 1));
    // half of the replicas get the new weights
    (world.generation, world.rolling) = (2, [3].into());
    world.drain(2);
    world.run_for(SECOND);
    world.promote(Some(1));
    let held: Vec<_> = world.records.values().map(|record| record.version.generation).collect();
    assert_eq!(held, [1, 1, 2, 2]);
    let wait = |world: &mut Simulation| {
        world.client_records.waits.clear();
        for _ in 0..500 {
            let what = vec![words(&mut world.random, 100).into()];
            world.ask(("a", 1), SECOND, vec![what]);
            world.run_for(1_000);
        }
        world.run_for(SECOND / 10);
        world.client_records.waits["a"].iter().max().copied().unwrap()
    };
    let (before, _) = (wait(&mut world), world.promote(Some(2)));
    let after = wait(&mut world);
    assert!(after < before + 50_000, "{after} us with a promotion, {before} us without");
}

#[test]
fn replicas_idle_under_1_percent_at_95_percent_load_with_faults() {
    let load =
        SimulatedLoad { gateways: 4, replicas: 12, seconds: 30, share: 0.95, tenants: Tenants::Spread, faults: 10_000 };
    let report = load.run(3);
    println!("{report:?}");
    assert!(report.idle < 0.01 && report.scores > 5_000);
    assert!(report.slowest_hundredth < 20.0);
    assert_eq!(report.lost, 0);
}

#[test]
fn equal_tenants_get_equal_shares_through_one_gateway_or_all() {
    let load =
        SimulatedLoad { gateways: 8, replicas: 8, seconds: 30, share: 1.3, tenants: Tenants::OneAndAll, faults: 0 };
    let report = load.run(3);
    println!("{report:?}");
    let (one, all) = (report.sent["one"] as f64, report.sent["all"] as f64);
    assert!((one / (one + all) - 0.5).abs() < 0.02, "{one} and {all} tokens");
    assert_eq!(report.lost, 0);
}
