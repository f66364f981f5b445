//! Tests of synchronous batches on clusters with slow replicas.

use super::{TENANT_A, computed_work, finish};
use crate::load::{LARGE_MODEL, REQUEST_TIMEOUT, start_cluster};
use crate::time::SECOND;
use crate::workload::{random_conversation, random_item};
use crate::world::{ClusterShape, Simulation};

fn cluster(seed: u64, gateways: usize, replicas: usize) -> Simulation {
    start_cluster(seed, ClusterShape { gateways, replicas, ..LARGE_MODEL })
}

fn slow_down(world: &mut Simulation, replica: usize, factor: u64) {
    world.replicas[replica].epoch.as_mut().unwrap().set_slowdown(factor);
}

/// Sends a batch that fills this many steps, in equal parts to all gateways. Returns the time until its last score.
fn run_batch(world: &mut Simulation, steps: usize) -> f64 {
    let gateways = world.gateways.len();
    for gateway in 0..gateways {
        let items = (0..8 * steps / gateways).map(|_| random_conversation(&mut world.random, 128)).collect();
        world.send_request_to(gateway, TENANT_A, 10 * REQUEST_TIMEOUT, items);
    }
    finish(world) as f64
}

fn slowdowns(world: &Simulation) -> Vec<u32> {
    world.gateways[0].core.as_ref().unwrap().replicas().filter_map(|replica| replica.slowdown).collect()
}

#[test]
fn a_slow_replica_costs_no_more_than_a_dead_one() {
    for (seed, gateways, slow, steps) in [(1, 1, 1, 16), (2, 2, 1, 16), (3, 4, 1, 48), (4, 1, 2, 16), (5, 1, 3, 16)] {
        let dead = run_batch(&mut cluster(seed, gateways, 4 - slow), steps);

        for factor in [4, 10] {
            let mut world = cluster(seed, gateways, 4);
            run_batch(&mut world, steps);
            (0..slow).for_each(|replica| slow_down(&mut world, replica, factor));

            let mut ratios = Vec::new();
            for pause in [0, 0, 0, SECOND, 5 * SECOND, 60 * SECOND, 0] {
                world.run_for(pause);
                ratios.push(run_batch(&mut world, steps) / dead);
            }
            println!("{slow} of 4 are {factor} times slower, {gateways} gateways, {steps} steps: {ratios:.2?}");
            // The first batch has to find the slow replicas, which takes longer if they are the majority.
            assert!(ratios[0] <= if slow < 3 { 1.25 } else { 1.5 });
            assert!(ratios[1..].iter().all(|ratio| *ratio <= 1.2));
        }
    }
}

#[test]
fn a_slow_replica_helps_with_a_long_batch() {
    let dead = run_batch(&mut cluster(1, 1, 1), 200);
    let mut world = cluster(1, 1, 2);
    slow_down(&mut world, 0, 4);

    let ratio = run_batch(&mut world, 200) / dead;
    assert!(ratio < 0.85, "{ratio}");
}

#[test]
fn a_slow_replica_is_named_and_gets_its_share_again_when_it_has_recovered() {
    let mut world = cluster(1, 1, 4);
    let healthy = run_batch(&mut world, 16);

    slow_down(&mut world, 0, 10);
    run_batch(&mut world, 16);
    world.run_for(5 * SECOND);
    run_batch(&mut world, 16);
    assert_eq!(slowdowns(&world), [10]);

    slow_down(&mut world, 0, 1);
    world.run_for(40 * SECOND);
    run_batch(&mut world, 16);
    assert!(run_batch(&mut world, 16) < 1.1 * healthy);
    assert!(slowdowns(&world).is_empty());
}

#[test]
fn no_replica_stays_slow_if_all_slow_down() {
    let mut world = cluster(1, 1, 4);
    let healthy = run_batch(&mut world, 16);
    (0..4).for_each(|replica| slow_down(&mut world, replica, 10));

    let ratios = [(); 4].map(|()| run_batch(&mut world, 16) / healthy / 10.0);
    assert!(ratios[0] < 1.8 && ratios[3] < 1.1 && slowdowns(&world).is_empty(), "{ratios:?}");
}

#[test]
fn a_healthy_cluster_repeats_under_1_percent_of_its_work() {
    for (gateways, replicas) in [(1, 4), (4, 8)] {
        let mut world = cluster(7, gateways, replicas);
        world.slow_step_permille = 5;
        for _ in 0..40 {
            for _ in 0..1 << world.random.below(9) {
                let item = random_item(&mut world.random);
                world.send_request(TENANT_A, REQUEST_TIMEOUT, vec![item]);
            }
            finish(&mut world);
        }

        let moved: u64 = world.gateways.iter().map(|gateway| gateway.core.as_ref().unwrap().stats().moved_tokens).sum();
        let computed = computed_work(&world).tokens;
        println!("{moved} of {computed} tokens were moved");
        assert!(100 * moved < computed);
    }
}
