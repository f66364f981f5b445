//! Tests that drains and restarts keep the served version, and that rollouts change it once.

use dispatch::RankPhase;

use super::{Fleet, Pod};

const H100: Pod = Pod { gpu: "H100", generation: 1, weights: "old", adapters: "" };
const A100: Pod = Pod { gpu: "A100", ..H100 };

/// Returns fleets of 2 to 12 pods that serve the H100. It is the minority in most, and half of them have a promotion.
fn mixed_fleets() -> impl Iterator<Item = Fleet> {
    (0..fuzz::by_depth(44, 440)).map(|seed| {
        println!("seed {seed}");
        let pods = (0..2 + seed % 11).map(|pod| if pod % 3 == 0 { H100 } else { A100 });
        let mut fleet = Fleet::start(seed, pods.collect());
        if seed % 2 == 0 {
            fleet.promote(1);
        }
        fleet
    })
}

/// Replaces these pods one after another.
fn roll_out(fleet: &mut Fleet, pods: std::ops::Range<usize>, change: impl Fn(Pod) -> Pod) {
    for pod in pods {
        fleet.stop(pod);
        fleet.run_for(5);
        fleet.pods[pod] = change(fleet.pods[pod]);
        fleet.load(pod);
    }
}

#[test]
fn drained_pods_that_land_on_any_gpu_do_not_change_the_version() {
    for mut fleet in mixed_fleets() {
        for _ in 0..30 {
            let pod = fleet.random.index(fleet.pods.len());
            let is_last = fleet.pods.iter().enumerate().all(|(other, kind)| other == pod || *kind != H100);
            let landed = if is_last || fleet.random.chance(300) { H100 } else { A100 };
            roll_out(&mut fleet, pod..pod + 1, |_| landed);
        }
        fleet.assert_has_served(&[H100]);
    }
}

#[test]
fn a_restart_of_everything_keeps_the_version_although_the_other_gpus_are_ready_first() {
    for mut fleet in mixed_fleets() {
        (0..fleet.pods.len()).for_each(|pod| fleet.stop(pod));
        fleet.run_for(600);
        fleet.restart_gateways();

        fleet.write(1, RankPhase::Serving);
        fleet.run_for(25);
        fleet.load(0);
        fleet.assert_has_served(&[H100]);
    }
}

#[test]
fn the_other_gpus_take_over_for_good_if_no_replica_returns() {
    for mut fleet in mixed_fleets() {
        (0..fleet.pods.len()).step_by(3).for_each(|pod| fleet.stop(pod));
        // a gateway that restarts counts anew
        fleet.run_for(120);
        (0..fleet.pods.len()).step_by(3).for_each(|pod| fleet.load(pod));
        fleet.assert_has_served(&[H100, A100]);
    }
}

#[test]
fn a_rollout_of_other_numerics_switches_with_the_last_replica() {
    for mut fleet in mixed_fleets() {
        let count = fleet.pods.len();
        roll_out(&mut fleet, 1..count, |_| A100);
        fleet.assert_has_served(&[H100]);
        roll_out(&mut fleet, 0..1, |_| A100);
        fleet.assert_has_served(&[H100, A100]);
    }
}

#[test]
fn a_rollout_of_weights_or_adapters_switches_half_way_and_stays_on_its_gpus() {
    for new in [Pod { generation: 2, ..H100 }, Pod { weights: "new", ..H100 }, Pod { adapters: "new", ..H100 }] {
        let mut fleet = Fleet::start(1, [H100, A100, A100].repeat(4));
        roll_out(&mut fleet, 0..7, |old| Pod { gpu: old.gpu, ..new });
        fleet.assert_has_served(&[H100, new]);
        roll_out(&mut fleet, 7..12, |old| Pod { gpu: old.gpu, ..new });
        fleet.assert_has_served(&[H100, new]);
    }
}

#[test]
fn a_promotion_holds_against_other_weights_but_admits_adapters() {
    let with_adapter = Pod { adapters: "new", ..H100 };
    let mut fleet = Fleet::start(1, vec![H100; 6]);
    fleet.promote(1);
    roll_out(&mut fleet, 0..4, |_| with_adapter);
    fleet.assert_has_served(&[H100, with_adapter]);

    roll_out(&mut fleet, 4..6, |_| with_adapter);
    roll_out(&mut fleet, 0..5, |old| Pod { weights: "new", ..old });
    fleet.assert_has_served(&[H100, with_adapter]);
}

#[test]
fn five_replicas_win_the_fleet_back_from_an_odd_first_pod() {
    for (head_start, served) in [(20, &[H100][..]), (120, &[H100, A100, H100])] {
        let mut fleet = Fleet::start(1, vec![H100; 6]);
        (0..6).rev().for_each(|pod| fleet.stop(pod));
        fleet.pods[0] = A100;
        fleet.load(0);
        fleet.run_for(head_start);
        (1..6).for_each(|pod| fleet.load(pod));
        fleet.assert_has_served(served);
    }
}

#[test]
fn a_drain_down_to_one_replica_keeps_the_version() {
    for (seed, half) in (0..12).flat_map(|seed| [(seed, 3), (seed, 8)]) {
        let mut fleet = Fleet::start(seed, [H100, A100].repeat(half));
        for pod in 0..half - 1 {
            fleet.stop(2 * pod);
            fleet.run_for(5);
        }
        fleet.restart_gateways();
        fleet.run_for(120);
        fleet.assert_has_served(&[H100]);
    }
}

#[test]
fn a_stored_hold_without_a_peak_keeps_the_version_of_a_small_minority() {
    for others in [3, 6] {
        let mut fleet = Fleet::start(1, [vec![H100; 3], vec![A100; others]].concat());
        (0..2).for_each(|pod| fleet.stop(pod));
        fleet.run_for(5);

        fleet.store(dispatch::Hold { peak_replicas: None, ..fleet.hold.clone().unwrap() });
        fleet.restart_gateways();
        fleet.run_for(120);
        fleet.assert_has_served(&[H100]);
    }
}

#[test]
fn a_promotion_holds_against_a_fleet_that_grows_with_other_weights() {
    let mut fleet = Fleet::start(1, vec![H100]);
    fleet.promote(1);
    fleet.pods.extend([Pod { weights: "new", ..H100 }; 5]);
    (1..6).for_each(|pod| fleet.load(pod));
    fleet.assert_has_served(&[H100]);
}

#[test]
fn a_fleet_that_was_larger_switches_as_soon_as_its_last_replica_returns_with_other_numerics() {
    let mut fleet = Fleet::start(1, vec![H100; 6]);
    (2..6).for_each(|pod| fleet.stop(pod));
    roll_out(&mut fleet, 1..2, |_| A100);

    fleet.stop(0);
    fleet.pods[0] = A100;
    fleet.write(0, RankPhase::Loading);
    fleet.run_for(3);
    fleet.assert_has_served(&[H100, A100]);
}

#[test]
fn a_pod_that_has_failed_its_checks_holds_nothing() {
    let mut fleet = Fleet::start(1, vec![H100, A100]);
    fleet.write_with_problem(0, RankPhase::Loading, "its canary has changed");
    fleet.run_for(120);
    fleet.assert_has_served(&[H100, A100]);
}

#[test]
fn a_first_pod_is_not_odd_while_others_of_its_kind_load() {
    let mut fleet = Fleet::start(1, vec![H100]);
    fleet.pods.extend([H100, A100, A100, A100]);
    fleet.write(1, RankPhase::Loading);
    (2..5).for_each(|pod| fleet.load(pod));
    fleet.assert_has_served(&[H100]);
}
