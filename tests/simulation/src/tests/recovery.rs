//! Tests that replicas recover from any history: no call of a trainer fails, and two minutes after the last fault they do
//! the work of fresh ones. Gateways have their default settings.

use dispatch::{QueueLimits, Routing};

use crate::load::LARGE_MODEL;
use crate::pod::Pod;
use crate::random::SeededRandom;
use crate::time::{Micros, SECOND};
use crate::workload::{Conversations, random_conversation, random_tokens};
use crate::world::{CacheShape, ClientTenant, ClusterShape, RequestSource, Simulation};

/// A cluster, and a trainer that keeps a few large calls open.
struct Training {
    world: Simulation,
    timeout: Micros,
}

const EPISODES: [fn(&mut Training); 7] = [
    Training::drain_node,
    Training::scale_to_zero,
    Training::hit_cache,
    Training::overload,
    Training::have_accidents,
    Training::corrupt_results,
    Training::slow_down,
];

const TRAINER: ClientTenant = ClientTenant::new("trainer");
const OPEN_CALLS: usize = 4;
/// The size of a call, in steps of each replica.
const CALL_STEPS: usize = 8;
const CONVERSATION_TOKENS: u64 = 500;
/// The default of reward functions.
const TRAINER_TIMEOUT: Micros = 600 * SECOND;
/// A timeout that a fresh cluster meets with ease.
const SHORT_TIMEOUT: Micros = 45 * SECOND;

const RECOVERY_TIME: Micros = 120 * SECOND;
const WARM_UP_TIME: Micros = 5 * SECOND;
const MEASURED_TIME: Micros = 15 * SECOND;
const TICK: Micros = SECOND / 20;

