//! The order of requests by their size.

use super::*;

/// Serves requests of these sizes, one turn at a time, and returns the order.
fn order(calls: &[(char, u64)]) -> String {
    let (mut turns, mut left) = (RequestOrder::default(), BTreeMap::new());
    for (who, tokens) in calls {
        turns.enter(*who, Size::of(*tokens, 1), false);
        left.insert(*who, *tokens);
    }
    let mut order = String::new();
    while let Some((place, who)) = turns.first() {
        order.push(who);
        let left = left.get_mut(&who).unwrap();
        *left -= 1;
        if *left > 0 {
            turns.pass(place);
        } else {
            turns.leave(place);
        }
    }
    order
}

#[test]
fn sizes_grow_by_a_factor_of_eight() {
    let sizes = [0, 1, 10, 11, 80, 81, 640, 641, u64::MAX].map(|tokens| Size::of(tokens, 10).0);
    assert_eq!(sizes, [0, 0, 0, 1, 1, 2, 2, 3, 21]);
    assert_eq!([0, 1, 2, 40].map(|size| Size(size).turns()), [1, 8, 64, u64::MAX]);
    assert_eq!(Size::of(5, 0), Size::of(5, 1));
}

#[test]
fn large_calls_are_finished_one_after_another() {
    assert_eq!(order(&[('a', 3), ('b', 4), ('c', 2)]), "aaabbbbcc");
}

#[test]
fn much_smaller_calls_are_interleaved_with_large_ones() {
    assert_eq!(order(&[('a', 4), ('b', 3), ('x', 1), ('y', 1)]), "axyaaabbb");
    // a request of nine turns does not block one of two
    assert_eq!(order(&[('a', 9), ('b', 2)]), "ababaaaaaaa");
}

#[test]
fn started_calls_go_before_new_ones() {
    let (mut turns, size) = (RequestOrder::default(), Size::of(5, 1));
    let first = turns.enter('a', size, false);
    let begun = turns.enter('b', size, true);
    assert_eq!((turns.first(), turns.count(size)), (Some((begun, 'b')), 2));
    turns.leave(begun);
    assert_eq!(turns.first(), Some((first, 'a')));
    turns.leave(first);
    assert_eq!((turns.first(), turns.count(size)), (None, 0));
}
