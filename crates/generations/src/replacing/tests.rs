//! Tests a replacement with the record and what gateways observe.

use super::*;
use crate::change::RecordChange;
use crate::describe::{describe_replacement, describe_versions};
use crate::observed::HeldVersion;
use crate::record::WeightsSource;

/// A time without changes, after which nobody waits for replicas to begin their checks.
const PAUSE: Duration = Duration::from_secs(20);

/// Returns what a gateway observes of replicas that hold these generations and are ready.
fn observed(replicas: &[(&str, u64)]) -> Observed {
    let held = |generation| BTreeMap::from([(generation, HeldVersion { is_ready: true, ..HeldVersion::default() })]);
    let replicas = replicas.iter().map(|(name, generation)| ((*name).to_owned(), held(*generation))).collect();
    Observed { served: Some(1), replicas, ..Observed::default() }
}

/// Starts to replace generation 1 by 2.
fn start_replacement(observed: &Observed) -> Result<ModelRecord, String> {
    let source = WeightsSource { model: Some("/new".to_owned()), ..WeightsSource::default() };
    let change = RecordChange { action: VersionAction::Load, source, replaces: true, ..RecordChange::default() };
    let mut record = ModelRecord::default();
    change.apply(&mut record, observed).map(|generation| {
        assert_eq!((generation, record.promoted), (Some(2), Some(1)));
        record
    })
}

#[test]
fn the_old_version_is_served_until_half_of_the_replicas_have_the_new_one() {
    let initial = observed(&[("a", 1), ("b", 1)]);
    let mut record = start_replacement(&initial).unwrap();
    assert_eq!(advance(&mut record, &initial, PAUSE).unwrap().change, "load 2 at a");
    assert_eq!(advance(&mut record, &initial, PAUSE), None);
    let half = observed(&[("a", 2), ("b", 1)]);
    let progress = describe_replacement(record.replacement.as_ref().unwrap(), &half);
    assert_eq!((progress.ready, progress.waiting), (vec!["a".to_owned()], vec!["b".to_owned()]));
    assert_eq!(
        (advance(&mut record, &half, PAUSE).unwrap().change, record.promoted),
        ("promote 2".to_owned(), Some(2))
    );
    // the others have to change as well
    assert_eq!((record.replacement, record.unloaded), (None, vec![1]));
}

#[test]
fn a_replica_that_fails_brings_the_old_version_back() {
    let initial = observed(&[("a", 1), ("b", 1)]);
    let mut record = start_replacement(&initial).unwrap();
    advance(&mut record, &initial, PAUSE).unwrap();
    let mut failed = observed(&[("a", 2), ("b", 1)]);
    let problem = Some("no such folder".to_owned());
    failed.replicas.insert("a".to_owned(), BTreeMap::from([(2, HeldVersion { problem, ..HeldVersion::default() })]));
    let entry = advance(&mut record, &failed, PAUSE).unwrap();
    assert_eq!((entry.action(), entry.generation), (VersionAction::Unload, 2));
    assert_eq!(entry.change, "unload 2, because it cannot be loaded: a: no such folder");
    assert_eq!((record.replacement, record.promoted, record.versions), (None, None, Vec::new()));
}

#[test]
fn a_replacement_needs_several_replicas_and_blocks_promotion() {
    assert!(start_replacement(&observed(&[("a", 1)])).unwrap_err().contains("one replica"));
    let initial = observed(&[("a", 1), ("b", 1)]);
    let mut record = start_replacement(&initial).unwrap();
    let change = |action| RecordChange { action, generation: Some(2), ..RecordChange::default() };
    assert!(change(VersionAction::Promote).apply(&mut record, &initial).unwrap_err().contains("unload 2 to cancel it"));
    assert_eq!(change(VersionAction::Unload).apply(&mut record, &initial), Ok(Some(2)));
    assert_eq!((record.replacement, record.promoted), (None, None));
}

#[test]
fn a_replacement_that_an_earlier_release_has_stored_is_continued() {
    let stored = b"\x0a\x01m\x12\x08\x08\x02\x12\x04/new\x18\x01\x3a\x0f\x08\x05\x12\x03ops\x1a\x06load 2\x40\x02\
        \x4a\x07\x08\x02\x10\x01\x1a\x01a";
    let mut record = ModelRecord::decode(&stored[..]).unwrap();
    assert_eq!(record.encode(), stored);

    let half = observed(&[("a", 2), ("b", 1)]);
    let described = describe_versions(&record, &half);
    let change =
        proto::v1::VersionChange { time: 5, key: "ops".to_owned(), change: "load 2".to_owned(), ..Default::default() };
    assert_eq!(described.changes, [change]);
    assert_eq!(described.versions[0].source, "/new");
    assert_eq!(described.replacement.unwrap().ready, ["a"]);

    let entry = advance(&mut record, &half, PAUSE).unwrap();
    assert_eq!((entry.action(), entry.generation, record.promoted), (VersionAction::Promote, 2, Some(2)));
}

/// Returns what a gateway observes if `b` cannot load generation 2.
fn with_failure_at_b(others: &[(&str, u64)]) -> Observed {
    let mut failed = observed(others);
    let held = HeldVersion { problem: Some("no memory".to_owned()), ..HeldVersion::default() };
    failed.replicas.insert("b".to_owned(), BTreeMap::from([(2, held)]));
    failed
}

#[test]
fn a_failure_after_the_promotion_is_undone_while_the_others_serve() {
    let initial = observed(&[("a", 1), ("b", 1)]);
    let mut record = start_replacement(&initial).unwrap();
    let mut step = |observed: Observed| {
        let change = advance(&mut record, &observed, PAUSE).map(|entry| entry.change);
        (change.unwrap_or_default(), record.promoted)
    };

    step(initial);
    assert_eq!(step(observed(&[("a", 2), ("b", 1)])), ("promote 2".to_owned(), Some(2)));
    let failure = "unload 2, because it cannot be loaded: b: no memory".to_owned();
    assert_eq!(step(with_failure_at_b(&[("a", 2)])), (failure, Some(2)));
    assert_eq!(step(with_failure_at_b(&[("a", 2)])), (String::new(), Some(2)));
    assert_eq!(step(observed(&[("a", 2), ("b", 1)])), ("promote 1".to_owned(), None));
    assert!(record.versions.is_empty() && record.unloaded.is_empty() && changing_generations(&record).is_none());
}

#[test]
fn a_wake_that_fails_goes_back() {
    let mut record = start_replacement(&observed(&[("a", 1), ("b", 1)])).unwrap();
    record.asleep = true;
    assert_eq!(advance(&mut record, &observed(&[]), PAUSE).unwrap().change, "promote 2");
    assert_eq!(advance(&mut record, &observed(&[]), PAUSE), None);

    record.asleep = false;
    advance(&mut record, &with_failure_at_b(&[]), Duration::ZERO).unwrap();
    assert_eq!((record.promoted, changing_generations(&record)), (Some(1), None));
    assert!(record.versions.is_empty() && record.unloaded.is_empty());
}
