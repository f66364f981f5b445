//! The simulated world: the event queue, and the links between gateways and replicas.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::Duration;

use dispatch::{LinkId, QueueLimits, Record, RegistryChange, Time, Version, Welcome};
use protocol::{Demand, Piece, ReplicaAnswer, Tag};
use shard::plan::Change;

use super::clients::{ClientRecords, ClientRequest};
use super::gateways::SimulatedGateway;
use super::load::{Meter, RequestSource};
use super::replacement::SimulatedReplacement;
use super::replicas::{Internal, SimulatedReplica};

pub(super) type Micros = u64;

/// Maximum delay of a wake-up.
pub(super) const LATE: Micros = 2_000;
pub(super) const SECOND: Micros = 1_000_000;

/// A pseudo-random number generator with a seed.
pub(super) struct SeededRandom(pub(super) u64);

impl SeededRandom {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number from 0 up to `limit`, exclusive.
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit
    }

    pub(super) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns true with this probability, in thousandths.
    pub(super) fn chance(&mut self, of_a_thousand: u64) -> bool {
        self.below(1000) < of_a_thousand
    }
}

/// The size and the speed of a cluster.
#[derive(Clone, Copy)]
pub(super) struct SimulationShape {
    pub(super) gateways: usize,
    pub(super) replicas: usize,
    pub(super) ranks: usize,
    /// Ranks of a worker.
    pub(super) per_worker: usize,
    /// Tokens of a step.
    pub(super) budget: usize,
    /// Duration of a step: a constant, and a part for each token.
    pub(super) step: Micros,
    pub(super) token: Micros,
    /// Maximum delay of a message.
    pub(super) delay: Micros,
    /// Maximum restart time of a process.
    pub(super) back: Micros,
}

/// A link from a gateway to one epoch of a replica. Messages arrive in order in each direction.
pub(super) struct SimulatedLink {
    pub(super) id: LinkId,
    pub(super) gateway: usize,
    pub(super) replica: usize,
    pub(super) epoch: u64,
    /// True for each end that is open.
    pub(super) gateway_end: bool,
    pub(super) replica_end: bool,
    /// True if the gateway has received the welcome. `balance` has its credits since then.
    pub(super) welcomed: bool,
    pub(super) balance: i64,
    /// True if messages are lost.
    cut: bool,
    /// Additional delay of messages from the replica.
    pub(super) lag: Micros,
    up_until: Micros,
    down_until: Micros,
}

/// A message from a gateway to a leader.
pub(super) enum LeaderMessage {
    Hello,
    /// A piece, and the time until its deadline.
    Piece(Piece, Micros),
    Withdraw(Tag),
    Demand(Demand),
    Closed,
}

/// A message from a leader to a gateway.
pub(super) enum GatewayMessage {
    Welcome(Welcome),
    Credits(Change),
    Results(Vec<ReplicaAnswer>),
    Rejections(Vec<ReplicaAnswer>),
    Draining,
    Closed,
}

pub(super) enum SimulationEvent {
    LeaderMessage(usize, LeaderMessage),
    GatewayMessage(usize, GatewayMessage),
    /// An event within a replica, with the epoch's number.
    Within(usize, u64, Internal),
    /// An update of the registry for a gateway: the gateway's life, the revision, and the update.
    RegistryChange(usize, u64, (u64, RegistryChange)),
    /// The timeout of a gateway that waits for a welcome.
    Unwelcome(usize),
    ClientRequest(ClientRequest),
    /// The next request of a load test's source.
    More(usize),
    Form(usize),
    Resume(usize),
    StartGateway(usize),
    /// A wake-up of a gateway, or of a leader in this epoch.
    WakeGateway(usize),
    WakeLeader(usize, u64),
}

/// A scheduled event. Events of the same time occur in the order of posting.
struct Posted {
    at: Micros,
    number: u64,
    message: SimulationEvent,
}

