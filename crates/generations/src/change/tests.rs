//! Tests the rules for changes of a model's record.

use super::*;
use crate::observed::ObservedVersion;
use crate::record::WeightsContent;

/// Returns replicas that are ready with these generations, of which the first is served.
fn ready(generations: &[u64]) -> Observed {
    let version = ObservedVersion { replicas: 2, ready: 2, ..ObservedVersion::default() };
    let versions = generations.iter().map(|generation| (*generation, version.clone())).collect();
    Observed { served: generations.first().copied(), versions, ..Observed::default() }
}

fn change(action: VersionAction, generation: u64) -> RecordChange {
    let source = "/new".to_owned();
    ChangeVersionsRequest { action: action.into(), generation, source, ..ChangeVersionsRequest::default() }.into()
}

#[test]
fn a_version_is_loaded_promoted_rolled_back_and_unloaded() {
    let mut record = ModelRecord::default();
    let mut apply = |action, generation, observed: &Observed| {
        let result = change(action, generation).apply(&mut record, observed);
        result.map(|generation| (generation.unwrap(), record.promoted.unwrap(), record.previous))
    };

    // the served version is promoted first, so that the new one is not served by its number of replicas
    assert_eq!(apply(VersionAction::Load, 0, &ready(&[1])), Ok((2, 1, None)));
    assert!(apply(VersionAction::Promote, 2, &ready(&[1])).unwrap_err().contains("ready: 1"));
    assert_eq!(apply(VersionAction::Promote, 2, &ready(&[1, 2])), Ok((2, 2, Some(1))));
    assert!(apply(VersionAction::Unload, 2, &ready(&[2, 1])).unwrap_err().contains("is served"));
    assert_eq!(apply(VersionAction::Rollback, 0, &ready(&[2, 1])), Ok((1, 1, Some(1))));
    assert_eq!(apply(VersionAction::Rollback, 0, &ready(&[1, 2])), Ok((1, 1, Some(1))));
    assert_eq!(apply(VersionAction::Promote, 2, &ready(&[1, 2])), Ok((2, 2, Some(1))));

    // the version of the settings is not loaded again by replicas that restart
    assert_eq!(apply(VersionAction::Unload, 1, &ready(&[2, 1])), Ok((1, 2, None)));
    assert!(apply(VersionAction::Rollback, 0, &ready(&[2])).is_err());
    assert_eq!(record.unloaded, [1]);
    assert_eq!(record.versions.len(), 1);

    // its number is not used again, and it can be loaded without a source
    assert_eq!(change(VersionAction::Load, 0).apply(&mut record.clone(), &ready(&[2])), Ok(Some(3)));
    let reload = RecordChange { source: WeightsSource::default(), ..change(VersionAction::Load, 1) };
    assert_eq!(reload.apply(&mut record, &ready(&[2])), Ok(Some(1)));
    assert!(record.unloaded.is_empty());
}

#[test]
fn loading_twice_changes_nothing_and_other_weights_need_another_number() {
    let mut record = ModelRecord::default();
    assert_eq!(change(VersionAction::Load, 5).apply(&mut record, &ready(&[1])), Ok(Some(5)));

    let before = record.clone();
    assert_eq!(change(VersionAction::Load, 5).apply(&mut record, &ready(&[1, 5])), Ok(Some(5)));
    assert_eq!(record, before);

    let mut other = change(VersionAction::Load, 5);
    other.source.model = Some("/other".to_owned());
    assert!(other.apply(&mut record, &ready(&[1, 5])).unwrap_err().contains("was used for other weights"));

    other.generation = Some(1);
    assert!(other.apply(&mut record, &ready(&[1, 5])).unwrap_err().contains("was used for other weights"));

    other.source = WeightsSource::default();
    assert_eq!(other.apply(&mut record, &ready(&[1, 5])), Ok(Some(1)));
    other.generation = Some(6);
    assert!(other.apply(&mut record, &ready(&[1, 5])).unwrap_err().contains("name the weights"));
    assert!(change(VersionAction::Load, 0).apply(&mut ModelRecord::default(), &ready(&[])).is_err());
}

