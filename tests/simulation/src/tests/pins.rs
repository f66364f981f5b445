//! Tests that pinned keys are served like the others, through promotions, sleeps, restarts and replicas of other
//! numerics. Each process holds three generations. The simulation's clients check every score.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use dispatch::{MAX_VACANCY, QueueLimits, Routing};
use protocol::PAGE_TOKENS;

use super::{STEP_TOKENS, computed_work, shape};
use crate::pod::Pod;
use crate::random::SeededRandom;
use crate::time::{Micros, SECOND, to_core_time};
use crate::workload::{random_group, random_tokens};
use crate::world::{CacheShape, ClientTenant, ClusterShape, Simulation};

/// A cluster with an unpinned tenant, and a pinned one for each generation.
struct Lab {
    world: Simulation,
    /// The kind of pod of each process.
    processes: Vec<Pod>,
}

const EPISODES: [fn(&mut Lab); 5] =
    [Lab::promote, Lab::sleep, Lab::restart_usual_pods, Lab::have_accident, Lab::lose_usual_pods];

const GENERATIONS: [u64; 3] = [1, 2, 3];
const PINNED: [ClientTenant; 3] = [ClientTenant::new("one"), ClientTenant::new("two"), ClientTenant::new("three")];
const UNPINNED: ClientTenant = ClientTenant::new("unpinned");
const TIMEOUT: Micros = 600 * SECOND;
const TICK: Micros = SECOND / 4;

/// Runs a history for each seed, and checks that no call fails.
fn check_histories(history: impl Fn(&mut Lab)) {
    for seed in 0..fuzz::by_depth(12, 1000) {
        let mut random = SeededRandom::new(!seed);
        let mut processes = vec![Pod::Usual; 1 + random.index(2)];
        processes.insert(random.index(processes.len() + 1), Pod::Odd);

        let run = || {
            let mut lab = Lab::start(seed, processes);
            history(&mut lab);
            lab.finish();
        };
        assert!(catch_unwind(AssertUnwindSafe(run)).is_ok(), "seed {seed} fails");
    }
}

#[test]
fn pinned_calls_wait_through_a_sleep_also_at_a_new_gateway() {
    check_histories(|lab| {
        lab.promote();
        lab.sleep();
    });
}

#[test]
fn pinned_calls_wait_for_the_served_numerics() {
    check_histories(|lab| {
        lab.promote();
        lab.restart_usual_pods();
    });
}

#[test]
fn pinned_calls_get_their_scores_after_any_history() {
    check_histories(|lab| {
        for _ in 0..5 {
            EPISODES[lab.world.random.index(EPISODES.len())](lab);
        }
    });
}

#[test]
fn a_pinned_call_goes_to_the_replica_with_its_prefix() {
    const COUNT: u64 = 20;
    let mut lab = Lab::start(1, vec![Pod::Usual; 3]);
    for _ in 0..COUNT {
        let conversation = random_tokens(&mut lab.world.random, 80);
        for tokens in [70, 80] {
            lab.world.send_request(PINNED[1], TIMEOUT, vec![vec![conversation[..tokens].into()]]);
            lab.wait(TICK);
        }
    }
    assert_eq!(computed_work(&lab.world).tokens, COUNT * (70 + 80 - PAGE_TOKENS as u64));
}

// === the cluster and its clients ===

impl Lab {
    fn start(seed: u64, processes: Vec<Pod>) -> Self {
        let replicas = processes.len() * GENERATIONS.len();
        let shape = ClusterShape { cache: CacheShape::with_pages(16), ..shape(1 + seed as usize % 2, replicas, 1) };
        let limits =
            QueueLimits { tokens: 1 << 20, conversations: 1 << 20, max_conversation_tokens: STEP_TOKENS as u64 };
        let mut world = Simulation::new(seed, shape, limits);
        world.routing = Some(Routing { stalled_after: Duration::from_secs(1), ..Routing::default() });
        world.held_generations = GENERATIONS.to_vec();
        world.pods = vec![None; replicas];
        world.had_faults = true;
        world.clients.pins = PINNED.iter().map(|tenant| tenant.name).zip(GENERATIONS).collect();
        world.promote(Some(GENERATIONS[0]));

        let mut lab = Self { world, processes };
        for pod in [Pod::Usual, Pod::Odd] {
            for replica in lab.replicas_in(pod) {
                lab.world.start_pod(replica, pod);
            }
            lab.wait(SECOND);
        }
        lab
    }

