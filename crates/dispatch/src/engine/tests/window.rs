//! Tests that the window keeps engines busy, and lets other tenants in.

use std::time::Duration;

use fastrand::Rng;

use super::world::{Fault, Gpu, Shape, World};
use super::{ADAPTIVE, CPU, GPUS, H200, SHAPES, USUAL, group_tokens};
use crate::engine::target::Timeouts;
use crate::engine::window::Window;
use crate::engine::{EngineEvent, WindowLimit};
use crate::{TenantId, Time};

const WARM_UP_SECONDS: usize = 20;

/// Returns the number of groups that fill this many steps.
fn groups_for(steps: u64, gpu: Gpu, shape: Shape) -> usize {
    (steps * gpu.step_tokens).div_ceil(group_tokens(shape)) as usize
}

#[test]
fn beside_a_busy_tenant_a_group_waits_six_seconds_and_a_gateway_starts() {
    for (gpu, shape) in GPUS.into_iter().flat_map(|gpu| SHAPES.map(|shape| (gpu, shape))) {
        let tokens = (shape[0] + shape[1]) as u64;
        let mut world = World::new(&[gpu], 1);
        let alone = world.time("small", 1, shape);
        let flood = world.send("large", (100.0 * gpu.tokens_per_second) as usize / group_tokens(shape) as usize, shape);

        let mut worst: f64 = 0.0;
        for _ in 0..10 {
            world.run_for(1.0 + alone);
            worst = worst.max(world.time("small", 1, shape) - alone);
        }
        let start = world.time_known_answers(tokens);
        println!("{gpu:?}, {shape:?}: {worst:.1} s longer, and a start in {start:.1} s");
        assert!(worst <= 6.0 && start < 30.0 && !world.answers.contains_key(&flood));
    }
}

#[test]
fn the_engine_stays_busy_and_gets_nothing_twice() {
    for (gpu, shape) in GPUS.into_iter().chain([CPU]).flat_map(|gpu| SHAPES.map(|shape| (gpu, shape))) {
        let groups = groups_for(50, gpu, shape);
        let mut world = World::new(&[gpu], 1);
        world.time("a", 1, SHAPES[0]);
        let ratio = world.time("a", groups, shape) / gpu.seconds(groups as u64 * group_tokens(shape));
        println!("{gpu:?}, {shape:?}: {ratio:.3} times as long as in full steps");
        assert!(ratio <= 1.05);
        assert_eq!(world.core.stats().retried, 0);
    }
}

#[test]
fn the_window_grows_for_many_pods_behind_a_url() {
    for (groups, shape) in [(600, [0, 500]), (100, [0, 8000])] {
        let seconds = World::new(&[H200], 8).time("a", groups, shape);
        let ratio = 8.0 * seconds / H200.seconds(groups as u64 * group_tokens(shape));
        assert!(ratio < 1.1, "{shape:?}: {ratio:.2}");
    }
}

/// Returns the tokens that the pods behind a Service score in one minute, or in five at full depth.
fn speed_with(limit: WindowLimit, pods: usize, length: usize, hit_rate: f64) -> f64 {
    let mut random = Rng::with_seed(1);
    let mut world = World::new(&[H200], pods);
    world.handle(EngineEvent::Ready { server: 0, limit, check_time: Duration::from_secs(1) });
    world.balancer = Some(random.fork());
    world.fault = Box::new(move |score| (Rng::with_seed(score.into()).f64() < hit_rate).then_some(Fault::CacheHit));

    let mut warm_up_tokens = 0;
    for second in 0..WARM_UP_SECONDS + fuzz::by_depth(60, 300) {
        if second == WARM_UP_SECONDS {
            warm_up_tokens = world.core.scored().tokens;
        }
        while world.expected.len() < 450 {
            world.next_token += 1;
            let conversation = vec![world.next_token; random.usize(length / 2..length * 3 / 2)];
            world.send_items(TenantId::new("a"), &[vec![conversation]]);
        }
        world.run_for(1.0);
    }
    (world.core.scored().tokens - warm_up_tokens) as f64
}

