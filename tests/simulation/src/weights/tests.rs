//! Tests changes of weights with random faults, and that the invariants find planted mistakes.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::time::Duration;

use proto::v1::{ChangeVersionsRequest, VersionAction};

use super::cluster::{PlantedFault, WeightsCluster, command};
use super::host::SETTINGS_GENERATION;

/// A run of the simulation for a seed.
type Scenario = fn(u64, Option<PlantedFault>) -> WeightsCluster;

const SEEDS: u64 = 250;
const QUICK_SEEDS: u64 = 50;
const FAULTS_PER_STORM: usize = 80;
const NEW_FOLDER: &str = "/new";

fn load_new_folder() -> ChangeVersionsRequest {
    ChangeVersionsRequest { source: NEW_FOLDER.to_owned(), ..command(VersionAction::Load, 0) }
}

/// Injects faults of all kinds. Then an operator serves an intact folder, which must work from any state.
fn storm(seed: u64, planted_fault: Option<PlantedFault>) -> WeightsCluster {
    let mut cluster = WeightsCluster::start(seed, planted_fault);
    let max_pause_millis = cluster.random.between(500, 4_000);
    for _ in 0..FAULTS_PER_STORM {
        cluster.inject_fault();
        let pause = Duration::from_millis(cluster.random.below(max_pause_millis));
        cluster.run_for(pause);
    }

    cluster.send(&command(VersionAction::Wake, 0)).unwrap();
    cluster.settle();
    cluster.assert_promoted_is_served();

    cluster.write_everywhere(NEW_FOLDER);
    let generation = cluster.send(&load_new_folder()).unwrap().unwrap();
    cluster.settle();
    cluster.send(&command(VersionAction::Promote, generation)).unwrap();
    for earlier in 1..generation {
        cluster.send(&command(VersionAction::Unload, earlier)).unwrap();
    }
    cluster.settle();
    assert_eq!(cluster.assert_one_version(), generation);
    cluster
}

/// Replaces the weights, awake or asleep, while their folder is overwritten or deleted on some machines.
fn replacement(seed: u64, planted_fault: Option<PlantedFault>) -> WeightsCluster {
    let mut cluster = WeightsCluster::start(seed, planted_fault);
    let sleeps = cluster.hosts.len() == 1 || cluster.random.chance(300);
    if sleeps {
        cluster.send(&command(VersionAction::Sleep, 0)).unwrap();
    }
    cluster.write_everywhere(NEW_FOLDER);
    let generation = cluster.send(&ChangeVersionsRequest { replace: true, ..load_new_folder() }).unwrap().unwrap();

    let damage_count = cluster.random.below(3);
    for _ in 0..damage_count {
        let pause = Duration::from_millis(cluster.random.below(8_000));
        cluster.run_for(pause);
        cluster.damage_folder(NEW_FOLDER);
        cluster.restart_gateway();
    }
    cluster.send(&command(VersionAction::Wake, 0)).unwrap();
    cluster.settle();

    let served = cluster.assert_one_version();
    assert!(served == generation || (served == SETTINGS_GENERATION && damage_count > 0), "{served} is served");
    cluster
}

/// Runs a scenario for the seeds of this depth, and for further ones until they have covered these events.
fn run_seeds(scenario: Scenario, wanted_events: &[&str]) {
    let mut events = BTreeMap::<_, u64>::new();
    for seed in 0..SEEDS {
        let cluster = catch_unwind(|| scenario(seed, None)).unwrap_or_else(|_| panic!("seed {seed} has failed"));
        for (event, count) in cluster.events {
            *events.entry(event).or_default() += count;
        }

        let is_covered = wanted_events.iter().all(|event| events.get(event).is_some_and(|count| *count >= 10));
        if is_covered && seed + 1 >= fuzz::by_depth(QUICK_SEEDS, SEEDS) {
            return;
        }
    }
    panic!("one of {wanted_events:?} is too rare: {events:?}");
}

#[test]
fn generations_keep_their_content_through_changed_folders_repeated_commands_and_crashes() {
    run_seeds(
        storm,
        &["repeated command", "VERSION_ACTION_ROLLBACK", "promotion of a replacement", "undone replacement"],
    );
}

#[test]
fn a_replacement_ends_with_all_replicas_on_one_version() {
    run_seeds(replacement, &["promotion of a replacement", "cancelled replacement", "undone replacement"]);
}

#[test]
fn planted_faults_are_found() {
    let cases: [(PlantedFault, Scenario, &str); 3] = [
        (PlantedFault::ForgetsDigests, storm, "answers with two contents"),
        (PlantedFault::RollbackToggles, storm, "a repeat"),
        (PlantedFault::ForgetsFallback, replacement, "do not end on one version"),
    ];
    for (fault, scenario, expected) in cases {
        let panic = (0..SEEDS).find_map(|seed| catch_unwind(|| scenario(seed, Some(fault))).err());
        let message = panic.unwrap_or_else(|| panic!("{fault:?} is not found")).downcast::<String>().unwrap();
        assert!(message.contains(expected), "{fault:?}: {message}");
    }
}
