//! Runs the core against imitated engines, in virtual time.

mod crashes;
mod overload;
mod recovery;
mod window;
mod world;

use self::world::{Fault, Gpu, Shape, World};
use super::WindowLimit;
use crate::TenantId;

/// The 27B on an H200 and on two A100s, and the 8B on an H100, with vLLM's default steps.
const H200: Gpu = Gpu { step_tokens: 8192, tokens_per_second: 12_000.0, overhead: 0.005 };
const GPUS: [Gpu; 3] =
    [H200, Gpu { step_tokens: 2048, tokens_per_second: 7000.0, ..H200 }, Gpu { tokens_per_second: 40_000.0, ..H200 }];
const CPU: Gpu = Gpu { step_tokens: 2048, tokens_per_second: 140.0, overhead: 0.08 };

/// The limit of a vLLM that does not tell its ranks.
const ADAPTIVE: WindowLimit = WindowLimit::Adaptive { slots: 256, ranks: 1 };
const WINDOW_SECONDS: f64 = 4.0;
const USUAL: Shape = [1000, 500];
const SHAPES: [Shape; 3] = [[128, 64], USUAL, [4000, 2000]];

fn group_tokens([prompt, response]: Shape) -> u64 {
    (prompt + 8 * response) as u64
}

#[test]
fn checks_take_a_small_share() {
    let mut world = World::new(&[H200], 1);
    let alone = world.time("a", 100, USUAL);
    let groups = world.groups(100, USUAL);
    world.send_items(TenantId::new("a").for_checks(), &groups);
    // they have found the engine idle, and have filled its window
    let ratio = (world.time("a", 100, USUAL) - WINDOW_SECONDS) / alone;
    assert!((1.04..1.1).contains(&ratio), "{ratio:.3}");
}

#[test]
fn the_groups_in_a_list_of_conversations_stay_at_one_url() {
    let mut world = World::new(&[H200; 4], 1);
    let mut list = Vec::from_iter(world.groups(20, USUAL).concat().into_iter().map(|ids| vec![ids]));
    fastrand::Rng::with_seed(1).shuffle(&mut list);
    let request = world.send_items(TenantId::new("a"), &list);
    world.wait_for(request);
    assert_eq!(Vec::from_iter(world.pods.iter().map(|pod| pod.prompts.len())), [5; 4]);
}

#[test]
fn few_groups_of_long_responses_keep_many_urls_busy() {
    let shape = [200, 20_000];
    let mut world = World::new(&[H200; 16], 1);
    // the windows grow with the first answers
    world.time("a", 8, shape);
    let ratio = 16.0 * world.time("a", 8, shape) / H200.seconds(8 * group_tokens(shape));
    assert!(ratio < 1.05, "{ratio:.2}");
}

#[test]
fn a_stuck_question_costs_at_most_30_seconds() {
    for (urls, fault, token) in [1, 2, 4].into_iter().flat_map(|urls| {
        [(urls, Fault::Ignore, 0), (urls, Fault::Ignore, 127), (urls, Fault::Block, 0), (urls, Fault::Block, 100)]
    }) {
        for shape in SHAPES {
            let usual = World::new(&vec![H200; urls], 1).time("a", 16, shape);
            let mut world = World::new(&vec![H200; urls], 1);
            let mut fault = Some(fault);
            world.fault = Box::new(move |score| fault.take_if(|_| score == token));
            let cost = world.time("a", 16, shape) - usual;
            println!("{urls} URLs, {shape:?}, question {token}: {cost:.1} s");
            assert!(cost <= 30.0);
        }
    }
}

#[test]
fn a_slow_url_does_not_hold_the_batch() {
    let alone = World::new(&[H200], 1).time("a", 32, USUAL);
    let mut world = World::new(&[H200, Gpu { tokens_per_second: 1200.0, ..H200 }], 1);
    for _ in 0..4 {
        let seconds = world.time("a", 32, USUAL);
        assert!(seconds < alone + 4.0, "{seconds:.1} s against {alone:.1} s");
    }
    assert!(world.core.speed(1, world.now).slowdown.is_some());
}

#[test]
fn each_question_is_answered_once_under_seeded_faults() {
    for seed in 0..100 {
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let urls = random.usize(1..5);
        let mut world = World::new(&vec![H200; urls], 1);
        // only errors and crashes may cost a score
        let has_errors = seed % 2 == 1;
        let faults = &[Fault::Ignore, Fault::Block, Fault::Refuse, Fault::Fail][..3 + usize::from(has_errors)];
        let mut of_faults = random.fork();
        world.fault = Box::new(move |_| faults.get(of_faults.usize(..150)).copied());

        for _ in 0..30 {
            match (random.u8(..10), random.choice(world.expected.keys().copied())) {
                (0..2, Some(request)) => world.cancel(request),
                (2, _) if has_errors => world.crash(random.usize(..urls)),
                (3, _) => world.restart_all(),
                _ => _ = world.send(["a", "b", "c"][random.usize(..3)], random.usize(1..4), [random.usize(..99), 9]),
            }
            world.run_for(3.0 * random.f64().powi(4));
        }
        world.restart_all();
        assert!(world.run_until(|world| world.expected.is_empty()) < 1800.0);

        assert!(has_errors || world.answers.keys().all(|request| world.failures(*request) == 0));
        let stats = world.core.stats();
        assert_eq!([stats.conversations, stats.tokens, stats.waiting_tokens, stats.sent_tokens], [0; 4]);
        assert!(world.open_calls.is_empty() && world.core.backlog.due.is_empty() && world.core.wakes_at().is_none());
    }
}
