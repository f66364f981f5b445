//! Tests of clusters with prefix caches: faults, routing by prefix, long conversations, and memory.

use model::PoolSize;
use protocol::{CostModel, PAGE_TOKENS};

use super::*;
use crate::load::{LARGE_MODEL, start_cluster};
use crate::reuse::{EpisodeCluster, EpisodeLoad};
use crate::workload::random_tokens;
use crate::world::{EpisodeSource, RequestSource};

const EPISODES: EpisodeLoad =
    EpisodeLoad { gateways: 4, replicas: 8, seconds: 20, utilization: 0.7, fault_interval_millis: 0 };

fn leader_stats(world: &Simulation) -> impl Iterator<Item = shard::leader::LeaderStats> {
    world.replicas.iter().map(|replica| replica.epoch.as_ref().unwrap().leader.stats())
}

/// Runs a storm with pools of a few pages. Half of the requests continue one of a few texts, up to the longest
/// conversation that a pool holds.
fn run_storm_with_pools(seed: u64) -> Simulation {
    let mut random = SeededRandom::new(seed);
    let pages = random.between(3, 12) as usize;
    let states = if random.chance(300) { random.between(2, 4) as usize } else { 0 };
    let cache = CacheShape {
        pool: PoolSize { pages, states },
        is_mixed: random.chance(300),
        shares_pages: random.chance(500),
        cost: CostModel::new(random.below(2) * 2_000),
        known_prefixes: 16,
    };

    let max_tokens = (pages * PAGE_TOKENS) as u64;
    let texts = [(); 3].map(|()| random_tokens(&mut random, max_tokens));
    run_storm_with(seed, cache, |random| {
        if random.chance(500) {
            return random_items(random);
        }

        let prompt = &texts[random.index(texts.len())][..random.between(1, max_tokens - 20) as usize];
        let responses = random.between(1, 2);
        vec![(0..responses).map(|_| [prompt, &random_tokens(random, 20)].concat().into()).collect()]
    })
}

#[test]
fn every_conversation_is_answered_once_and_correctly_under_faults_with_small_pools() {
    let mut reused_tokens = 0;
    let mut evicted_pages = 0;

    let seeds = fuzz::by_depth(QUICK_SEEDS, SEEDS) / 3;
    for seed in 0..=seeds {
        let Ok(world) = catch_unwind(AssertUnwindSafe(|| run_storm_with_pools(seed))) else {
            panic!("seed {seed} fails: run_storm_with_pools({seed}) repeats it");
        };

        for stats in leader_stats(&world) {
            reused_tokens += stats.reused_tokens;
            evicted_pages += stats.evicted_pages;
        }
    }

    println!("{reused_tokens} reused tokens, {evicted_pages} evicted pages");
    assert!(reused_tokens > 1_000 * seeds && evicted_pages > 10 * seeds);
}

#[test]
fn episodes_reach_80_percent_of_the_reuse_of_one_large_replica() {
    let best = EPISODES.run(1, EpisodeCluster::OneLargeReplica);
    assert!(best.reuse > 0.75, "{best:?}");

    let with_faults = EpisodeLoad { fault_interval_millis: 7_000, ..EPISODES };
    let nearly_full = EpisodeLoad { utilization: 0.9, ..EPISODES };
    let overloaded = EpisodeLoad { utilization: 1.1, ..EPISODES };

    // Under overload, a replica without work for its own prefixes takes that of others.
    let loads = [(with_faults, 0.8), (nearly_full, 0.8), (overloaded, 0.7)];
    for &(load, min_share) in fuzz::by_depth(&loads[..1], &loads) {
        let report = load.run(1, EpisodeCluster::Routed);
        println!("{load:?}: {:.3} of the best, {report:?}", report.reuse / best.reuse);
        assert!(report.reuse > min_share * best.reuse && report.lost == 0, "{load:?}");
    }
}

#[test]
fn a_system_prompt_does_not_draw_its_episodes_to_one_replica() {
    let mut world = EpisodeLoad { utilization: 0.3, ..EPISODES }.start(2, EpisodeCluster::Routed);
    world.run_for(60 * SECOND);

    let computed: Vec<u64> = leader_stats(&world).map(|stats| stats.computed_tokens).collect();
    let mean = computed.iter().sum::<u64>() / computed.len() as u64;
    assert!(computed.iter().all(|tokens| tokens.abs_diff(mean) < mean / 2), "{computed:?}");
}

#[test]
fn episodes_and_a_flood_without_prefixes_share_the_replicas_equally() {
    let mut world = EpisodeLoad { replicas: 4, utilization: 1.2, ..EPISODES }.start(3, EpisodeCluster::Routed);
    let capacity = (4 * world.shape.step_tokens) as f64 / world.shape.full_step() as f64;

    // The flood has the weight of the four tenants with episodes.
    let tenant = ClientTenant { name: "flood", weight: 4 };
    for gateway in 0..EPISODES.gateways {
        world.start_source(RequestSource { tenant, gateway, rate: capacity / 4.0, timeout: 600 * SECOND });
    }
    world.run_for(20 * SECOND);

    world.clients.reset_statistics();
    let before = computed_work(&world);
    let fill = measure_fill(&mut world, 30 * SECOND);
    let share = world.clients.sent_tokens["flood"] as f64 / (computed_work(&world).tokens - before.tokens) as f64;

    println!("the flood has {share:.3} of the computed tokens, steps are {fill:.3} full");
    assert!((share - 0.5).abs() < 0.05 && fill > 0.85);
}