#[test]
fn sleep_and_wake_keep_the_version_and_the_change_history_is_bounded() {
    let mut record = ModelRecord::default();
    assert_eq!(change(VersionAction::Sleep, 0).apply(&mut record, &ready(&[3, 1])), Ok(Some(3)));
    assert!(record.asleep);
    assert_eq!(change(VersionAction::Wake, 0).apply(&mut record, &ready(&[])), Ok(Some(3)));
    assert!(!record.asleep);

    for time in 0..30 {
        add_to_history(&mut record, ModelChange { time, ..ModelChange::default() });
    }
    assert_eq!(record.changes.iter().map(|change| change.time).collect::<Vec<_>>(), (10..30).collect::<Vec<_>>());
}

#[test]
fn a_generation_names_the_same_weights_forever() {
    let mut record = ModelRecord::default();
    assert_eq!(change(VersionAction::Load, 0).apply(&mut record, &ready(&[1])), Ok(Some(2)));
    assert_eq!(change(VersionAction::Unload, 2).apply(&mut record, &ready(&[1, 2])), Ok(Some(2)));
    assert_eq!(change(VersionAction::Load, 0).apply(&mut record, &ready(&[1])), Ok(Some(3)));
    assert!(
        change(VersionAction::Load, 2)
            .apply(&mut record, &ready(&[1, 3]))
            .unwrap_err()
            .contains("was used for other weights")
    );
}

#[test]
fn unloading_requires_a_named_generation_that_is_not_served() {
    let unnamed = change(VersionAction::Unload, 0).apply(&mut ModelRecord::default(), &ready(&[1]));
    assert_eq!(unnamed, Err("name the generation to unload".to_owned()));
    let served = change(VersionAction::Unload, 1).apply(&mut ModelRecord::default(), &ready(&[1]));
    assert!(served.unwrap_err().contains("generation 1 is served"));
}

#[test]
fn a_repeated_command_changes_nothing() {
    use VersionAction::{Load, Promote, Rollback, Sleep, Unload, Wake};
    let mut observed = ready(&[1]);
    let mut record = ModelRecord::default();
    change(Load, 0).apply(&mut record, &observed).unwrap();
    // replicas still hold a version for a while after it was unloaded
    observed.versions.insert(2, ObservedVersion { is_loaded_later: true, ..observed.versions[&1].clone() });

    for (action, generation, rolled_back) in [
        (Promote, 2, &[][..]),
        (Rollback, 0, &[2]),
        (Promote, 2, &[]),
        (Promote, 1, &[2]),
        (Unload, 2, &[]),
        (Sleep, 0, &[]),
        (Wake, 0, &[]),
    ] {
        let first = change(action, generation).apply(&mut record, &observed).unwrap();
        let before = record.clone();
        assert_eq!(change(action, generation).apply(&mut record, &observed), Ok(first));
        assert_eq!((&record, &record.rolled_back[..]), (&before, rolled_back), "{action:?}");
    }
    assert!(record.unloaded.is_empty());
}

#[test]
fn a_change_is_refused_if_another_generation_is_served_than_expected() {
    let record = ModelRecord { promoted: Some(2), previous: Some(1), ..ModelRecord::default() };
    let check = |action, generation, expected| {
        RecordChange { expected: optional(expected), ..change(action, generation) }
            .check_expected(&record, &ready(&[1]))
    };

    assert_eq!([check(VersionAction::Rollback, 0, 0), check(VersionAction::Rollback, 0, 2)], [Ok(()), Ok(())]);
    assert!(check(VersionAction::Rollback, 0, 3).unwrap_err().contains("expected generation 3, but generation 2"));
    assert!(check(VersionAction::Promote, 3, 1).is_err());
    assert_eq!(check(VersionAction::Promote, 2, 1), Ok(()));
}

