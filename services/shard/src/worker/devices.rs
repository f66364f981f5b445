//! The devices of a process. The replicas that share them take turns, as [`DeviceTime`] decides.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::leader::{Leader, LeaderAction};
use crate::plan::DeviceTime;

/// The devices that several replicas of this process share.
pub(crate) struct SharedDevices {
    started: Instant,
    device_time: Mutex<DeviceTime>,
    /// Changes when it becomes the turn of another replica.
    turn_changed: watch::Sender<()>,
}

/// The registration of a replica at its devices. It lasts for one epoch.
pub(super) struct DeviceSlot {
    devices: Arc<SharedDevices>,
    replica: u64,
    turn_changed: watch::Receiver<()>,
}

// === impl SharedDevices ===

impl Default for SharedDevices {
    fn default() -> Self {
        Self { started: Instant::now(), device_time: Mutex::default(), turn_changed: watch::Sender::new(()) }
    }
}

impl SharedDevices {
    fn lock(&self) -> MutexGuard<'_, DeviceTime> {
        self.device_time.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl DeviceSlot ===

impl DeviceSlot {
    pub(super) fn new(devices: &Arc<SharedDevices>) -> Self {
        let replica = devices.lock().join();
        Self { devices: Arc::clone(devices), replica, turn_changed: devices.turn_changed.subscribe() }
    }

    /// Waits until it may have become the turn of this replica.
    pub(super) async fn wait_for_turn(&mut self) {
        // the sender is never dropped before this
        let _ = self.turn_changed.changed().await;
    }

    /// Lets the leader of the replica plan as many steps as it may have on the devices. `now` is the leader's time.
    pub(super) fn advance(&self, leader: &mut Leader, now: Duration, actions: &mut Vec<LeaderAction>) {
        let device_now = self.devices.started.elapsed();
        let is_turn_of_other = self.devices.lock().plan(self.replica, device_now, leader.demand(now), |steps| {
            leader.permit(steps);
            leader.advance(now, actions);
            leader.steps_in_flight()
        });
        if is_turn_of_other {
            self.devices.turn_changed.send_replace(());
        }
    }
}

impl Drop for DeviceSlot {
    fn drop(&mut self) {
        if self.devices.lock().leave(self.replica) {
            self.devices.turn_changed.send_replace(());
        }
    }
}
