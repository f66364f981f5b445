//! Tests a replacement with the record and what gateways observe.

use std::collections::BTreeMap;

use proto::shard::v1::WeightsSource;
use proto::v1::VersionAction;

use super::record::{HeldVersion, RecordChange, progress};
use super::*;

/// Returns what a gateway observes of replicas that hold these generations and are ready.
fn observed(replicas: &[(&str, u64)]) -> Observed {
    let held = |generation| BTreeMap::from([(generation, HeldVersion { is_ready: true, problem: None })]);
    let replicas = replicas.iter().map(|(name, generation)| ((*name).to_owned(), held(*generation))).collect();
    Observed { served: Some(1), replicas, ..Observed::default() }
}

/// Starts to replace generation 1 by 2.
fn start(observed: &Observed) -> Result<ModelRecord, String> {
    let source = WeightsSource { model: "/new".to_owned(), ..WeightsSource::default() };
    let change = RecordChange { action: VersionAction::Load, generation: 0, source, replaces: true };
    let mut record = ModelRecord::default();
    change.apply(&mut record, observed).map(|generation| {
        assert_eq!((generation, record.promoted), (2, 1));
        record
    })
}

#[test]
fn the_old_version_is_served_until_half_of_the_replicas_have_the_new_one() {
    let all = observed(&[("a", 1), ("b", 1)]);
    let mut record = start(&all).unwrap();
    assert_eq!(advance(&mut record, &all).unwrap(), "load 2 at a");
    assert_eq!(advance(&mut record, &all), None);
    let half = observed(&[("a", 2), ("b", 1)]);
    let progress = progress(record.replacement.as_ref().unwrap(), &half);
    assert_eq!((progress.ready, progress.waiting), (vec!["a".to_owned()], vec!["b".to_owned()]));
    assert_eq!((advance(&mut record, &half).unwrap(), record.promoted), ("promote 2".to_owned(), 2));
    // the others have to change as well
    assert_eq!((record.replacement, record.unloaded), (None, vec![1]));
}

#[test]
fn a_replica_that_fails_brings_the_old_version_back() {
    let all = observed(&[("a", 1), ("b", 1)]);
    let mut record = start(&all).unwrap();
    advance(&mut record, &all).unwrap();
    let mut failed = observed(&[("a", 2), ("b", 1)]);
    let problem = Some("no such folder".to_owned());
    failed.replicas.insert("a".to_owned(), BTreeMap::from([(2, HeldVersion { is_ready: false, problem })]));
    assert_eq!(advance(&mut record, &failed).unwrap(), "unload 2, because it cannot be loaded: a: no such folder");
    assert_eq!((record.replacement, record.promoted, record.versions), (None, 1, Vec::new()));
}

#[test]
fn a_replacement_needs_several_replicas_and_blocks_promotion() {
    assert!(start(&observed(&[("a", 1)])).unwrap_err().contains("one replica"));
    let all = observed(&[("a", 1), ("b", 1)]);
    let mut record = start(&all).unwrap();
    let change = |action| RecordChange { action, generation: 2, source: WeightsSource::default(), replaces: false };
    assert!(change(VersionAction::Promote).apply(&mut record, &all).unwrap_err().contains("unload 2 to cancel it"));
    assert_eq!(change(VersionAction::Unload).apply(&mut record, &all), Ok(2));
    assert_eq!((record.replacement, record.promoted), (None, 1));
}