#[test]
fn replicas_recover_from_any_history() {
    let mut failed = Vec::new();
    // In the history of the last seed, a slow step is judged only after the idle time.
    for seed in (0..fuzz::by_depth(9, 1000)).chain([742]) {
        let mut random = SeededRandom::new(!seed);
        let gateways = 1 + random.index(2);
        let mut used = Training::start(seed, gateways, vec![Some(Pod::Usual); 1 + random.index(8)]);
        for _ in 0..4 {
            used.train_for(random.below(5 * SECOND));
            EPISODES[random.index(EPISODES.len())](&mut used);
        }
        // an idle gateway learns nothing, so this is the harder case
        used.wait(RECOVERY_TIME - WARM_UP_TIME);

        let mut fresh = Training::start(seed, gateways, used.world.pods.clone());
        fresh.wait(RECOVERY_TIME - WARM_UP_TIME);
        let share = used.measure() / fresh.measure().max(1.0);
        let error = used.world.clients.first_errors.get(TRAINER.name);
        if share < 0.9 || error.is_some() {
            println!("seed {seed}: {share:.2} of the work, and the error {error:?}");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
fn a_call_that_meets_three_stops_waits_before_its_last_attempt_but_keeps_its_deadline() {
    for (stops, timeout, seconds) in [(2, 600, 0..2), (7, 600, 30..32), (7, 10, 5..7)] {
        let mut world = Training::start(1, 1, vec![Some(Pod::Usual); 8]).world;
        world.send_conversation(TRAINER, timeout * SECOND, CONVERSATION_TOKENS);
        for _ in 0..stops {
            world.run_for(TICK);
            let busy_until = |replica: &usize| world.replicas[*replica].epoch.as_ref().map(|epoch| epoch.busy_until);
            world.kill_pod((0..8).max_by_key(busy_until).unwrap());
        }
        world.run_for(60 * SECOND);
        assert!(seconds.contains(&(world.clients.latencies[TRAINER.name][0] / SECOND)), "{stops} stops");
    }
}

// === the trainer ===

impl Training {
    fn start(seed: u64, gateways: usize, pods: Vec<Option<Pod>>) -> Self {
        let shape = ClusterShape { gateways, replicas: pods.len(), cache: CacheShape::with_pages(64), ..LARGE_MODEL };
        let limits = QueueLimits { tokens: 1 << 26, conversations: 1 << 20, max_conversation_tokens: 1024 };
        let mut world = Simulation::new(seed, shape, limits);
        world.routing = Some(Routing::default());
        world.pods = pods;
        world.is_thorough = false;
        world.had_faults = true;
        world.run_for(2 * SECOND);
        Self { world, timeout: TRAINER_TIMEOUT }
    }

    fn wait(&mut self, duration: Micros) {
        for _ in 0..duration / TICK {
            self.world.run_for(TICK);
            self.world.store_holds();
        }
    }

    fn train_for(&mut self, duration: Micros) {
        self.train_with(duration, |random| random_conversation(random, CONVERSATION_TOKENS));
    }

    fn train_with(&mut self, duration: Micros, new_item: impl Fn(&mut SeededRandom) -> Conversations) {
        for _ in 0..duration / TICK {
            let world = &mut self.world;
            let count = CALL_STEPS * world.replicas.len() * world.shape.step_tokens / CONVERSATION_TOKENS as usize;
            for _ in world.clients.unanswered_of(TRAINER)..OPEN_CALLS {
                let items = (0..count).map(|_| new_item(&mut world.random)).collect();
                world.send_request(TRAINER, self.timeout, items);
            }
            self.wait(TICK);
        }
    }

    /// Returns the number of scores in a fixed time.
    fn measure(&mut self) -> f64 {
        self.timeout = SHORT_TIMEOUT;
        self.train_for(WARM_UP_TIME);
        self.world.clients.reset_statistics();
        self.train_for(MEASURED_TIME);
        self.world.clients.scores as f64
    }
}

// === episodes ===

impl Training {
    /// Stops or kills the replicas from the last one down to `first`, as a StatefulSet does.
    fn stop_in_turn(&mut self, first: usize) {
        let stop = if self.world.random.chance(500) { Simulation::stop_pod } else { Simulation::kill_pod };
        let max_gap = self.world.random.between(TICK, 2 * SECOND);
        for replica in (first..self.world.replicas.len()).rev() {
            stop(&mut self.world, replica);
            let gap = self.world.random.below(max_gap);
            self.train_for(gap);
        }
    }

    fn start_in_turn(&mut self, first: usize) {
        for replica in first..self.world.replicas.len() {
            self.world.start_pod(replica, Pod::Usual);
            self.train_for(SECOND);
        }
    }

    fn drain_node(&mut self) {
        let first = 2 + self.world.random.index(3);
        self.stop_in_turn(first);
        self.train_for(10 * SECOND);
        self.start_in_turn(first);
    }

    fn scale_to_zero(&mut self) {
        self.stop_in_turn(0);
        self.train_for(40 * SECOND);

        // Against fewer than three others, an odd pod keeps its numerics on purpose.
        let kinds: &[Pod] = match self.world.replicas.len() {
            1 => &[Pod::Usual],
            2 | 3 => &[Pod::Usual, Pod::Unusable],
            _ => &[Pod::Usual, Pod::Unusable, Pod::Odd],
        };
        let first = kinds[self.world.random.index(kinds.len())];
        let head_start = self.world.random.below(60 * SECOND);
        self.world.start_pod(0, first);
        self.train_for(head_start);
        self.start_in_turn(1);
    }

    fn hit_cache(&mut self) {
        let prompt = random_tokens(&mut self.world.random, CONVERSATION_TOKENS);
        self.train_with(10 * SECOND, |random| vec![[&prompt[..], &random_tokens(random, 50)].concat().into()]);
    }

    /// Lets another tenant send twice as much as the replicas compute, in calls that expire.
    fn overload(&mut self) {
        let shape = self.world.shape;
        let rate = 2.0 * (shape.replicas * shape.step_tokens) as f64 / shape.full_step() as f64;
        let timeout = self.world.random.between(SECOND / 10, 5 * SECOND);
        self.world.start_source(RequestSource { tenant: ClientTenant::new("flood"), gateway: 0, rate, timeout });
        self.train_for(10 * SECOND);
        self.world.stop_sources();
    }

    fn have_accidents(&mut self) {
        for _ in 0..3 {
            self.world.inject_accident();
            self.train_for(2 * SECOND);
        }
        self.train_for(30 * SECOND);
    }

    /// Lets all replicas fail the calls of another tenant, until gateways give them long pauses.
    fn corrupt_results(&mut self) {
        self.finish_calls();
        self.world.corruption_permille = 1000;
        self.send_single_calls(40);
        self.world.corruption_permille = 0;
        self.wait(SECOND);
    }

    /// Slows down some replicas, or all. The slow steps are the last that gateways see.
    fn slow_down(&mut self) {
        let count = 1 + self.world.random.index(self.world.replicas.len());
        self.set_slowdown(count, 10);
        self.train_for(10 * SECOND);
        self.finish_calls();
        self.set_slowdown(count, 1);
    }

    fn set_slowdown(&mut self, count: usize, factor: u64) {
        for epoch in self.world.replicas[..count].iter_mut().filter_map(|replica| replica.epoch.as_mut()) {
            epoch.set_slowdown(factor);
        }
    }

    fn send_single_calls(&mut self, count: usize) {
        for _ in 0..count {
            self.world.send_conversation(ClientTenant::new("single"), 5 * SECOND, CONVERSATION_TOKENS);
            self.wait(SECOND);
        }
    }

    fn finish_calls(&mut self) {
        while self.world.clients.unanswered() > 0 {
            self.wait(TICK);
        }
    }
}
