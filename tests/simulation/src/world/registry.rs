//! The simulated registry: the records of leaders, the promoted generation and the hold. Each gateway sees all changes
//! in order, with a delay of its own.

use dispatch::{Event, ExpectedGenerations, RankHolder, RankPhase, RegisteredRank, RegistryChange};

use super::{Simulation, SimulationEvent};
use crate::pod::Pod;
use crate::time::{Micros, to_core_time};

/// A change of the registry on its way to a gateway.
pub(super) struct RegistryUpdate {
    gateway: usize,
    /// The incarnation of the gateway that it was sent to. A later one does not get it.
    incarnation: u64,
    revision: u64,
    change: RegistryChange,
}

pub(super) const MODEL_NAME: &str = "m";

const MAX_UPDATE_DELAY: Micros = 5_000;

pub(super) fn replica_name(replica: usize) -> String {
    format!("replica-{replica}")
}

/// Returns the record that a replica's leader writes to the registry. Its address is the index of the replica.
pub(super) fn leader_record(replica: usize, state: RankPhase, epoch: u64, generation: u64, pod: Pod) -> RegisteredRank {
    RegisteredRank {
        replica: replica_name(replica),
        configured_replica: replica_name(replica),
        rank: 0,
        model: MODEL_NAME.to_owned(),
        state,
        ranks: 1,
        holder: RankHolder { address: replica.to_string(), epoch, incarnation: 0 },
        version: pod.version(generation),
        details: Some(pod.details(generation)),
        problem: String::new(),
    }
}

fn promotion(generation: Option<u64>) -> RegistryChange {
    RegistryChange::Promoted { model: MODEL_NAME.to_owned(), generation }
}

// === impl Simulation ===

impl Simulation {
    pub(super) fn write_record(&mut self, replica: usize, mut record: RegisteredRank) {
        let first_of_process = replica - replica % self.held_generations.len().max(1);
        record.configured_replica = replica_name(first_of_process);

        self.records.insert(replica, record.clone());
        self.publish(&RegistryChange::Written(record));
    }

    pub(super) fn remove_record(&mut self, replica: usize) {
        self.records.remove(&replica);
        self.publish(&RegistryChange::Removed { replica: replica_name(replica), rank: 0 });
    }

    /// Promotes a generation, or leaves the choice to the number of replicas.
    pub(crate) fn promote(&mut self, generation: Option<u64>) {
        self.publish(&promotion(generation));
        self.promotions.insert(self.revision, generation);
    }

    /// Returns the generation that is promoted.
    pub(super) fn promoted(&self) -> Option<u64> {
        self.promotions.last_key_value().and_then(|(_, generation)| *generation)
    }

    /// Stores the holds that gateways propose.
    pub(crate) fn store_holds(&mut self) {
        for gateway in 0..self.gateways.len() {
            if let Some(core) = &mut self.gateways[gateway].core
                && let Some(proposal) = core.propose_hold(to_core_time(self.now))
                && proposal.replaces(self.hold.as_ref())
            {
                self.hold = Some(proposal.hold.clone());
                self.publish(&RegistryChange::Held { model: MODEL_NAME.to_owned(), hold: proposal.hold });
            }
        }
    }

    /// Sends the whole content of the registry to a gateway that has started.
    pub(super) fn send_registry_snapshot(&mut self, gateway: usize) {
        self.send_registry_update(gateway, promotion(self.promoted()));
        if let Some(hold) = self.hold.clone() {
            self.send_registry_update(gateway, RegistryChange::Held { model: MODEL_NAME.to_owned(), hold });
        }
        if let Some((configured, loaded)) = self.held_generations.split_first() {
            let generations = ExpectedGenerations {
                by_settings: [*configured].into(),
                by_commands: loaded.iter().copied().collect(),
            };
            self.send_registry_update(gateway, RegistryChange::Expected { model: MODEL_NAME.to_owned(), generations });
        }
        self.send_registry_update(gateway, RegistryChange::Reset(self.records.values().cloned().collect()));
    }

    /// Starts a new revision, and sends its change to all gateways.
    fn publish(&mut self, change: &RegistryChange) {
        self.revision += 1;
        for gateway in 0..self.gateways.len() {
            self.send_registry_update(gateway, change.clone());
        }
    }

    fn send_registry_update(&mut self, gateway: usize, change: RegistryChange) {
        let state = &mut self.gateways[gateway];
        let arrival = (self.now + self.random.below(MAX_UPDATE_DELAY)).max(state.last_update_arrival);
        state.last_update_arrival = arrival;

        let update = RegistryUpdate { gateway, incarnation: state.incarnation, revision: self.revision, change };
        self.schedule(arrival - self.now, SimulationEvent::RegistryUpdate(update));
    }

    pub(super) fn receive_registry_update(&mut self, update: RegistryUpdate) {
        let state = &mut self.gateways[update.gateway];
        if state.incarnation == update.incarnation {
            state.revision = update.revision;
            state.has_read_registry |= matches!(update.change, RegistryChange::Reset(_));
            self.handle_in_gateway(update.gateway, Event::Registry(update.change));
        }
    }
}
