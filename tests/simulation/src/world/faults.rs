//! Faults of the simulation: gateways, leaders, followers, ranks and links fail; replicas drain and are upgraded.

use super::replicas::{CrashKind, ReplicaEvent};
use super::{Simulation, SimulationEvent};
use crate::time::Micros;

#[derive(Clone, Copy)]
enum InjectedFault {
    KillGateway,
    BreakLink,
    InReplica(ReplicaFault),
    Drain,
    RollingRestart,
    RollingUpgrade,
    Promote,
}

#[derive(Clone, Copy)]
enum ReplicaFault {
    LeaderCrashes,
    LeaderVanishes,
    LeaderHangs,
    FollowerCrashes,
    RankFallsSilent,
    RankSkipsStep,
    RanksSlowDown,
}

/// The faults to choose from. One that is listed twice is twice as likely.
const FAULTS: [InjectedFault; 14] = [
    InjectedFault::KillGateway,
    InjectedFault::BreakLink,
    InjectedFault::Drain,
    InjectedFault::RollingRestart,
    InjectedFault::RollingUpgrade,
    InjectedFault::InReplica(ReplicaFault::LeaderCrashes),
    InjectedFault::InReplica(ReplicaFault::LeaderVanishes),
    InjectedFault::InReplica(ReplicaFault::FollowerCrashes),
    InjectedFault::InReplica(ReplicaFault::LeaderHangs),
    InjectedFault::InReplica(ReplicaFault::LeaderHangs),
    InjectedFault::InReplica(ReplicaFault::RankFallsSilent),
    InjectedFault::InReplica(ReplicaFault::RankSkipsStep),
    InjectedFault::InReplica(ReplicaFault::RanksSlowDown),
    InjectedFault::Promote,
];

/// Maximum duration of current faults and of the recovery after them, as a multiple of a process's restart time.
const MAX_RECOVERY_RESTARTS: Micros = 20;

// === impl InjectedFault ===

impl InjectedFault {
    /// Returns false for the actions of an operator.
    fn is_accident(self) -> bool {
        matches!(self, Self::KillGateway | Self::BreakLink | Self::InReplica(_))
    }
}

// === impl Simulation ===

impl Simulation {
    /// Injects a random fault.
    pub(crate) fn inject_fault(&mut self) {
        self.inject_one_of(&FAULTS);
    }

    /// Injects a random fault that changes no weights and restarts nothing on purpose.
    pub(crate) fn inject_accident(&mut self) {
        let accidents: Vec<_> = FAULTS.into_iter().filter(|fault| fault.is_accident()).collect();
        self.inject_one_of(&accidents);
    }

    /// Stops new faults. The effects of earlier ones must be over at `recovered_at`.
    pub(crate) fn stop_faults(&mut self) {
        self.recovered_at = self.now + MAX_RECOVERY_RESTARTS * self.shape.max_restart_time;

        self.injects_faults = false;
        self.corruption_permille = 0;
        self.slow_step_permille = 0;
        for link in &mut self.links {
            link.lag = 0;
        }
    }

    fn inject_one_of(&mut self, faults: &[InjectedFault]) {
        self.had_faults = true;
        let replica = self.random.index(self.replicas.len());
        let gateway = self.random.index(self.gateways.len());

        match faults[self.random.index(faults.len())] {
            InjectedFault::KillGateway => self.kill_gateway(gateway),
            InjectedFault::BreakLink => self.break_random_link(),
            InjectedFault::InReplica(fault) => self.inject_in_replica(replica, fault),
            InjectedFault::Drain => self.drain(replica),
            InjectedFault::RollingRestart => self.restart_all(false),
            // Load tests keep their weights.
            InjectedFault::RollingUpgrade => self.restart_all(self.is_thorough),
            InjectedFault::Promote => self.promote_random(),
        }
    }

    /// Promotes the weights of a random replica, or ends the promotion.
    fn promote_random(&mut self) {
        let generations: Vec<u64> = self.records.values().map(|record| record.version.generation).collect();
        let index = self.random.index(generations.len() + 1);

        self.clients.count_event("promoted");
        self.promote(generations.get(index).copied());
    }

    fn break_random_link(&mut self) {
        let is_open = |link: &usize| self.links[*link].is_open_at_gateway && self.links[*link].is_open_at_replica;
        let open_links: Vec<usize> = (0..self.links.len()).filter(is_open).collect();
        if open_links.is_empty() {
            return;
        }

        let link = open_links[self.random.index(open_links.len())];
        let max_notice_delay = self.random.below(20_000);
        self.break_link(link, max_notice_delay);
    }

    /// Restarts one replica after another, optionally with new weights.
    fn restart_all(&mut self, is_upgrade: bool) {
        if self.restart_queue.is_empty() {
            self.generation += u64::from(is_upgrade);
            self.restart_queue = (1..self.replicas.len()).collect();
            self.drain(0);
        }
    }

    /// Starts a fault in a replica, and schedules the event that ends it.
    fn inject_in_replica(&mut self, replica: usize, fault: ReplicaFault) {
        let full_step = self.shape.full_step();
        let rank = self.random.index(self.shape.ranks);
        let duration = self.random.between(full_step, 110 * full_step);
        let recovers = self.random.chance(500);

        let state = &mut self.replicas[replica];
        let Some(epoch) = &mut state.epoch else { return };
        epoch.has_fault = true;

        let crash =
            |kind| SimulationEvent::InReplica { replica, epoch: epoch.number, event: ReplicaEvent::Crash(kind) };
        // If there is no work, a faulty rank is noticed by its missing heartbeat.
        let heartbeat_timeout = 42 * full_step;
        let (delay, event) = match fault {
            ReplicaFault::LeaderCrashes => (0, crash(CrashKind::Broken)),
            ReplicaFault::LeaderVanishes => (0, crash(CrashKind::Silent)),
            ReplicaFault::FollowerCrashes => (duration / 200, crash(CrashKind::Orderly)),
            ReplicaFault::LeaderHangs => {
                state.is_hung = true;
                epoch.idle_since = None;
                (duration, if recovers { SimulationEvent::ResumeLeader { replica } } else { crash(CrashKind::Broken) })
            }
            ReplicaFault::RankFallsSilent => {
                epoch.silent_rank = Some(rank);
                (heartbeat_timeout, crash(CrashKind::Orderly))
            }
            ReplicaFault::RanksSlowDown => {
                let event = SimulationEvent::InReplica { replica, epoch: epoch.number, event: ReplicaEvent::SpeedUp };
                epoch.set_slowdown(10);
                (duration, event)
            }
            ReplicaFault::RankSkipsStep => {
                epoch.skipping_rank = Some(rank);
                (heartbeat_timeout, crash(CrashKind::Orderly))
            }
        };
        self.schedule(delay, event);
    }
}
