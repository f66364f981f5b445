//! Sources of load: tenants that send requests at random times, whether or not earlier ones are answered.

use super::clients::ClientTenant;
use super::{Simulation, SimulationEvent};
use crate::time::Micros;
use crate::workload::{distinct_tokens, random_item};

/// A tenant that sends requests to one gateway.
#[derive(Clone, Copy)]
pub(crate) struct RequestSource {
    pub(crate) tenant: ClientTenant,
    pub(crate) gateway: usize,
    /// Mean rate in tokens per microsecond.
    pub(crate) rate: f64,
    pub(crate) timeout: Micros,
}

// === impl Simulation ===

impl Simulation {
    /// Adds a source, which sends its first request at once.
    pub(crate) fn start_source(&mut self, source: RequestSource) {
        self.schedule(0, SimulationEvent::NextRequest { source: self.sources.len() });
        self.sources.push(source);
    }

    pub(crate) fn stop_sources(&mut self) {
        self.sources.clear();
        self.episode_sources.clear();
    }

    /// Sends a request of a source and schedules the next one.
    pub(super) fn send_from_source(&mut self, index: usize) {
        let Some(&source) = self.sources.get(index) else { return };
        let item = random_item(&mut self.random);

        // The pause has an exponential distribution. Its mean is the time that the item takes at the source's rate.
        let pause = self.random.exponential() * distinct_tokens(&item) as f64 / source.rate;

        self.send_request_to(source.gateway, source.tenant, source.timeout, vec![item]);
        self.schedule(pause as Micros, SimulationEvent::NextRequest { source: index });
    }
}
