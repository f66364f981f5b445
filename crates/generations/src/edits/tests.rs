//! Tests which changes of the settings count as edits, and when the record forgets them.

use super::*;
use crate::record::{VersionSource, WeightsSource};

fn configured(folder: &str, digest: &str) -> [WeightsContent; 1] {
    [WeightsContent { generation: 1, digest: digest.to_owned(), settings: Some(folder.to_owned()), commit: None }]
}

/// Loads a folder, whose digest is its name, and promotes it while the replicas have these settings.
fn promote(record: &mut ModelRecord, folder: &str, settings: &[WeightsContent]) {
    let before = record.clone();
    let generation = record.promoted.unwrap_or(1) + 1;
    record.add_version(VersionSource {
        generation,
        weights: WeightsSource::from_fields(folder.to_owned(), String::new()),
    });
    record.contents.push(WeightsContent { generation, digest: folder.to_owned(), ..WeightsContent::default() });
    record.promoted = Some(generation);
    note_configured(record, &before, settings);
}

fn promoted_over_a() -> ModelRecord {
    let mut record = ModelRecord { contents: configured("a", "a").into(), ..ModelRecord::default() };
    promote(&mut record, "b", &configured("a", "a"));
    record
}

#[test]
fn only_new_weights_that_are_not_served_are_ignored() {
    let record = promoted_over_a();
    let of_older_release = ModelRecord { configured_at_promotion: Vec::new(), ..record.clone() };

    let cases = [
        ("a", "a", false, false),
        ("a", "", false, false),
        ("copy of a", "a", false, false),
        ("b", "", true, false),
        ("copy of b", "b", true, false),
        ("c", "c", true, true),
        ("c", "", true, true),
    ];
    for record in [record, of_older_release] {
        for (folder, digest, edited, ignored) in cases {
            let settings = configured(folder, digest);
            let found = (is_edited(&record, &settings[0]), find_ignored(&record, &settings).is_some());
            assert_eq!(found, (edited, ignored), "{folder} {digest}");
        }
    }
    assert!(!is_edited(&ModelRecord::default(), &configured("c", "c")[0]));
}

#[test]
fn the_next_promotion_forgets_an_edit() {
    let mut record = promoted_over_a();
    let settings = configured("c", "c");
    promote(&mut record, "d", &settings);
    assert_eq!(find_ignored(&record, &settings), None);
}

#[test]
fn settings_that_follow_each_replacement_in_a_sleep_are_never_ignored() {
    for (folder, stays_ignored) in [("b", false), ("c", true)] {
        let before = promoted_over_a();
        let settings = configured(folder, folder);
        let mut record = ModelRecord { asleep: true, ..before.clone() };
        note_configured(&mut record, &before, &settings);

        promote(&mut record, "d", &[]);
        assert_eq!(find_ignored(&record, &settings).is_some(), stays_ignored);
    }
}
