//! Tests that engines recover from any history: no call of a trainer fails, and two minutes after the last fault they do
//! the work of fresh ones.

use std::time::Duration;

use fastrand::Rng;

use super::world::{Fault, Gpu, Shape, World};
use super::{H200, group_tokens};
use crate::RequestId;

/// Engines, and a trainer that sends one group in each call.
struct Training {
    world: World,
    random: Rng,
    shape: Shape,
    calls: Vec<RequestId>,
}

/// The 27B with a quarter of the tokens.
const GPU: Gpu = Gpu { step_tokens: 2048, tokens_per_second: 3000.0, ..H200 };
const SHAPES: [Shape; 3] = [[250, 125], [125, 1000], [1000, 500]];
const EPISODES: [fn(&mut Training); 8] = [
    Training::drain_node,
    Training::scale_to_zero,
    Training::hit_cache,
    Training::overload,
    Training::refuse,
    Training::hang,
    Training::slow_down,
    Training::share_engine,
];

/// Times in seconds. The first is the default of reward functions.
const TRAINER_TIMEOUT: f64 = 600.0;
const RECOVERY_TIME: f64 = 120.0;
const WARM_UP_TIME: f64 = 20.0;
const MEASURED_TIME: f64 = 30.0;
/// The work that the trainer keeps open.
const BACKLOG_TIME: f64 = 12.0;

#[test]
fn engines_recover_from_any_history() {
    let mut failed = Vec::new();
    for seed in 0..fuzz::by_depth(20, 1000) {
        let mut random = Rng::with_seed(seed);
        let (urls, pods) = if random.u8(..4) == 0 { (1, 8) } else { (random.usize(1..=8), 1) };
        let [prompt, response] = random.choice(SHAPES).unwrap();
        // behind one URL, chance would decide how many pods compute a common prompt
        let shape = if pods == 1 { [prompt, response] } else { [0, prompt + response] };

        let mut used = Training::start(urls, pods, shape, random.fork());
        for _ in 0..4 {
            used.train_for(10.0 * random.f64());
            random.choice(EPISODES).unwrap()(&mut used);
        }
        // an idle gateway learns nothing, so this is the harder case
        used.world.run_for(RECOVERY_TIME - WARM_UP_TIME);

        let mut fresh = Training::start(used.world.urls_up(), pods, shape, random);
        let share = used.measure() / fresh.measure();
        let failures = used.finish();
        if share < 0.9 || failures > 0 {
            println!("seed {seed}: {share:.2} of the work, {failures} conversations without a score");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

// === the trainer ===

impl Training {
    fn start(urls: usize, pods: usize, shape: Shape, random: Rng) -> Self {
        Self { world: World::new(&vec![GPU; urls], pods), random, shape, calls: Vec::new() }
    }

    /// Returns the number of groups that all pods compute in this time.
    fn groups_in(&self, seconds: f64) -> usize {
        (self.world.pods.len() as f64 * seconds / GPU.seconds(group_tokens(self.shape))).ceil() as usize
    }

    fn train_for(&mut self, seconds: f64) {
        let end = self.world.now + Duration::from_secs_f64(seconds);
        self.world.timeout = TRAINER_TIMEOUT;
        while self.world.now < end {
            let open = self.calls.iter().filter(|call| self.world.expected.contains_key(call)).count();
            for _ in open..self.groups_in(BACKLOG_TIME) {
                self.calls.push(self.world.send("trainer", 1, self.shape));
            }
            self.world.run_for(0.25);
        }
    }

    /// Returns the number of scores in a fixed time.
    fn measure(&mut self) -> f64 {
        self.train_for(WARM_UP_TIME);
        let before = self.world.core.scored().conversations;
        self.train_for(MEASURED_TIME);
        (self.world.core.scored().conversations - before) as f64
    }

    /// Returns the number of the trainer's conversations that have failed.
    fn finish(mut self) -> usize {
        self.world.run_until(|world| world.expected.is_empty());
        self.calls.iter().map(|call| self.world.failures(*call)).sum()
    }
}

// === episodes ===

impl Training {
    fn stop_in_turn(&mut self, count: usize) {
        let max_gap = self.random.choice([1.0, 4.0, 15.0]).unwrap();
        let mut urls = Vec::from_iter((0..self.world.is_up.len()).filter(|url| self.world.is_up[*url]));
        self.random.shuffle(&mut urls);
        for url in &urls[..count] {
            self.world.crash(*url);
            let gap = max_gap * self.random.f64();
            self.train_for(gap);
        }
    }

    /// Stops some URLs for good, unless only one is left. That one gets no question that has met two stops.
    fn drain_node(&mut self) {
        let count = self.random.usize(..self.world.urls_up());
        self.stop_in_turn(count);
        if self.world.urls_up() == 1 {
            self.train_for(60.0);
            self.world.restart_all();
        }
    }

    fn scale_to_zero(&mut self) {
        self.stop_in_turn(self.world.urls_up());
        self.train_for(60.0);
        self.world.restart_all();
    }

    /// Sends a group that the cache holds to idle engines.
    fn hit_cache(&mut self) {
        self.world.run_for(2.0 * BACKLOG_TIME);
        self.train_with_fault(Fault::CacheHit, 0.1);
    }

    /// Lets another tenant send twice as much as the engines compute, in calls that expire.
    fn overload(&mut self) {
        let timeout = 1.0 + 10.0 * self.random.f64();
        for _ in 0..20 {
            self.world.timeout = timeout;
            for _ in 0..self.groups_in(2.0) {
                self.world.send("flood", 1, self.shape);
            }
            self.train_for(1.0);
        }
    }

    fn refuse(&mut self) {
        self.train_with_fault(Fault::Refuse, 20.0);
    }

    fn hang(&mut self) {
        self.train_with_fault(Fault::Block, 10.0);
    }

    fn train_with_fault(&mut self, fault: Fault, seconds: f64) {
        self.world.fault = Box::new(move |_| Some(fault));
        self.train_for(seconds);
        self.world.fault = Box::new(|_| None);
    }

    fn slow_down(&mut self) {
        let count = self.random.usize(1..=self.world.pods.len());
        self.world.pods[..count].iter_mut().for_each(|pod| pod.gpu.tokens_per_second /= 10.0);
        self.train_for(40.0);
        self.world.pods.iter_mut().for_each(|pod| pod.gpu = GPU);
    }

    /// Lets another client keep a queue of ten seconds in an engine.
    fn share_engine(&mut self) {
        for _ in 0..30 {
            self.world.queue_foreign_calls(30, 1000);
            self.train_for(1.0);
        }
    }
}
