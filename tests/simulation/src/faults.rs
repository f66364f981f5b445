//! Faults of the simulation: gateways, leaders, followers, ranks and links fail; replicas drain and are upgraded.

use super::replicas::{Death, Internal};
use super::world::{Micros, Simulation, SimulationEvent};

/// Maximum duration of current faults and of the recovery after them, as a multiple of a process's restart time.
const RECOVERY: Micros = 20;

// === impl Simulation ===

impl Simulation {
    /// Stops new faults. The effects of earlier ones must be over at `recovered_at`.
    pub(super) fn stop_faults(&mut self) {
        self.recovered_at = self.now + RECOVERY * self.shape.back;
        (self.trouble, self.wrong, self.slow) = (false, 0, 0);
        self.links.iter_mut().for_each(|link| link.lag = 0);
    }

    /// Injects a random fault.
    pub(super) fn inject_fault(&mut self) {
        self.inject_one_of(&[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]);
    }

    /// Injects a fault that changes no weights and restarts nothing on purpose.
    pub(super) fn inject_failure(&mut self) {
        self.inject_one_of(&[0, 1, 5, 6, 7, 8, 9, 10, 11]);
    }

    fn inject_one_of(&mut self, kinds: &[u64]) {
        self.had_faults = true;
        let replica = self.random.below(self.replicas.len() as u64) as usize;
        let gateway = self.random.below(self.gateways.len() as u64) as usize;
        match kinds[self.random.below(kinds.len() as u64) as usize] {
            12 => self.promote_any(),
            0 => self.kill_gateway(gateway),
            1 => self.cut_a_link(),
            2 => self.drain(replica),
            3 => self.restart_all(false),
            4 => self.restart_all(self.thorough),
            kind => self.hurt_replica(replica, kind),
        }
    }

    /// Promotes the weights of a random replica, or ends the promotion.
    fn promote_any(&mut self) {
        let serving: Vec<u64> = self.records.values().map(|record| record.version.generation).collect();
        let chosen = self.random.below(serving.len() as u64 + 1) as usize;
        self.client_records.saw("promoted");
        self.promote(serving.get(chosen).copied());
    }

    fn cut_a_link(&mut self) {
        let open = (0..self.links.len()).filter(|link| self.links[*link].gateway_end && self.links[*link].replica_end);
        let open: Vec<usize> = open.collect();
        if !open.is_empty() {
            let link = open[self.random.below(open.len() as u64) as usize];
            let notice = self.random.below(20_000);
            self.cut(link, notice);
        }
    }

    /// Restarts one replica after another, optionally with new weights.
    fn restart_all(&mut self, upgrade: bool) {
        if self.rolling.is_empty() {
            self.generation += u64::from(upgrade);
            self.rolling = (1..self.replicas.len()).collect();
            self.drain(0);
        }
    }

    fn hurt_replica(&mut self, replica: usize, kind: u64) {
        let rank = self.random.below(self.shape.ranks as u64) as usize;
        let full = self.shape.full_step();
        let later = self.random.between(full, 110 * full);
        let recovers = self.random.chance(500);
        let it = &mut self.replicas[replica];
        let Some(epoch) = &mut it.epoch else { return };
        epoch.hurt = true;
        let die = |death| SimulationEvent::Within(replica, epoch.number, Internal::Die(death));
        let (after, message) = match kind {
            5 => (0, die(Death::Broken)),
            6 => (0, die(Death::Silent)),
            // a follower fails, and the leader notices
            7 => (later / 200, die(Death::Orderly)),
            8 | 9 => {
                it.hung = true;
                epoch.idle_since = None;
                (later, if recovers { SimulationEvent::Resume(replica) } else { die(Death::Broken) })
            }
            10 => {
                epoch.silent = Some(rank);
                // if there is no work, its missing heartbeat is noticed
                (42 * full, die(Death::Orderly))
            }
            _ => {
                epoch.skips = Some(rank);
                (42 * full, die(Death::Orderly))
            }
        };
        self.post(after, message);
    }
}
