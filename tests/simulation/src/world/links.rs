//! Links between gateways and leaders. They delay messages at random, but keep their order.

use dispatch::{LinkId, StepTime, Welcome};
use protocol::{Demand, Piece, PrefixChanges, ReplicaAnswer, Tag};
use shard::plan::CreditGrant;

use super::{Simulation, SimulationEvent};
use crate::pod::Pod;
use crate::time::Micros;

/// A link from a gateway to one epoch of a replica.
pub(crate) struct SimulatedLink {
    /// The id that the gateway's core has given it.
    pub(super) id: LinkId,
    pub(super) gateway: usize,
    pub(super) replica: usize,
    pub(super) epoch: u64,
    /// The pod that has sent the welcome.
    pub(super) pod: Pod,

    pub(super) is_open_at_gateway: bool,
    pub(super) is_open_at_replica: bool,
    /// True if the gateway has received the welcome.
    pub(super) is_welcomed: bool,
    /// The credits that the gateway should have.
    pub(super) balance: i64,

    /// True if messages are lost.
    pub(super) is_broken: bool,
    /// Additional delay of messages from the replica.
    pub(crate) lag: Micros,
    last_arrival_at_leader: Micros,
    last_arrival_at_gateway: Micros,
}

/// A message from a gateway to a leader.
pub(super) enum LeaderMessage {
    Hello,
    Piece { piece: Piece, timeout: Micros },
    Withdraw(Tag),
    Demand(Demand),
    Closed,
}

/// A message from a leader to a gateway.
pub(super) enum GatewayMessage {
    Welcome(Welcome),
    Credits(CreditGrant),
    Prefixes(PrefixChanges),
    FinishedStep(StepTime),
    Results(Vec<ReplicaAnswer>),
    Rejections(Vec<ReplicaAnswer>),
    Draining,
    Closed,
}

// === impl Simulation ===

impl Simulation {
    /// Creates a link that is open at the gateway, and returns its index. While faults are injected, some are slow.
    pub(super) fn add_link(&mut self, id: LinkId, gateway: usize, replica: usize, epoch: u64) -> usize {
        let is_slow = self.injects_faults && self.random.chance(150);
        let lag = if is_slow { self.random.between(20_000, 140_000) } else { 0 };

        self.links.push(SimulatedLink {
            id,
            gateway,
            replica,
            epoch,
            pod: Pod::Usual,
            is_open_at_gateway: true,
            is_open_at_replica: false,
            is_welcomed: false,
            balance: 0,
            is_broken: false,
            lag,
            last_arrival_at_leader: 0,
            last_arrival_at_gateway: 0,
        });
        self.links.len() - 1
    }

    pub(super) fn send_to_leader(&mut self, link: usize, message: LeaderMessage) {
        let arrival = (self.now + self.random_delay()).max(self.links[link].last_arrival_at_leader);
        self.links[link].last_arrival_at_leader = arrival;
        self.schedule(arrival - self.now, SimulationEvent::ToLeader { link, message });
    }

    pub(super) fn send_to_gateway(&mut self, link: usize, message: GatewayMessage) {
        let delay = self.random_delay() + self.links[link].lag;
        let arrival = (self.now + delay).max(self.links[link].last_arrival_at_gateway);
        self.links[link].last_arrival_at_gateway = arrival;
        self.schedule(arrival - self.now, SimulationEvent::ToGateway { link, message });
    }

    /// Breaks a link. Messages on their way are lost, and both ends notice it within `max_notice_delay`.
    pub(super) fn break_link(&mut self, link: usize, max_notice_delay: Micros) {
        self.links[link].is_broken = true;

        let leader_delay = self.random.between(0, max_notice_delay);
        let gateway_delay = self.random.between(0, max_notice_delay);
        self.schedule(leader_delay, SimulationEvent::ToLeader { link, message: LeaderMessage::Closed });
        self.schedule(gateway_delay, SimulationEvent::ToGateway { link, message: GatewayMessage::Closed });
    }

    /// Returns the delay of a message. While faults are injected, a few take much longer.
    pub(super) fn random_delay(&mut self) -> Micros {
        let factor = if self.injects_faults && self.random.chance(10) { 20 } else { 1 };
        self.random.between(0, self.shape.max_delay) * factor
    }
}
