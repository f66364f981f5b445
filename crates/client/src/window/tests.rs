//! Tests that an item is sent until it is answered, and is answered once.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const MAX_BYTES: usize = 32 << 20;

fn item(bytes: usize) -> v1::Item {
    v1::item::Input::Text("x".repeat(bytes)).into()
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

#[test]
fn the_window_limits_items_and_bytes() {
    let now = Instant::now();
    let mut window = Window::new(2, MAX_BYTES);

    window.admit(1, (), item(1), now);
    assert!(window.has_room());
    window.admit(2, (), item(1), now);
    assert!(!window.has_room());

    window.remove(1);
    assert!(window.has_room());
    window.admit(3, (), item(MAX_BYTES), now);
    window.remove(2);

    // a single item may be larger than the room
    assert!(!window.has_room());
    window.remove(3);
    assert!(window.has_room() && window.is_empty());
    assert_eq!(window.bytes, 0);
}

#[test]
fn unanswered_items_are_resent_in_order() {
    let now = Instant::now();
    let mut window = Window::new(9, MAX_BYTES);
    for id in 1..=4 {
        window.admit(id, (), item(1), now);
    }

    let next_id = |window: &mut Window<()>| window.take_next().map(|request| request.id);
    assert_eq!([next_id(&mut window), next_id(&mut window), next_id(&mut window)], [Some(1), Some(2), Some(3)]);

    window.remove(2);
    assert_eq!(window.resend_all(now + seconds(1)), 2);
    assert_eq!([(); 4].map(|()| next_id(&mut window)), [Some(4), Some(1), Some(3), None]);
    assert!(window.remove(2).is_none());

    // an answer may arrive while the item waits for its retry
    assert!(window.resend(1, now + seconds(2)));
    assert_eq!(window.next_due(), Some(now + seconds(2)));
    assert!(window.remove(1).is_some());
    assert_eq!((window.next_due(), window.resend_all(now)), (None, 2));
}

#[test]
fn unavailable_items_are_retried_with_backoff_until_patience_ends() {
    let mut now = Instant::now();
    let start = now;
    let mut window = Window::new(9, MAX_BYTES);
    window.admit(1, (), item(1), now);

    let mut waits = Vec::new();
    while let Some(at) = window.next_retry(1, now, seconds(10)) {
        waits.push((at - now).as_millis());
        now = at;
    }

    assert_eq!(waits[..5], [200, 400, 800, 1600, 3000]);
    assert!(now - start <= seconds(10) && now - start > seconds(5));
    assert!(window.next_retry(7, now, seconds(10)).is_none());
}

#[test]
fn the_window_finds_its_largest_item() {
    let mut window = Window::new(9, MAX_BYTES);
    assert_eq!(window.largest(), None);

    for (id, bytes) in [(1, 5), (2, 50), (3, 7)] {
        window.admit(id, (), item(bytes), Instant::now());
    }
    assert_eq!(window.largest(), Some(2));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_item_is_lost_and_none_is_answered_twice(steps in prop::collection::vec((0u8..5, 0u64..12), 0..200)) {
        let start = Instant::now();
        let mut window = Window::new(usize::MAX, usize::MAX);
        // true while the item is at a gateway
        let mut model: BTreeMap<u64, bool> = BTreeMap::new();
        let mut next = 0;

        for (time, (step, id)) in steps.into_iter().enumerate() {
            let now = start + Duration::from_millis(time as u64);
            match step {
                0 => {
                    window.admit(next, (), item(3), now);
                    model.insert(next, false);
                    next += 1;
                }
                1 => {
                    let sent = window.take_next();
                    prop_assert_eq!(sent.is_some(), model.values().any(|is_sent| !is_sent));
                    if let Some(request) = sent {
                        prop_assert_eq!(model.insert(request.id, true), Some(false));
                    }
                }
                2 => prop_assert_eq!(window.remove(id).is_some(), model.remove(&id).is_some()),
                3 => prop_assert_eq!(window.resend(id, now), model.get_mut(&id).is_some_and(std::mem::take)),
                _ => {
                    prop_assert_eq!(window.resend_all(now), model.values().filter(|is_sent| **is_sent).count() as u64);
                    model.values_mut().for_each(|is_sent| *is_sent = false);
                }
            }

            prop_assert_eq!(window.is_empty(), model.is_empty());
            prop_assert_eq!(window.bytes, model.len() * item(3).encoded_len());
        }
    }
}

#[test]
fn a_rubric_takes_room_for_the_verdicts_on_each_response() {
    let group = v1::item::Input::Group(v1::Group { prompt: None, responses: vec![String::new(); 10] });
    let mut window = Window::new(10, 1000);

    window.admit(1, (), v1::Item { rubric: "a".repeat(100), ..group.into() }, Instant::now());
    assert!(!window.has_room());
    window.remove(1);
    assert!(window.has_room());
}