#[test]
fn a_repeated_load_of_a_named_generation_succeeds_during_and_after_a_replacement() {
    let mut observed = ready(&[1]);
    observed.replicas = ["a", "b"].map(|name| (name.to_owned(), Default::default())).into();
    let load = RecordChange {
        replaces: true,
        expected: Some(1),
        digest: Some("a".repeat(64)),
        ..change(VersionAction::Load, 5)
    };
    let mut record = ModelRecord::default();
    load.apply(&mut record, &observed).unwrap();

    for _ in ["during", "after"] {
        let before = record.clone();
        assert_eq!(load.apply(&mut record, &observed), Ok(Some(5)));
        assert_eq!(record, before);

        let other_files = RecordChange { digest: Some("b".repeat(64)), ..load.clone() };
        assert!(other_files.apply(&mut record, &observed).unwrap_err().contains("has another digest"));
        promote_replacement(&mut record);
    }
}

#[test]
fn the_version_of_the_settings_is_unloaded_and_loaded_while_the_model_sleeps() {
    let content = WeightsContent { generation: 1, settings: Some("/first".to_owned()), ..WeightsContent::default() };
    let mut record = ModelRecord { promoted: Some(2), asleep: true, contents: vec![content], ..ModelRecord::default() };
    let load = RecordChange { source: WeightsSource::default(), ..change(VersionAction::Load, 1) };

    for (change, unloaded) in [(change(VersionAction::Unload, 1), &[1][..]), (load, &[])] {
        for _ in ["first", "repeated"] {
            assert_eq!(change.apply(&mut record, &ready(&[])), Ok(Some(1)));
            assert_eq!(record.unloaded, unloaded);
        }
    }
}

#[test]
fn a_version_that_was_just_unloaded_is_not_promoted() {
    let mut observed = ready(&[1]);
    let mut record = ModelRecord::default();
    change(VersionAction::Load, 0).apply(&mut record, &observed).unwrap();
    observed.versions.insert(2, ObservedVersion { is_loaded_later: true, ..observed.versions[&1].clone() });

    change(VersionAction::Unload, 2).apply(&mut record, &observed).unwrap();
    assert!(change(VersionAction::Promote, 2).apply(&mut record, &observed).unwrap_err().contains("2 is unloaded"));
}

#[test]
fn a_promotion_during_sleep_is_refused_with_the_remedy() {
    let mut record = ModelRecord { promoted: Some(2), previous: Some(1), asleep: true, ..ModelRecord::default() };
    assert!(change(VersionAction::Rollback, 0).apply(&mut record, &ready(&[])).unwrap_err().contains("models wake"));
}

#[test]
fn loads_that_are_given_up_leave_only_a_promotion_that_was_asked_for() {
    use VersionAction::{Load, Promote, Sleep, Unload};
    for (commands, promoted) in [
        (&[(Load, 2), (Unload, 2)][..], None),
        (&[(Load, 2), (Load, 3), (Unload, 2)], Some(1)),
        (&[(Load, 2), (Load, 3), (Unload, 2), (Unload, 3)], None),
        (&[(Promote, 1), (Load, 2), (Unload, 2)], Some(1)),
        (&[(Load, 2), (Promote, 1), (Unload, 2)], Some(1)),
        (&[(Load, 2), (Sleep, 0), (Unload, 2)], Some(1)),
    ] {
        let mut record = ModelRecord::default();
        for (action, generation) in commands {
            change(*action, *generation).apply(&mut record, &ready(&[1])).unwrap();
        }
        assert_eq!(record.promoted, promoted, "{commands:?}");
    }
}

#[test]
fn the_generation_of_the_settings_is_loaded_from_a_source_and_unloaded_again() {
    let content =
        WeightsContent { generation: 1, digest: "a".repeat(64), settings: Some("/first".to_owned()), commit: None };
    let unloaded = ModelRecord {
        promoted: Some(2),
        latest: Some(2),
        unloaded: vec![1],
        contents: vec![content],
        ..ModelRecord::default()
    };
    let mut record = unloaded.clone();

    assert_eq!(change(VersionAction::Load, 1).apply(&mut record, &ready(&[2])), Ok(Some(1)));
    assert!(record.source_of(1).is_some());
    let without_source = RecordChange { source: WeightsSource::default(), ..change(VersionAction::Load, 1) };
    assert_eq!(without_source.apply(&mut record, &ready(&[2, 1])), Ok(Some(1)));
    assert_eq!(change(VersionAction::Unload, 1).apply(&mut record, &ready(&[2, 1])), Ok(Some(1)));
    assert_eq!(record, unloaded);
}