#[test]
fn the_window_keeps_85_percent_of_the_full_speed_also_with_cache_hits() {
    for (pods, length) in [1, 8].into_iter().flat_map(|pods| [1000, 4000, 16_000].map(|length| (pods, length))) {
        for hit_rate in [0.0, 0.3] {
            let [adaptive, full] =
                [ADAPTIVE, WindowLimit::Chosen(256)].map(|limit| speed_with(limit, pods, length, hit_rate));
            println!("{pods} pods, {length} tokens, {hit_rate} hits: {:.2}", adaptive / full);
            assert!(adaptive >= 0.85 * full);
        }
    }
}

#[test]
fn all_ranks_of_a_url_stay_busy_with_slow_questions_and_a_few_cache_hits() {
    for (ranks, seconds, hit_rate) in [(8, 5.0, 0.1), (8, 5.0, 0.02), (8, 4.0, 0.1), (2, 7.0, 0.1), (16, 5.0, 0.1)] {
        let mut world = World::new(&[H200], ranks);
        let limit = WindowLimit::Adaptive { slots: 256, ranks };
        world.handle(EngineEvent::Ready { server: 0, limit, check_time: Duration::from_secs(1) });
        let mut random = Rng::with_seed(1);
        world.fault = Box::new(move |_| (random.f64() < hit_rate).then_some(Fault::CacheHit));

        let length = (seconds * H200.tokens_per_second) as usize;
        let time = world.time("a", 3 * ranks, [0, length]);
        let busy = 24.0 * H200.seconds(length as u64) * (1.0 - hit_rate) / time;
        assert!(busy >= 0.9, "{ranks} ranks, {seconds} s, {hit_rate} hits: {busy:.2}");
    }
}

#[test]
fn refusals_lower_the_window_below_two_questions_for_each_rank() {
    let places = |window: &Window| (1..).find(|count| !window.has_room(*count, *count as u64 * 60_000)).unwrap();
    let mut window = Window::new(WindowLimit::Adaptive { slots: 256, ranks: 8 });
    assert_eq!(places(&window), 16);
    (0..100).for_each(|_| window.record_refusal(3, None, Time::default()));
    assert_eq!(places(&window), 3);
}

#[test]
fn the_window_is_at_its_floor_only_while_another_client_has_a_queue() {
    let mut world = World::new(&[H200], 1);
    world.send("a", 800, USUAL);
    for foreign_calls in [0, 128, 0] {
        for second in 0..120 {
            world.queue_foreign_calls(foreign_calls, 1000);
            world.run_for(1.0);
            assert!(second < 100 || world.core.speed(0, world.now).is_at_floor == (foreign_calls > 0), "{second} s");
        }
    }
}

#[test]
fn places_return_quickly_after_refusals_but_singly_at_a_lasting_limit() {
    let places = |window: &Window| (0..).find(|questions| !window.has_room(*questions, 0)).unwrap();
    let mut window = Window::new(ADAPTIVE);
    (0..100).for_each(|_| window.record_refusal(3, None, Time::default()));
    for _ in 0..3 {
        (0..8).for_each(|_| window.record_answer());
        assert_eq!(places(&window), 4);
        window.record_refusal(3, None, Time::default());
    }

    (0..64).for_each(|_| window.record_answer());
    assert_eq!(places(&window), 256);
}

#[test]
fn the_window_makes_room_for_calls_with_a_short_timeout_and_grows_back_after_them() {
    let mut world = World::new(&[H200], 1);
    world.send("bulk", 600, USUAL);
    world.run_for(20.0);
    let open_at_first = world.open_calls.len();

    world.timeout = 2.0;
    for second in 0..30 {
        let call = world.send("quick", 1, [64, 8]);
        world.wait_for(call);
        assert!(second < 5 || world.failures(call) == 0, "call {second}");
        world.run_for(1.0);
    }

    world.run_for(90.0);
    assert!(world.open_calls.len() >= open_at_first * 8 / 10, "{} of {open_at_first}", world.open_calls.len());
}

