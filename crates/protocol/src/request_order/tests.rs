//! The order of requests by their size.

use super::*;

/// Serves requests of these sizes, one turn at a time, and returns the order.
fn order(calls: &[(char, u64)]) -> String {
    let mut requests = RequestOrder::default();
    let mut remaining = BTreeMap::new();
    for (sender, tokens) in calls {
        requests.enter(*sender, SizeClass::from_tokens(*tokens, 1), false);
        remaining.insert(*sender, *tokens);
    }

    let mut order = String::new();
    while let Some((position, sender)) = requests.first() {
        order.push(sender);
        let remaining = remaining.get_mut(&sender).unwrap();
        *remaining -= 1;
        if *remaining > 0 {
            requests.end_turn(position);
        } else {
            requests.leave(position);
        }
    }
    order
}

#[test]
fn sizes_grow_by_a_factor_of_eight() {
    let sizes = [0, 1, 10, 11, 80, 81, 640, 641, u64::MAX].map(|tokens| SizeClass::from_tokens(tokens, 10).0);
    assert_eq!(sizes, [0, 0, 0, 1, 1, 2, 2, 3, 21]);
    assert_eq!([0, 1, 2, 40].map(|size| SizeClass(size).turns()), [1, 8, 64, u64::MAX]);
    assert_eq!(SizeClass::from_tokens(5, 0), SizeClass::from_tokens(5, 1));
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
    let mut requests = RequestOrder::default();
    let size = SizeClass::from_tokens(5, 1);
    let first = requests.enter('a', size, false);
    let begun = requests.enter('b', size, true);
    assert_eq!((requests.first(), requests.count(size)), (Some((begun, 'b')), 2));

    requests.leave(begun);
    assert_eq!(requests.first(), Some((first, 'a')));
    requests.leave(first);
    assert_eq!((requests.first(), requests.count(size)), (None, 0));
}
