//! Tests of the end of a loaded generation, and of its room in the hold. The simulation tests the waits.

use super::*;
use crate::{RankPhase, RankView};

fn loaded(generation: u64, adapters: usize) -> LoadedVersion {
    let fingerprint: Arc<str> = format!("{generation:064}").into();
    let adapters = (0..adapters).map(|adapter| (adapter.to_string().into(), Arc::clone(&fingerprint))).collect();
    let fingerprints = Fingerprints { model: Arc::clone(&fingerprint), adapters, ..Fingerprints::default() };
    LoadedVersion {
        version: Version { generation, fingerprint },
        numerics: "f32".into(),
        fingerprints: fingerprints.into(),
    }
}

/// Returns a hold of generation 9.
fn hold(others: impl IntoIterator<Item = LoadedVersion>) -> Hold {
    let others = others.into_iter().map(|loaded| (loaded.version.generation, loaded)).collect();
    Hold {
        replica: "a".into(),
        version: loaded(9, 0).version,
        details: None,
        peak_replicas: None,
        loaded: Arc::new(others),
    }
}

/// Returns a replica of the process `a` that loads a generation.
fn loading(name: &str, generation: u64, problem: &str) -> ReplicaView {
    let rank = RankView {
        configured_replica: "a".to_owned(),
        state: RankPhase::Loading,
        address: String::new(),
        version: Version { generation, fingerprint: "".into() },
        details: None,
        problem: problem.to_owned(),
    };
    ReplicaView { name: name.to_owned(), ranks: [(0, rank)].into(), ..ReplicaView::default() }
}

/// Returns the generations that calls may name, if the hold has 1 and 2.
fn usable(by_settings: &[u64], by_commands: &[u64], views: &[ReplicaView]) -> Vec<u64> {
    let expected = ExpectedGenerations {
        by_settings: by_settings.iter().copied().collect(),
        by_commands: by_commands.iter().copied().collect(),
    };
    let replicas = Vec::from_iter(views.iter().map(|view| KnownReplica { view, offer: None, fingerprints: None }));
    let mut table = Loaded { expected: Some(expected), ..Loaded::default() };
    table.update(&replicas, Some(&hold([loaded(1, 0), loaded(2, 0)])), None).into_keys().collect()
}

#[test]
fn a_generation_without_replicas_is_loaded_until_it_is_unloaded() {
    assert_eq!(usable(&[1], &[2], &[]), [1, 2]);
    assert_eq!(usable(&[], &[2], &[]), [2]);
    assert_eq!(usable(&[1], &[], &[]), [1]);
}

#[test]
fn a_generation_of_the_settings_ends_when_they_name_another_one() {
    assert_eq!(usable(&[1, 3], &[2], &[loading("a+2", 2, "")]), [1, 2]);
    assert_eq!(usable(&[1, 3], &[2], &[loading("a", 1, "")]), [1, 2]);
    assert_eq!(usable(&[1, 3], &[2], &[loading("a", 3, "")]), [2]);
}

#[test]
fn a_generation_that_all_replicas_fail_to_load_is_not_loaded() {
    let failed = loading("a+2", 2, "no such folder");
    assert_eq!(usable(&[1], &[2], &[failed.clone(), loading("b+2", 2, "")]), [1, 2]);
    assert_eq!(usable(&[1], &[2], &[failed]), [1]);
}

#[test]
fn the_hold_gets_the_latest_generations_that_fit() {
    let hold = hold([loaded(1, 0), loaded(2, 100), loaded(3, 100), loaded(9, 0)]);
    let mut table = Loaded::default();
    assert_eq!(table.update(&[], Some(&hold), None).len(), 4);

    table.choose_stored(Some(&hold));
    assert_eq!(Vec::from_iter(table.to_store().keys().copied()), [1, 3, 9]);
}