    fn replicas_in(&self, pod: Pod) -> Vec<usize> {
        (0..self.world.replicas.len()).filter(|replica| self.processes[replica / GENERATIONS.len()] == pod).collect()
    }

    fn wait(&mut self, duration: Micros) {
        for _ in 0..duration / TICK {
            self.world.run_for(TICK);
            self.world.store_holds();
        }
    }

    /// Sends a call of each tenant in every tick. Some take several steps.
    fn train_for(&mut self, duration: Micros) {
        for _ in 0..duration / TICK {
            for tenant in PINNED.into_iter().chain([UNPINNED]) {
                let responses = self.world.random.between(1, 6);
                let item = random_group(&mut self.world.random, responses, 64, 60);
                self.world.send_request(tenant, TIMEOUT, vec![item]);
            }
            let head_start = self.world.random.below(2 * self.world.shape.full_step());
            self.world.run_for(head_start);

            // otherwise the next change meets calls that are half done
            if self.world.random.chance(700) {
                self.wait(TICK);
            }
        }
    }

    /// Stops these replicas. The calls in the meantime must show as waiting.
    fn stop(&mut self, replicas: &[usize]) {
        let stop = if self.world.random.chance(500) { Simulation::stop_pod } else { Simulation::kill_pod };
        for replica in replicas {
            stop(&mut self.world, *replica);
        }
        self.wait(SECOND);
        if self.world.random.chance(500) {
            self.world.kill_gateway(0);
        }
        self.train_for(SECOND);

        for core in self.world.gateways.iter().filter_map(|gateway| gateway.core.as_ref()) {
            let shown: usize = core.waiting(to_core_time(self.world.now)).map(|backlog| backlog.pieces).sum();
            assert_eq!(shown, core.stats().waiting_pieces, "waiting work is shown for no tenant");
        }
    }

    /// Starts these replicas in any order.
    fn start_in_any_order(&mut self, mut replicas: Vec<usize>) {
        while !replicas.is_empty() {
            let replica = replicas.swap_remove(self.world.random.index(replicas.len()));
            self.world.start_pod(replica, self.processes[replica / GENERATIONS.len()]);
            self.train_for(TICK);
        }
        self.train_for(SECOND);
    }

    fn finish(&mut self) {
        self.world.stop_faults();
        self.wait(3 * MAX_VACANCY.as_micros() as Micros);
        self.world.assert_recovered();
        assert!(self.world.clients.first_errors.is_empty(), "{:?}", self.world.clients.first_errors);
        assert!(PINNED.iter().all(|tenant| self.world.clients.latencies.contains_key(tenant.name)));
    }
}

// === episodes ===

impl Lab {
    fn promote(&mut self) {
        let generation = GENERATIONS[self.world.random.index(GENERATIONS.len())];
        self.world.promote(Some(generation));
        self.train_for(SECOND);
    }

    /// For a gateway, a sleep is the same as a fleet of zero.
    fn sleep(&mut self) {
        let all = Vec::from_iter(0..self.world.replicas.len());
        self.stop(&all);
        self.start_in_any_order(all);
    }

    fn restart_usual_pods(&mut self) {
        let usual = self.replicas_in(Pod::Usual);
        self.stop(&usual);
        self.start_in_any_order(usual);
    }

    fn have_accident(&mut self) {
        self.world.inject_accident();
        self.train_for(2 * SECOND);
    }

    /// Lets the odd pod take over.
    fn lose_usual_pods(&mut self) {
        let usual = self.replicas_in(Pod::Usual);
        self.stop(&usual);
        self.wait(MAX_VACANCY.as_micros() as Micros + 5 * SECOND);
        assert_eq!(self.world.clients.unanswered(), 0, "calls still wait after a takeover");
        self.start_in_any_order(usual);
    }
}
