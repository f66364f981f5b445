//! Simulates episodes, and measures how much of their tokens the prefix caches of a cluster reuse.

use crate::load::{LARGE_MODEL, LoadReport, REQUEST_TIMEOUT, measure, start_cluster};
use crate::time::{Micros, SECOND};
use crate::workload::random_tokens;
use crate::world::{CacheShape, ClientTenant, ClusterShape, EpisodeSource, Simulation};

/// The parameters of a load test with episodes. They have 4 to 12 turns of about 200 tokens, after the system prompt of
/// one of four tenants.
#[derive(Debug, Clone, Copy)]
pub struct EpisodeLoad {
    /// Number of gateways.
    pub gateways: usize,
    /// Number of replicas.
    pub replicas: usize,
    /// Duration in simulated seconds, after the warm-up.
    pub seconds: u64,
    /// The tokens that a perfect cache leaves to compute, as a share of the replicas' capacity.
    pub utilization: f64,
    /// Milliseconds between two faults; 0 for no faults.
    pub fault_interval_millis: u64,
}

/// The cluster that computes the episodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EpisodeCluster {
    /// The replicas, behind gateways that route by prefix.
    Routed,
    /// The replicas, behind gateways that remember no prefixes.
    Unrouted,
    /// One replica with the speed and the memory of all.
    OneLargeReplica,
}

/// Number of pages of a replica: 65,536 tokens.
const POOL_PAGES: usize = 1024;
const SYSTEM_PROMPT_TOKENS: u64 = 256;
/// The time after which the first episodes have ended.
const WARM_UP: Micros = 25 * SECOND;

// === impl EpisodeLoad ===

impl EpisodeLoad {
    /// Runs the episodes on a simulated cluster and returns the measurements.
    ///
    /// # Panics
    /// If a response is wrong.
    pub fn run(&self, seed: u64, cluster: EpisodeCluster) -> LoadReport {
        let mut world = self.start(seed, cluster);
        world.run_for(WARM_UP);
        measure(&mut world, self.seconds * SECOND, self.fault_interval_millis)
    }

    /// Returns a cluster in which the first episodes begin.
    pub(crate) fn start(&self, seed: u64, cluster: EpisodeCluster) -> Simulation {
        let mut world = start_cluster(seed, self.shape(cluster));
        let tenants = ["a", "b", "c", "d"].map(ClientTenant::new);
        let capacity = (self.replicas * LARGE_MODEL.step_tokens) as f64 / LARGE_MODEL.full_step() as f64;

        for tenant in tenants {
            let system_prompt = random_tokens(&mut world.random, SYSTEM_PROMPT_TOKENS).into();
            world.start_episodes(EpisodeSource {
                tenant,
                system_prompt,
                turn_tokens: 200,
                turn_pause: 2 * SECOND,
                rate: self.utilization * capacity / tenants.len() as f64,
                timeout: REQUEST_TIMEOUT,
            });
        }
        world
    }

    fn shape(&self, cluster: EpisodeCluster) -> ClusterShape {
        let cache = CacheShape::with_pages(POOL_PAGES);
        let shape = ClusterShape { gateways: self.gateways, replicas: self.replicas, cache, ..LARGE_MODEL };

        match cluster {
            EpisodeCluster::Routed => shape,
            EpisodeCluster::Unrouted => ClusterShape { cache: CacheShape { known_prefixes: 1, ..cache }, ..shape },
            EpisodeCluster::OneLargeReplica => ClusterShape {
                replicas: 1,
                step_tokens: shape.step_tokens * self.replicas,
                time_per_token: (shape.time_per_token / self.replicas as Micros).max(1),
                cache: CacheShape::with_pages(POOL_PAGES * self.replicas),
                ..shape
            },
        }
    }
}