#[test]
fn beside_calls_with_a_short_timeout_the_pods_of_a_url_keep_85_percent_of_their_speed() {
    for (groups, shape) in [(800, USUAL), (60, [0, 8000]), (30, [0, 16_000]), (30, [0, 24_000])] {
        let alone = World::new(&[H200], 8).time("bulk", groups, shape);
        let mut world = World::new(&[H200], 8);
        let bulk = world.send("bulk", groups, shape);
        world.timeout = 2.0;
        let mut seconds = 0.0;
        while !world.answers.contains_key(&bulk) {
            world.send("quick", 1, [64, 8]);
            world.run_for(1.0);
            seconds += 1.0;
        }
        assert!(alone / seconds >= 0.85, "{shape:?}: {seconds} s against {alone:.0} s");
    }
}

/// Sends small calls before and beside a batch of long conversations. Returns the number of their failures.
fn failures_of_small_calls(pods: usize, length: usize, timeout: f64) -> usize {
    let mut world = World::new(&[H200], pods);
    let mut calls = Vec::new();
    for number in 0..40 {
        if number == 3 {
            world.timeout = 600.0;
            world.send("bulk", 10 * pods, [0, length]);
        }
        world.timeout = timeout;
        calls.push(world.send_items(TenantId::new("quick"), &[vec![vec![100_000 + number; 300]]]));
        world.run_for(1.3);
    }
    world.run_for(timeout);
    calls.iter().map(|call| world.failures(*call)).sum()
}

#[test]
fn the_quick_answer_to_a_small_call_does_not_let_eight_long_conversations_in() {
    for (length, timeout) in [(16_000, 10.0), (16_000, 5.0), (9600, 5.0)] {
        assert_eq!(failures_of_small_calls(1, length, timeout), 0, "{length} tokens, {timeout} s");
    }
    // the wait for a place and the two questions of the smallest floor nearly fill this timeout
    assert!(failures_of_small_calls(1, 9600, 3.0) <= 1);
}

/// Returns the longest time of short calls that arrive beside a batch of long conversations, each after a pause.
fn longest_short_call(world: &mut World) -> f64 {
    let mut longest: f64 = 0.0;
    for number in 0..8 {
        world.run_for(20.3);
        let call = world.send_items(TenantId::new("quick"), &[vec![vec![100_000 + number; 30]]]);
        longest = longest.max(world.wait_for(call));
    }
    longest
}

#[test]
fn a_short_call_waits_six_seconds_or_two_long_conversations_and_all_pods_stay_busy() {
    for (pods, seconds) in [1, 8].into_iter().flat_map(|pods| [1.0, 2.2, 6.0].map(|seconds| (pods, seconds))) {
        let mut world = World::new(&[H200], pods);
        world.send("bulk", (30.0 / seconds) as usize * pods, [0, (seconds * H200.tokens_per_second) as usize]);
        world.run_for(20.0);

        let (start, tokens_before) = (world.now, world.core.scored().tokens);
        let longest = longest_short_call(&mut world);
        let busy = H200.seconds(world.core.scored().tokens - tokens_before) / world.now.since(start).as_secs_f64();
        println!("{pods} pods, {seconds} s: {longest:.1} s, {busy:.2} busy");
        assert!(longest <= (2.1 * seconds).max(6.0) && busy >= 0.9 * pods as f64);
    }
}

#[test]
fn the_queue_of_another_gateway_does_not_pass_for_slow_questions() {
    let mut world = World::new(&[H200], 1);
    world.queue_foreign_calls(48, 1000);
    world.send("bulk", 600, [0, 1000]);
    assert!(longest_short_call(&mut world) <= 6.0);
}

#[test]
fn slow_pods_leave_room_for_small_calls() {
    assert!(failures_of_small_calls(8, 18_000, 3.0) <= 1);
}

/// Sends single conversations of two seconds each, at half of the speed of the pods. Returns the number of failures.
fn failures_of_steady_flow(world: &mut World, seconds: usize) -> usize {
    let calls_per_second = world.pods.len() / 4;
    let length = (2.0 * H200.tokens_per_second) as usize;
    let mut calls = Vec::new();
    for _ in 0..seconds * calls_per_second {
        world.next_token += 1;
        calls.push(world.send_items(TenantId::new("a"), &[vec![vec![world.next_token; length]]]));
        world.run_for(1.0 / calls_per_second as f64);
    }
    world.run_until(|world| world.expected.is_empty());
    calls.iter().map(|call| world.failures(*call)).sum()
}