/// Returns a cluster whose first replica computes a conversation of 64,000 tokens, while another one waits.
fn cluster_with_long_conversations(replicas: usize) -> Simulation {
    let cache = CacheShape { is_mixed: true, cost: CostModel::new(16_000), ..CacheShape::with_pages(1280) };
    let mut world = healthy_cluster(4, ClusterShape { cache, ..shape(1, replicas, 1) });

    for lane in [1, 2] {
        world.clients.lane = Some(lane);
        world.send_conversation(TENANT_A, 600 * SECOND, 64_000);
    }
    world.clients.lane = Some(3);
    world
}

/// Sends small calls until the long conversations are answered. Returns the longest latency.
fn max_latency_beside_long_conversations(world: &mut Simulation, tenant: ClientTenant) -> Micros {
    let mut max_latency = 0;
    let mut calls = 0;

    while world.clients.unanswered() > 0 {
        let pause = world.random.below(4 * world.shape.full_step());
        world.run_for(pause);

        let start = world.now;
        let sent_before = world.clients.completed_tokens.get(tenant.name).copied().unwrap_or_default();
        world.send_conversation(tenant, 600 * SECOND, 99);
        // The long conversations add a multiple of 1,000.
        while world.clients.completed_tokens.get(tenant.name).is_none_or(|sent| (sent - sent_before) % 1000 == 0) {
            world.run_for(500);
        }
        max_latency = max_latency.max(world.now - start);
        calls += 1;
    }

    assert!(calls > 20 && world.clients.failures.is_empty() && world.clients.refusals == 0, "{calls} calls");
    max_latency
}

#[test]
fn a_small_call_beside_a_conversation_of_64_000_tokens_waits_for_at_most_3_steps() {
    for replicas in [1, 2] {
        let mut world = cluster_with_long_conversations(replicas);
        let steps = max_latency_beside_long_conversations(&mut world, TENANT_B) as f64 / world.shape.full_step() as f64;

        // The latency includes its own step.
        println!("{replicas} replicas: answered after at most {steps:.2} steps");
        assert!(steps - 1.0 <= 3.0);
        assert_eq!(world.gateways[0].core.as_ref().unwrap().stats().retried, 0);
    }
}

#[test]
fn a_long_conversation_that_waits_lets_small_calls_of_its_tenant_pass() {
    let mut world = cluster_with_long_conversations(1);
    let max_latency = max_latency_beside_long_conversations(&mut world, TENANT_A);

    // The turn of the long one ends with the next regular report of demand.
    assert!(max_latency <= SECOND / 10 + 4 * world.shape.full_step(), "{max_latency} us");
}

/// Returns the size of the whole state of each gateway and each leader, as the length of its debug output.
fn state_sizes(world: &Simulation) -> Vec<usize> {
    let gateways = world.gateways.iter().map(|gateway| format!("{:?}", gateway.core).len());
    let leaders = world.replicas.iter().map(|replica| format!("{:?}", replica.epoch.as_ref().unwrap().leader).len());
    gateways.chain(leaders).collect()
}

#[test]
fn memory_stays_within_the_plan_for_hours_of_traffic() {
    let pool = PoolSize { pages: 96, states: 12 };
    let cache = CacheShape { pool, known_prefixes: 8, ..CacheShape::NONE };
    let shape =
        ClusterShape { gateways: 2, replicas: 3, step_tokens: 256, time_per_token: 2_000, cache, ..LARGE_MODEL };
    let mut world = start_cluster(5, shape);
    let system_prompt: std::sync::Arc<[u32]> = random_tokens(&mut world.random, 100).into();

    let mut sizes = Vec::new();
    for _hour in 0..3 {
        for tenant in STORM_TENANTS {
            let system_prompt = system_prompt.clone();
            let timeout = 60 * SECOND;
            world.start_episodes(EpisodeSource {
                tenant,
                system_prompt,
                turn_tokens: 60,
                turn_pause: 10 * SECOND,
                rate: 4e-5,
                timeout,
            });
        }
        for _minute in 0..58 {
            world.run_for(60 * SECOND);
            world.cancel_random_request();
            assert!(
                leader_stats(&world).all(|stats| stats.used_pages <= pool.pages && stats.used_states <= pool.states)
            );
        }

        world.stop_sources();
        world.run_for(120 * SECOND);
        world.assert_recovered();
        sizes.push(state_sizes(&world));
    }

    println!("{} scores, sizes by hour: {sizes:?}", world.clients.scores);
    assert!(leader_stats(&world).all(|stats| stats.evicted_pages > 50 * pool.pages as u64 && stats.reused_tokens > 0));
    assert!(sizes[0].iter().zip(&sizes[2]).all(|(first, last)| *last < first * 3 / 2), "{sizes:?}");
}
