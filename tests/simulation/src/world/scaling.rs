//! Stops and starts pods, as an operator or an autoscaler does. They may return on other hardware.

use super::Simulation;
use super::replicas::CrashKind;
use crate::pod::Pod;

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
