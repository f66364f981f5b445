//! Tests the order of the steps, with replicas that fail or are away.

use super::*;

/// Returns replicas by name: `o` has the old version, `n` the new one, `-` none, and `!` cannot load the new one.
/// `r` reads the files of the new one, and `p` has done so.
fn replicas(states: &str) -> BTreeMap<String, ReplacementState> {
    let state = |state| ReplacementState {
        has_old: state == 'o',
        has_new: state == 'n',
        problem: (state == '!').then(|| "no such folder".to_owned()),
        check: match state {
            'r' => FileCheck::Running,
            'p' => FileCheck::Passed,
            _ => FileCheck::Silent,
        },
    };
    ('a'..).map(String::from).zip(states.chars().map(state)).collect()
}

#[track_caller]
fn check(changing: &str, states: &str, expected: ReplacementStep) {
    let changing = changing.chars().map(String::from).collect();
    assert_eq!(ReplacementStep::next(&changing, &replicas(states), Duration::ZERO), expected);
}

#[test]
fn replicas_change_one_by_one_until_half_have_the_new_version() {
    use ReplacementStep::{Change, Promote, Wait};
    check("", "oooo", Change("a".to_owned()));
    check("a", "-ooo", Wait);
    check("a", "nooo", Change("b".to_owned()));
    check("ab", "n-oo", Wait);
    check("ab", "nnoo", Promote);
    check("a", "noo", Change("b".to_owned()));
    check("a", "no", Promote);
}

#[test]
fn the_last_replica_with_the_old_version_keeps_it() {
    check("", "o", ReplacementStep::Wait);
    check("", "o--", ReplacementStep::Wait);
    check("a", "no--", ReplacementStep::Wait);
}

#[test]
fn a_replica_that_cannot_load_ends_the_replacement() {
    check("ab", "n!oo", ReplacementStep::GiveUp("b: no such folder".to_owned()));
    check("a", "-!oo", ReplacementStep::GiveUp("b: no such folder".to_owned()));
}

#[test]
fn no_replica_changes_until_all_have_checked_the_files() {
    let step = |states, unchanged_for| ReplacementStep::while_checking(&replicas(states), unchanged_for);
    let wait = Some(ReplacementStep::Wait);
    assert_eq!(step("pr", SILENCE_TIMEOUT), wait);
    assert_eq!(step("po", SETTLE_TIME), wait);
    assert_eq!(step("", SETTLE_TIME), wait);
    assert_eq!(step("pp", SETTLE_TIME), None);
    assert_eq!(step("po", SILENCE_TIMEOUT), None, "a silent replica does not hold the others up");
    assert_eq!(step("p!", Duration::ZERO), Some(ReplacementStep::GiveUp("b: no such folder".to_owned())));
    assert!(matches!(step("pr", STALL_TIMEOUT), Some(ReplacementStep::GiveUp(_))));
}

#[test]
fn no_wait_is_without_end() {
    let step = |changing: &str, states, unchanged_for| {
        ReplacementStep::next(&changing.chars().map(String::from).collect(), &replicas(states), unchanged_for)
    };
    assert_eq!(step("c", "oo", Duration::ZERO), ReplacementStep::Wait);
    assert_eq!(step("c", "oo", ABSENCE_TIMEOUT), ReplacementStep::Skip("c".to_owned()));
    assert!(matches!(step("", "o", ABSENCE_TIMEOUT), ReplacementStep::GiveUp(_)));
    assert_eq!(step("a", "-o", ABSENCE_TIMEOUT), ReplacementStep::Wait);
    assert!(matches!(step("a", "-o", STALL_TIMEOUT), ReplacementStep::GiveUp(_)));
}

#[test]
fn after_the_promotion_all_replicas_get_the_new_version_or_go_back() {
    let step = |states| ReplacementStep::after_promotion(&replicas(states), SETTLE_TIME);
    assert_eq!([step(""), step("n-"), step("no")], [const { ReplacementStep::Wait }; 3]);
    assert_eq!(step("nn"), ReplacementStep::Finish);
    assert_eq!(step("n!"), ReplacementStep::GiveUp("b: no such folder".to_owned()));
}