pub(super) struct Simulation {
    pub(super) now: Micros,
    pub(super) random: SeededRandom,
    pub(super) shape: SimulationShape,
    pub(super) limits: QueueLimits,
    pub(super) gateways: Vec<SimulatedGateway>,
    pub(super) replicas: Vec<SimulatedReplica>,
    pub(super) links: Vec<SimulatedLink>,
    pub(super) client_records: ClientRecords,
    /// True while faults are injected, and true if there ever were any.
    pub(super) trouble: bool,
    pub(super) had_faults: bool,
    /// Time at which the effects of all faults must be over.
    pub(super) recovered_at: Micros,
    /// Probability that a rank reports a wrong result, in thousandths of the steps.
    pub(super) wrong: u64,
    /// Probability that a step takes three times as long, in thousandths.
    pub(super) slow: u64,
    /// The registry's revision. The next epoch gets this number.
    pub(super) revision: u64,
    /// The registry's records of the replicas' leaders.
    pub(super) records: BTreeMap<usize, Record>,
    /// The version that gateways serve at each revision of the registry.
    pub(super) served: BTreeMap<u64, Version>,
    pub(super) generation: u64,
    /// The promoted generation, if there is one, from each revision of the registry on.
    pub(super) promotions: BTreeMap<u64, Option<u64>>,
    /// Replicas that are still to be restarted, one after another.
    pub(super) rolling: VecDeque<usize>,
    pub(super) replacement: Option<SimulatedReplacement>,
    pub(super) events: u64,
    /// True if the sequences that wait at leaders are checked one by one.
    pub(super) thorough: bool,
    pub(super) sources: Vec<RequestSource>,
    pub(super) meter: Meter,
    agenda: BinaryHeap<Reverse<Posted>>,
    posted: u64,
}

/// Converts a time to the gateway's type.
pub(super) fn at(micros: Micros) -> Time {
    Time::new(Duration::from_micros(micros))
}

// === impl SimulationShape ===

impl SimulationShape {
    pub(super) fn full_step(&self) -> Micros {
        self.step + self.token * self.budget as Micros
    }
}

// === impl Posted ===

impl PartialEq for Posted {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Posted {}

impl PartialOrd for Posted {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Posted {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

// === impl Simulation ===

impl Simulation {
    pub(super) fn new(seed: u64, shape: SimulationShape, limits: QueueLimits) -> Self {
        let mut world = Self {
            now: 0,
            random: SeededRandom(seed),
            shape,
            limits,
            gateways: (0..shape.gateways).map(|_| SimulatedGateway::default()).collect(),
            replicas: (0..shape.replicas).map(SimulatedReplica::new).collect(),
            links: Vec::new(),
            client_records: ClientRecords::default(),
            trouble: false,
            had_faults: false,
            recovered_at: Micros::MAX,
            wrong: 0,
            slow: 0,
            revision: 1,
            records: BTreeMap::new(),
            served: BTreeMap::new(),
            generation: 1,
            promotions: BTreeMap::new(),
            rolling: VecDeque::new(),
            replacement: None,
            events: 0,
            thorough: true,
            sources: Vec::new(),
            meter: Meter::default(),
            agenda: BinaryHeap::new(),
            posted: 0,
        };
        (0..shape.gateways).for_each(|gateway| world.post(0, SimulationEvent::StartGateway(gateway)));
        (0..shape.replicas).for_each(|replica| world.post(0, SimulationEvent::Form(replica)));
        world
    }

    /// Schedules an event.
    pub(super) fn post(&mut self, after: Micros, message: SimulationEvent) {
        self.posted += 1;
        self.agenda.push(Reverse(Posted { at: self.now + after, number: self.posted, message }));
    }

    /// Processes events for this time.
    pub(super) fn run_for(&mut self, time: Micros) {
        let end = self.now + time;
        while self.agenda.peek().is_some_and(|Reverse(next)| next.at < end) {
            let Some(Reverse(next)) = self.agenda.pop() else { break };
            self.now = next.at;
            self.events += 1;
            self.deliver(next.message);
        }
        self.now = end;
    }

