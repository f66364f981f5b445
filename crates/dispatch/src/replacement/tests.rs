//! Tests the order of the steps, with replicas that fail or are away.

use super::*;

/// Returns replicas by name: `o` has the old version, `n` the new one, `-` none, and `!` cannot load the new one.
fn replicas(states: &str) -> BTreeMap<String, ReplacementState> {
    let state = |state| ReplacementState {
        has_old: state == 'o',
        has_new: state == 'n',
        problem: (state == '!').then(|| "no such folder".to_owned()),
    };
    ('a'..).map(String::from).zip(states.chars().map(state)).collect()
}

#[track_caller]
fn check(changing: &str, states: &str, expected: ReplacementStep) {
    let changing = changing.chars().map(String::from).collect();
    assert_eq!(ReplacementStep::next(&changing, &replicas(states)), expected);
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
    // The others have not been told to load it.
    check("a", "-!oo", ReplacementStep::Wait);
}
