//! The simulated world: its state, and the loop that delivers events.
//!
//! Each submodule adds the methods of one kind of actor to [`Simulation`]. Gateways, replicas and links are named by
//! their index in its lists.
//!
//! | module | job |
//! |---|---|
//! | `clients` | send requests, and check the responses |
//! | `sources` | send requests at a constant rate |
//! | `episodes` | send a growing conversation after each of its turns |
//! | `gateways`, `replicas` | run the real cores of gateways and leaders |
//! | `scaling` | stop replicas, and start them on other hardware |
//! | `ranks` | compute steps |
//! | `links` | carry messages between gateways and leaders |
//! | `registry` | store the records of replicas, and notify gateways |
//! | `faults` | inject faults |
//! | `replacement` | replace a version, replica by replica |

mod clients;
mod episodes;
mod faults;
mod gateways;
mod links;
mod ranks;
mod registry;
mod replacement;
mod replicas;
mod scaling;
mod sources;

use std::collections::{BTreeMap, VecDeque};

use dispatch::{Hold, QueueLimits, RegisteredRank, Routing, Version};
use model::PoolSize;
use protocol::CostModel;
use shard::plan::CacheSettings;

pub(crate) use self::clients::ClientTenant;
use self::clients::{ClientRecords, ClientRequest};
pub(crate) use self::episodes::EpisodeSource;
use self::gateways::SimulatedGateway;
use self::links::{GatewayMessage, LeaderMessage, SimulatedLink};
use self::registry::RegistryUpdate;
use self::replacement::SimulatedReplacement;
use self::replicas::{ReplicaEvent, SimulatedReplica};
pub(crate) use self::sources::RequestSource;
use crate::meter::{BacklogClock, LoadMeter};
use crate::pod::Pod;
use crate::random::SeededRandom;
use crate::time::{EventQueue, Micros};
use crate::workload::Episode;

/// A cluster with its clients.
pub(crate) struct Simulation {
    pub(crate) now: Micros,
    pub(crate) random: SeededRandom,
    pub(crate) shape: ClusterShape,
    limits: QueueLimits,
    /// The routing rules of gateways; None for times that are scaled to a step.
    pub(crate) routing: Option<Routing>,
    event_queue: EventQueue<SimulationEvent>,

    pub(crate) gateways: Vec<SimulatedGateway>,
    pub(crate) replicas: Vec<SimulatedReplica>,
    /// The pod in which each replica begins its next epoch; None while it is stopped.
    pub(crate) pods: Vec<Option<Pod>>,
    pub(crate) links: Vec<SimulatedLink>,
    pub(crate) clients: ClientRecords,
    sources: Vec<RequestSource>,
    episode_sources: Vec<EpisodeSource>,

    /// True while messages may be slow, or arrive twice.
    pub(crate) injects_faults: bool,
    /// True if there ever was a fault, so that some failures are expected.
    pub(crate) had_faults: bool,
    /// Time at which the effects of all faults must be over.
    recovered_at: Micros,
    /// Probability that the result of a step is corrupted, in thousandths.
    pub(crate) corruption_permille: u64,
    /// Probability that a step takes three times as long, in thousandths.
    pub(crate) slow_step_permille: u64,

    /// The registry's revision. The next epoch gets this number.
    revision: u64,
    /// The registry's records of the replicas' leaders.
    pub(crate) records: BTreeMap<usize, RegisteredRank>,
    /// The promoted generation, if there is one, from each revision of the registry on.
    promotions: BTreeMap<u64, Option<u64>>,
    hold: Option<Hold>,
    /// The version that gateways serve at each revision of the registry.
    pub(crate) served_by_revision: BTreeMap<u64, Version>,

    /// The generation that replicas load when they start, unless one is promoted.
    pub(crate) generation: u64,
    /// The generations that each process holds, that of its settings first. Neighbouring replicas form a process. If it
    /// is empty, each replica is a process of its own.
    pub(crate) held_generations: Vec<u64>,
    /// Replicas that are still to be restarted, one after another.
    pub(crate) restart_queue: VecDeque<usize>,
    replacement: Option<SimulatedReplacement>,

    /// True if the sequences that wait at leaders are checked one by one.
    pub(crate) is_thorough: bool,
    /// Number of events that were delivered.
    pub(crate) events: u64,
    pub(crate) meter: LoadMeter,
    pub(crate) backlog_clock: BacklogClock,
}

/// The size and the speed of a cluster.
#[derive(Clone, Copy)]
pub(crate) struct ClusterShape {
    pub(crate) gateways: usize,
    pub(crate) replicas: usize,
    pub(crate) ranks: usize,
    pub(crate) ranks_per_worker: usize,

    pub(crate) step_tokens: usize,
    /// Duration of an empty step.
    pub(crate) step_overhead: Micros,
    pub(crate) time_per_token: Micros,
    pub(crate) cache: CacheShape,

    /// Maximum delay of a message.
    pub(crate) max_delay: Micros,
    pub(crate) max_restart_time: Micros,
}

/// The prefix caches of a cluster, and the cost of long conversations.
#[derive(Clone, Copy)]
pub(crate) struct CacheShape {
    /// The pool of a replica. If it has states, a prefix can be resumed only with one.
    pub(crate) pool: PoolSize,
    /// True if every second replica has no pool.
    pub(crate) is_mixed: bool,
    pub(crate) shares_pages: bool,
    pub(crate) cost: CostModel,
    /// The setting `routing.prompts` of gateways.
    pub(crate) known_prefixes: usize,
}

