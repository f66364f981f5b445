//! The pods in which replicas run. An operator or an autoscaler stops them, and they may return on other hardware.

use dispatch::{Version, VersionDetails};

use super::Simulation;
use super::replicas::CrashKind;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pod {
    Usual,
    /// It has another kind of GPU.
    Odd,
    /// It has a third kind, and gateways refuse it.
    Unusable,
}

// === impl Pod ===

impl Pod {
    pub(super) fn version(self, generation: u64) -> Version {
        Version { generation, fingerprint: format!("{self:?}-{generation}").into() }
    }

    pub(super) fn details(self, generation: u64) -> VersionDetails {
        VersionDetails { model_fingerprint: self.version(generation).fingerprint, numerics: format!("{self:?}").into() }
    }
}

// === impl Simulation ===

impl Simulation {
    /// Lets a replica finish its work and stay away.
    pub(crate) fn stop_pod(&mut self, replica: usize) {
        if self.replicas[replica].epoch.is_none() {
            return self.kill_pod(replica);
        }
        self.pods[replica] = None;
        self.drain(replica);
    }

    pub(crate) fn kill_pod(&mut self, replica: usize) {
        self.pods[replica] = None;
        self.end_epoch(replica, CrashKind::Broken);
        self.remove_record(replica);
    }

    pub(crate) fn start_pod(&mut self, replica: usize, pod: Pod) {
        self.pods[replica] = Some(pod);
        self.start_epoch(replica);
    }
}