    pub(super) fn deliver(&mut self, message: SimulationEvent) {
        match message {
            SimulationEvent::LeaderMessage(link, up)
                if !self.links[link].cut || matches!(up, LeaderMessage::Closed) =>
            {
                self.hear_gateway(link, up)
            }
            SimulationEvent::GatewayMessage(link, down)
                if !self.links[link].cut || matches!(down, GatewayMessage::Closed) =>
            {
                self.hear_replica(link, down);
            }
            SimulationEvent::LeaderMessage(..) | SimulationEvent::GatewayMessage(..) => {}
            SimulationEvent::Within(replica, epoch, what) => self.within(replica, epoch, what),
            SimulationEvent::RegistryChange(gateway, life, news) => self.hear_registry(gateway, life, news),
            SimulationEvent::Unwelcome(link) => self.unwelcome(link),
            SimulationEvent::ClientRequest(ask) => self.submit(ask),
            SimulationEvent::More(source) => self.more(source),
            SimulationEvent::Form(replica) => self.form(replica),
            SimulationEvent::Resume(replica) => self.resume(replica),
            SimulationEvent::StartGateway(gateway) => self.start_gateway(gateway),
            SimulationEvent::WakeGateway(gateway) => self.wake_gateway(gateway),
            SimulationEvent::WakeLeader(replica, epoch) => self.wake_leader(replica, epoch),
        }
    }

    /// Returns the actual time of a wake-up, which is somewhat late.
    pub(super) fn late(&self, wake: Micros) -> Micros {
        (wake + 1 + SeededRandom(wake).below(LATE)).max(self.now)
    }

    // --- links ---

    pub(super) fn delay(&mut self) -> Micros {
        let long = self.trouble && self.random.chance(10);
        self.random.below(self.shape.delay + 1) * if long { 20 } else { 1 }
    }

    /// Creates a link whose gateway end is open. While faults are injected, some links are slow.
    pub(super) fn lay(&mut self, id: LinkId, gateway: usize, replica: usize, epoch: u64) -> usize {
        let slow = self.trouble && self.random.chance(150);
        let lag = if slow { self.random.between(20_000, 140_000) } else { 0 };
        let (gateway_end, replica_end, welcomed, cut, balance) = (true, false, false, false, 0);
        let (up_until, down_until) = (0, 0);
        let ends = SimulatedLink {
            id,
            gateway,
            replica,
            epoch,
            gateway_end,
            replica_end,
            welcomed,
            balance,
            cut,
            lag,
            up_until,
            down_until,
        };
        self.links.push(ends);
        self.links.len() - 1
    }

    pub(super) fn send_up(&mut self, link: usize, up: LeaderMessage) {
        let arrives = self.now + self.delay();
        let it = &mut self.links[link];
        it.up_until = it.up_until.max(arrives);
        let after = it.up_until - self.now;
        self.post(after, SimulationEvent::LeaderMessage(link, up));
    }

    pub(super) fn send_down(&mut self, link: usize, down: GatewayMessage) {
        let arrives = self.now + self.delay() + self.links[link].lag;
        let it = &mut self.links[link];
        it.down_until = it.down_until.max(arrives);
        let after = it.down_until - self.now;
        self.post(after, SimulationEvent::GatewayMessage(link, down));
    }

    /// Breaks a link. Messages on their way are lost, and both ends notice it within `notice`.
    pub(super) fn cut(&mut self, link: usize, notice: Micros) {
        self.links[link].cut = true;
        let (up, down) = (self.random.below(notice + 1), self.random.below(notice + 1));
        self.post(up, SimulationEvent::LeaderMessage(link, LeaderMessage::Closed));
        self.post(down, SimulationEvent::GatewayMessage(link, GatewayMessage::Closed));
    }
}