enum SimulationEvent {
    ToLeader { link: usize, message: LeaderMessage },
    ToGateway { link: usize, message: GatewayMessage },
    InReplica { replica: usize, epoch: u64, event: ReplicaEvent },
    RegistryUpdate(RegistryUpdate),
    WelcomeTimeout { link: usize },
    RetryRequest(ClientRequest),
    NextRequest { source: usize },
    NextEpisode { source: usize },
    NextTurn(Episode),
    StartEpoch { replica: usize },
    ResumeLeader { replica: usize },
    StartGateway { gateway: usize },
    WakeGateway { gateway: usize },
    WakeLeader { replica: usize, epoch: u64 },
}

/// Maximum time by which a timer is late.
const MAX_WAKE_DELAY: Micros = 2_000;

// === impl CacheShape ===

impl CacheShape {
    pub(crate) const NONE: Self =
        Self { pool: PoolSize::NONE, is_mixed: false, shares_pages: false, cost: CostModel::new(0), known_prefixes: 4 };

    /// Returns pools with this many pages, and gateways that can remember all their prefixes.
    pub(crate) const fn with_pages(pages: usize) -> Self {
        Self { pool: PoolSize { pages, states: 0 }, known_prefixes: 100_000, ..Self::NONE }
    }

    fn settings(&self, replica: usize) -> CacheSettings {
        let pool = if self.is_mixed && replica % 2 == 1 { PoolSize::NONE } else { self.pool };
        CacheSettings { pool, has_states: pool.states > 0, shares_pages: self.shares_pages, ..CacheSettings::default() }
    }
}

// === impl ClusterShape ===

impl ClusterShape {
    /// Returns the duration of a step with this many tokens.
    fn step_duration(&self, tokens: usize) -> Micros {
        self.step_overhead + self.time_per_token * tokens as Micros
    }

    /// Returns the number of tokens of the longest conversation that a replica accepts.
    pub(crate) fn max_tokens(&self, replica: usize) -> usize {
        self.cache.settings(replica).max_tokens(self.step_tokens)
    }

    /// Returns the duration of a full step.
    pub(crate) fn full_step(&self) -> Micros {
        self.step_duration(self.step_tokens)
    }
}

// === impl Simulation ===

impl Simulation {
    /// Creates a cluster whose processes are about to start.
    pub(crate) fn new(seed: u64, shape: ClusterShape, limits: QueueLimits) -> Self {
        let mut world = Self {
            now: 0,
            random: SeededRandom::new(seed),
            shape,
            limits,
            routing: None,
            event_queue: EventQueue::new(),
            gateways: (0..shape.gateways).map(|_| SimulatedGateway::default()).collect(),
            replicas: (0..shape.replicas).map(SimulatedReplica::new).collect(),
            pods: vec![Some(Pod::Usual); shape.replicas],
            links: Vec::new(),
            clients: ClientRecords::default(),
            sources: Vec::new(),
            episode_sources: Vec::new(),
            injects_faults: false,
            had_faults: false,
            recovered_at: Micros::MAX,
            corruption_permille: 0,
            slow_step_permille: 0,
            revision: 1,
            records: BTreeMap::new(),
            promotions: BTreeMap::new(),
            hold: None,
            served_by_revision: BTreeMap::new(),
            generation: 1,
            held_generations: Vec::new(),
            restart_queue: VecDeque::new(),
            replacement: None,
            is_thorough: true,
            events: 0,
            meter: LoadMeter::default(),
            backlog_clock: BacklogClock::default(),
        };

        for gateway in 0..shape.gateways {
            world.schedule(0, SimulationEvent::StartGateway { gateway });
        }
        for replica in 0..shape.replicas {
            world.schedule(0, SimulationEvent::StartEpoch { replica });
        }
        world
    }

    /// Processes events for this time.
    pub(crate) fn run_for(&mut self, duration: Micros) {
        let end = self.now + duration;
        while let Some((time, event)) = self.event_queue.pop_before(end) {
            self.now = time;
            self.events += 1;
            self.deliver(event);
        }
        self.now = end;
    }

    fn schedule(&mut self, delay: Micros, event: SimulationEvent) {
        self.event_queue.push(self.now + delay, event);
    }

    fn deliver(&mut self, event: SimulationEvent) {
        match event {
            // A broken link loses its messages, but both ends notice that it is closed.
            SimulationEvent::ToLeader { link, message } => {
                if !self.links[link].is_broken || matches!(message, LeaderMessage::Closed) {
                    self.receive_in_leader(link, message);
                }
            }
            SimulationEvent::ToGateway { link, message } => {
                if !self.links[link].is_broken || matches!(message, GatewayMessage::Closed) {
                    self.receive_in_gateway(link, message);
                }
            }
            SimulationEvent::InReplica { replica, epoch, event } => self.handle_in_replica(replica, epoch, event),
            SimulationEvent::RegistryUpdate(update) => self.receive_registry_update(update),
            SimulationEvent::WelcomeTimeout { link } => self.close_unless_welcomed(link),
            SimulationEvent::RetryRequest(request) => self.retry_request(request),
            SimulationEvent::NextRequest { source } => self.send_from_source(source),
            SimulationEvent::NextEpisode { source } => self.start_episode(source),
            SimulationEvent::NextTurn(episode) => self.send_turn(episode),
            SimulationEvent::StartEpoch { replica } => self.start_epoch(replica),
            SimulationEvent::ResumeLeader { replica } => self.resume_leader(replica),
            SimulationEvent::StartGateway { gateway } => self.start_gateway(gateway),
            SimulationEvent::WakeGateway { gateway } => self.wake_gateway(gateway),
            SimulationEvent::WakeLeader { replica, epoch } => self.wake_leader(replica, epoch),
        }
    }

    /// Returns the time at which a timer fires. It is somewhat late, by an amount that depends only on `due`.
    fn delayed_wake(&self, due: Micros) -> Micros {
        (due + 1 + SeededRandom::new(due).below(MAX_WAKE_DELAY)).max(self.now)
    }
}
