//! Tests of engines that go down, with and without a question as the cause.

use super::world::{Fault, World};
use super::{H200, USUAL};
use crate::TenantId;

/// Returns engines whose windows have their full size.
fn warm_engines(urls: usize) -> World {
    let mut world = World::new(&vec![H200; urls], 1);
    world.time("a", 30 * urls, USUAL);
    world
}

#[test]
fn a_question_that_crashes_engines_ends_four_but_not_the_last_also_if_it_is_sent_again() {
    for (urls, index) in [3, 4, 8].into_iter().flat_map(|urls| [7, 43, 207].map(|index| (urls, index))) {
        let mut world = warm_engines(urls);
        let killer = world.next_token + index;
        world.fault = Box::new(move |score| (score == killer).then_some(Fault::Crash));
        let groups = world.groups(32, USUAL);
        let mut others = None;
        for _ in 0..3 {
            let request = world.send_items(TenantId::new("a"), &groups);
            others.get_or_insert_with(|| world.send("b", 80 * urls, USUAL));
            let seconds = world.wait_for(request);
            println!("{urls} URLs, question {index}: {} fail after {seconds:.0} s", world.failures(request));

            // the cause may be in the prompt of its group
            assert!((1..=8).contains(&world.failures(request)));
            assert_eq!(world.urls_up(), urls.saturating_sub(4).max(1));
        }
        world.run_until(|world| world.expected.is_empty());
        assert_eq!(world.failures(others.unwrap()), 0);
    }
}

#[test]
fn a_prompt_that_crashes_engines_leaves_one() {
    for (urls, group) in (3..7).flat_map(|urls| (0..12).map(move |group| (urls, group))) {
        let mut world = World::new(&vec![H200; urls], 1);
        world.fault = Box::new(move |score| (score / 8 == group).then_some(Fault::Crash));
        let request = world.send("a", 32, USUAL);
        world.wait_for(request);
        assert!(world.is_up.contains(&true), "{urls} URLs, group {group}");
        world.time("b", 4, USUAL);
    }
}

#[test]
fn a_killed_url_loses_nothing() {
    for urls in 2..5 {
        let mut world = World::new(&vec![H200; urls], 1);
        let request = world.send("a", 32, USUAL);
        world.run_for(1.0);
        world.crash(0);
        assert!(world.wait_for(request) < 15.0);
        assert_eq!(world.failures(request), 0);
    }
}

#[test]
fn urls_that_stop_in_turn_lose_nothing() {
    for (urls, stops) in [(3, 2), (4, 2), (4, 3), (8, 4), (8, 7)] {
        // after a long gap, a harmless question can meet a second stop, and is then kept from the last URL
        for gap in [0.5, 1.0, 4.0, 7.0, 12.0].into_iter().filter(|gap| *gap < 5.0 || urls - stops > 1) {
            let mut world = warm_engines(urls);
            let request = world.send("a", 40 * urls, USUAL);
            for url in 0..stops {
                world.run_for(gap);
                world.crash(url);
            }
            world.wait_for(request);
            assert_eq!(world.failures(request), 0, "{stops} of {urls} URLs, {gap} s apart");
        }
    }
}

#[test]
fn the_wait_of_suspects_does_not_cost_a_short_call_its_scores() {
    let mut world = World::new(&[H200; 4], 1);
    world.timeout = 3.0;
    let request = world.send("a", 4, USUAL);
    world.crash(0);
    world.wait_for(request);
    assert_eq!(world.failures(request), 0);
}

#[test]
fn a_url_that_hangs_does_not_cost_short_calls_their_scores() {
    let mut world = World::new(&[H200; 3], 1);
    world.timeout = 15.0;
    for tick in 0..500 {
        if tick == 150 {
            world.pods[0].gpu.overhead = 1000.0;
        }
        while world.expected.len() < 8 {
            world.send("a", 1, [0, 2400]);
        }
        world.run_for(0.1);
    }
    assert_eq!(world.answers.keys().map(|call| world.failures(*call)).sum::<usize>(), 0);
}
