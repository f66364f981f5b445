//! Tests of calls that expire, and of calls that only just meet their deadlines.

use std::time::Duration;

use super::world::{Fault, Gpu, World};
use super::{ADAPTIVE, CPU, H200, USUAL, group_tokens};
use crate::engine::overload::Overload;
use crate::engine::{EngineEvent, WindowLimit};
use crate::{TenantId, Time};

#[test]
fn under_steady_overload_most_of_the_time_goes_to_calls_that_get_all_their_scores() {
    let calls = [(H200, 1, 2.0), (H200, 1, 5.0), (H200, 1, 20.0), (H200, 16, 30.0), (CPU, 1, 300.0)];
    for ((gpu, groups, timeout), urls) in calls.into_iter().flat_map(|call| [(call, 1), (call, 3)]) {
        let mut world = World::new(&vec![gpu; urls], 1);
        world.timeout = timeout;
        let call_seconds = gpu.seconds(groups as u64 * group_tokens(USUAL)) / urls as f64;

        // the first half fills the queue
        let count = (2.4 * 6.0 * f64::max(timeout, 10.0) / call_seconds) as usize;
        let mut start = (world.now, 0);
        for index in 0..count {
            if index == count / 2 {
                start = (world.now, complete_calls(&world));
            }
            world.send(["a", "b"][index % 2], groups, USUAL);
            world.run_for(call_seconds / 2.4);
        }
        let share = (complete_calls(&world) - start.1) as f64 * call_seconds / world.now.since(start.0).as_secs_f64();
        println!("{urls} URLs, {groups} groups, {timeout} s: {share:.2}");
        // a timeout of a few steps gives 0.83 to 0.89, depending on where in a step it ends
        assert!(share >= if timeout < 3.0 { 0.8 } else { 0.85 });
    }
}

fn complete_calls(world: &World) -> usize {
    world.answers.keys().filter(|request| world.failures(**request) == 0).count()
}

#[test]
fn late_batches_use_the_remaining_time_and_delay_no_small_call() {
    let shape = [0, 2000];
    let mut world = World::new(&[H200], 1);
    world.timeout = 2.75 * H200.seconds(5 * group_tokens(shape));
    (0..4).for_each(|_| _ = world.send("a", 5, shape));
    world.run_for(0.75 * world.timeout);

    let small = world.send("a", 1, [64, 8]);
    assert!(world.wait_for(small) < 6.0 && world.failures(small) == 0);
    world.run_until(|world| world.expected.is_empty());
    let busy_share = H200.seconds(world.core.scored().tokens) / world.timeout;
    assert!(busy_share > 0.85, "{busy_share:.2}");
}

#[test]
fn small_calls_beside_a_batch_lose_nothing_because_a_few_of_them_were_stuck() {
    for seed in 0..6 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut world = World::new(&[Gpu { step_tokens: 2048, tokens_per_second: 6000.0, ..H200 }], 1);
        (0..15).for_each(|_| _ = world.send("bulk", 1, [0, rng.usize(500..8000)]));

        // three stuck calls count as an overload
        world.timeout = 5.0;
        world.fault = Box::new(|score| (100_000..100_003).contains(&score).then_some(Fault::Ignore));
        let mut calls = Vec::new();
        for number in 0..120 {
            calls.push(world.send_items(TenantId::new("quick"), &[vec![vec![100_000 + number; 300]]]));
            world.run_for(0.5);
        }
        world.run_for(world.timeout);
        assert_eq!(calls.iter().map(|call| world.failures(*call)).sum::<usize>(), 3, "seed {seed}");
    }
}

#[test]
fn a_tenant_that_overloads_its_small_share_of_an_engine_still_gets_scores() {
    for (others, min_share) in [(1, 0.95), (4, 0.75), (11, 0.5)] {
        let mut world = World::new(&[H200], 1);
        (0..others).for_each(|tenant| _ = world.send(&format!("bulk {tenant}"), 400 / others, USUAL));
        world.timeout = 20.0;
        let call_seconds = H200.seconds(group_tokens(USUAL)) * (others + 1) as f64;

        let mut calls = Vec::new();
        for _ in 0..(2.4 * 150.0 / call_seconds) as usize {
            calls.push(world.send("flood", 1, USUAL));
            world.run_for(call_seconds / 2.4);
        }
        world.run_for(world.timeout);

        let second_half = &calls[calls.len() / 2..];
        let complete = second_half.iter().filter(|call| world.failures(**call) == 0).count();
        let share = 2.4 * complete as f64 / second_half.len() as f64;
        println!("beside {others} tenants: {share:.2} of its share");
        assert!(share >= min_share);
    }
}

#[test]
fn an_overload_also_ends_while_calls_keep_waiting() {
    let timeout = Duration::from_secs(5);
    let start = Time::default();
    let mut overload = Overload::default();
    for _ in 0..2 {
        overload.record_start(timeout, start);
        overload.record_miss(timeout, start);
    }
    assert!(overload.affects(timeout, start + Duration::from_secs(59)));
    assert!(!overload.affects(timeout, start + Duration::from_secs(60)));
}

#[test]
fn an_overload_reaches_a_long_timeout_only_while_such_calls_miss_too() {
    let [short, long] = [2, 40].map(Duration::from_secs);
    let mut overload = Overload::default();
    for second in 0..300 {
        let now = Time::new(Duration::from_secs(second));
        overload.record_start(short, now);
        overload.record_miss(short, now);
        if second == 50 {
            overload.record_start(long, now);
            overload.record_miss(long, now);
        }

        assert!(second < 2 || overload.affects(short, now));
        assert_eq!(overload.affects(long, now), (50..210).contains(&second), "{second} s");
    }
}

#[test]
fn a_step_that_nearly_fills_its_timeout_loses_nothing_although_single_calls_have_shown_a_low_speed() {
    let shape = [0, 2000];
    for (limit, groups) in [(ADAPTIVE, 1), (ADAPTIVE, 160), (WindowLimit::Chosen(256), 8)] {
        let mut world = World::new(&[H200], 8);
        world.handle(EngineEvent::Ready { server: 0, limit, check_time: Duration::from_secs(1) });
        for _ in 0..200 {
            world.time("a", 1, [0, 10]);
        }

        world.timeout = 1.1 * H200.seconds(320 * group_tokens(shape)) / 8.0;
        let calls = Vec::from_iter((0..320 / groups).map(|_| world.send("a", groups, shape)));
        world.run_until(|world| world.expected.is_empty());
        assert!(calls.iter().all(|call| world.failures(*call) == 0), "{limit:?}, {groups} groups");
    }
}

#[test]
fn steady_workers_whose_calls_only_just_meet_their_deadlines_lose_nothing_also_after_an_overload() {
    let mut world = World::new(&[H200], 1);
    world.timeout = 5.0;
    (0..60).for_each(|_| _ = world.send("flood", 1, USUAL));
    world.run_for(6.0);

    // one stuck call is no overload
    let stuck = world.next_token;
    world.fault = Box::new(move |score| (score == stuck).then_some(Fault::Ignore));
    world.send("a", 1, USUAL);
    world.run_for(6.0);

    let workers = 30;
    world.timeout = 1.25 * H200.seconds(workers * group_tokens(USUAL));
    let mut calls = Vec::new();
    for _ in 0..10 * workers {
        world.run_until(|world| world.expected.len() < workers as usize);
        calls.push(world.send("a", 1, USUAL));
    }
    world.run_until(|world| world.expected.is_empty());
    assert_eq!(calls.iter().map(|call| world.failures(*call)).sum::<usize>(), 0);
}