#[test]
fn no_call_is_given_up_while_the_window_grows_for_slow_pods() {
    let mut world = World::new(&[H200], 8);
    world.timeout = 5.0;
    assert_eq!(failures_of_steady_flow(&mut world, 30), 0);
}

#[test]
fn a_short_timeout_leaves_no_slow_pod_without_work_also_after_a_cache_hit() {
    for (pods, timeout) in [(8, 5.0), (32, 15.0)] {
        let mut world = World::new(&[H200], pods);
        world.timeout = timeout;
        for fault in [Some(Fault::CacheHit), None] {
            world.fault = Box::new(move |_| fault);
            world.next_token += 1;
            let call = world.send_items(TenantId::new("a"), &[vec![vec![world.next_token; 4000]]]);
            world.wait_for(call);
        }
        assert_eq!(failures_of_steady_flow(&mut world, 60), 0, "{pods} pods");
    }
}

#[test]
fn the_window_grows_to_a_step_with_two_slow_questions_for_each_pod() {
    for (length, spread) in [8300, 11_900, 15_500, 19_100].into_iter().flat_map(|length| [(length, 3), (length, 20)]) {
        let mut random = Rng::with_seed(1);
        let mut world = World::new(&[H200], 8);
        // a third question at one pod would be too late
        world.timeout = 2.9 * H200.seconds(length as u64);
        for step in 0..14 {
            let tokens = 16 * step..16 * (step + 1);
            let items = tokens.map(|token| vec![vec![token; length - random.usize(0..=length * spread / 100)]]);
            let call = world.send_items(TenantId::new("a"), &Vec::from_iter(items));
            world.wait_for(call);
            assert!(step < 4 || world.failures(call) == 0, "{length} tokens less {spread} %, step {step}");
            world.run_for(2.0);
        }
    }
}

#[test]
fn a_call_with_a_short_timeout_does_not_wait_for_eight_long_conversations() {
    let mut world = World::new(&[H200], 1);
    world.send("bulk", 30, [0, 8000]);
    world.run_for(20.0);

    world.timeout = 5.0;
    for number in 0..10 {
        let call = world.send_items(TenantId::new("quick"), &[vec![vec![1000 + number; 300]]]);
        world.wait_for(call);
        assert!(number == 0 || world.failures(call) == 0, "call {number}");
        // the first call finds a full window, and each answer may refill it
        world.run_for(if number == 0 { 6.0 } else { 0.1 });
    }
}

#[test]
fn a_timeout_counts_while_calls_have_nearly_the_same_one() {
    let mut timeouts = Timeouts::new(Duration::from_secs(300));
    timeouts.record_call(Duration::from_millis(8999), Time::default());
    for second in 0..200 {
        let now = Time::new(Duration::from_secs(second));
        timeouts.record_call(Duration::from_secs(if second < 100 { 9 } else { 12 }), now);
        assert_eq!(timeouts.target(now).for_floor_of(10.0).round(), if second < 159 { 3.0 } else { 4.0 }, "{second} s");
    }
}

#[test]
fn the_floor_holds_only_the_questions_that_meet_the_timeout_of_an_attempt() {
    let floor = |window: &Window| (1..).find(|count| !window.has_room(*count, *count as u64 * 4000)).unwrap();
    let target = Timeouts::new(Duration::from_secs(12)).target(Time::default());
    let mut window = Window::new(ADAPTIVE);
    // eight questions in one step might all be too late, so that no answer would ever lower the floor
    assert_eq!(floor(&window), 2);

    // one GPU takes three seconds for each question
    window.record_time(4000.0, 8000.0, 6.0, target);
    assert_eq!(floor(&window), 2);

    // several GPUs take as long for all
    for _ in 0..5 {
        window.record_time(4000.0, 4000.0 * floor(&window) as f64, 3.0, target);
    }
    assert_eq!(floor(&window), 8);
}
