//! Divides the time of devices among the replicas that a process computes on them: several models, and their versions.
//! One replica computes at a time, so a step takes as long as alone.
//!
//! The replica that has used the devices the least, relative to its share, goes next (start-time fair queueing, Goyal,
//! Vin and Cheng 1996). A share is the sum of the weights of the tenants with work for the replica. The weight of a
//! tenant with work for several replicas is divided among them. An idle replica takes no time, and saves none for
//! later.
//!
//! Concurrent steps would compete for caches, and a GPU's driver would ignore the shares. The cost of turns is that a
//! GPU idles between the steps of different models. Only leaders take turns, so ranks in several processes cannot wait
//! for each other in a circle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use protocol::Weight;

/// The use of devices by several replicas.
#[derive(Debug, Default)]
pub struct DeviceTime {
    replicas: BTreeMap<u64, DeviceUser>,
    /// The use of the replica that computed last, at the start of its step.
    virtual_time: f64,
    last_id: u64,
}

/// The need of a replica for its devices.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceDemand {
    /// Number of steps that the devices have to compute.
    pub steps: usize,
    /// Maximum number of steps that the replica has on the devices at a time.
    pub max_steps: usize,
    /// True if another step could start.
    pub is_waiting: bool,
    /// The tenants with work for the replica, and their weights.
    pub tenants: BTreeMap<Arc<str>, u32>,
}

/// A replica that uses the devices.
#[derive(Debug, Default)]
struct DeviceUser {
    demand: DeviceDemand,
    /// Seconds on the devices, divided by the replica's share.
    used: f64,
    /// Time up to which steps are charged.
    charged_until: Duration,
}

// === impl DeviceTime ===

impl DeviceTime {
    /// Adds a replica, and returns its id.
    pub fn join(&mut self) -> u64 {
        self.last_id += 1;
        self.replicas.insert(self.last_id, DeviceUser::default());
        self.last_id
    }

    /// Removes a replica. Returns true if this makes it the turn of another one.
    pub fn leave(&mut self, replica: u64) -> bool {
        let turn_before = self.turn();
        self.replicas.remove(&replica);
        self.turn().is_some_and(|turn| turn_before != Some(turn))
    }

    /// Lets a replica plan its steps. `plan` receives the number of steps that it may have on the devices, and returns
    /// the number that it has then. Returns true if this makes it the turn of another replica.
    pub fn plan(
        &mut self,
        replica: u64,
        now: Duration,
        demand: DeviceDemand,
        plan: impl FnOnce(usize) -> usize,
    ) -> bool {
        let turn_before = self.turn();
        let DeviceDemand { steps: steps_before, max_steps, is_waiting, .. } = demand;
        self.update(replica, now, demand);

        let permitted = if is_waiting { self.permitted_steps(replica, max_steps) } else { max_steps };
        let steps = plan(permitted);

        if let Some(user) = self.replicas.get_mut(&replica) {
            if steps_before == 0 && steps > 0 {
                self.virtual_time = self.virtual_time.max(user.used);
            }
            user.demand.steps = steps;
            // one that could not start a step after all must not keep others waiting
            user.demand.is_waiting = is_waiting && permitted <= steps_before;
        }

        self.turn().is_some_and(|turn| turn != replica && turn_before != Some(turn))
    }

    /// Charges a replica for its steps, and stores its demand.
    fn update(&mut self, replica: u64, now: Duration, demand: DeviceDemand) {
        let share = self.share(replica);
        let Some(user) = self.replicas.get_mut(&replica) else { return };

        if user.demand.steps > 0 {
            user.used += now.saturating_sub(user.charged_until).as_secs_f64() / share;
        } else if !user.demand.is_waiting {
            // an idle replica saves no time for later
            user.used = user.used.max(self.virtual_time);
        }
        user.charged_until = now;
        user.demand = demand;
    }

    /// Returns the number of steps that a waiting replica may have on the devices. It may queue a step behind its own
    /// only if no other replica waits.
    fn permitted_steps(&self, replica: u64, max_steps: usize) -> usize {
        let others = || self.replicas.iter().filter(|(id, _)| **id != replica).map(|(_, other)| &other.demand);
        if others().any(|other| other.steps > 0) {
            return 0;
        }
        if !others().any(|other| other.is_waiting) {
            return max_steps;
        }

        let steps = self.replicas.get(&replica).map_or(0, |user| user.demand.steps);
        if steps == 0 { usize::from(self.turn() == Some(replica)) } else { steps }
    }

    /// Returns the replica that computes next; None while one computes, and if none waits.
    fn turn(&self) -> Option<u64> {
        if self.replicas.values().any(|user| user.demand.steps > 0) {
            return None;
        }
        let waiting = self.replicas.iter().filter(|(_, user)| user.demand.is_waiting);
        waiting.min_by(|(_, a), (_, b)| a.used.total_cmp(&b.used)).map(|(id, _)| *id)
    }

    /// Returns the share of a replica, relative to others.
    fn share(&self, replica: u64) -> f64 {
        let count_users =
            |tenant| self.replicas.values().filter(|user| user.demand.tenants.contains_key(tenant)).count();
        let tenants = self.replicas.get(&replica).into_iter().flat_map(|user| &user.demand.tenants);
        let share: f64 =
            tenants.map(|(tenant, weight)| Weight::from_wire(*weight).as_f64() / count_users(tenant) as f64).sum();
        if share > 0.0 { share } else { 1.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replica under load: the duration of its steps in milliseconds, and its tenants.
    type Load = (u64, &'static [(&'static str, u32)]);

    fn demand(steps: usize, is_waiting: bool, tenants: &[(&str, u32)]) -> DeviceDemand {
        let tenants = tenants.iter().map(|(name, weight)| ((*name).into(), *weight)).collect();
        DeviceDemand { steps, max_steps: 2, is_waiting, tenants }
    }

    /// Returns the share of the time that each replica computes if all always have work from a time on.
    fn shares(loads: &[Load], start_times: &[u64]) -> Vec<f64> {
        const END: u64 = 200_000;
        let mut device_time = DeviceTime::default();
        let mut now = 0;
        let mut used = vec![0; loads.len()];
        let ids: Vec<_> = loads.iter().map(|_| device_time.join()).collect();
        let mut computing = None;

        while now < END {
            // the replica that has computed plans first, then the others, until one starts
            let finished = computing.take();
            for index in finished.into_iter().chain(0..loads.len()).chain(0..loads.len()) {
                let is_waiting = computing != Some(index) && now >= start_times[index];
                let steps = usize::from(computing == Some(index));
                let demand = DeviceDemand { max_steps: 1, ..demand(steps, is_waiting, loads[index].1) };
                device_time.plan(ids[index], Duration::from_millis(now), demand, |permitted| {
                    if is_waiting && permitted > 0 {
                        computing = Some(index);
                    }
                    usize::from(computing == Some(index))
                });
            }

            let index = computing.unwrap();
            now += loads[index].0;
            used[index] += if now > *start_times.iter().max().unwrap() { loads[index].0 } else { 0 };
        }

        let total: u64 = used.iter().sum();
        used.into_iter().map(|used| (100.0 * used as f64 / total as f64).round() / 100.0).collect()
    }

    #[test]
    fn device_time_is_shared_by_tenant_weight_regardless_of_step_size() {
        let shares = |loads: [Load; 2]| shares(&loads, &[0, 0]);
        assert_eq!(shares([(100, &[("a", 1)]), (100, &[("b", 1)])]), [0.5, 0.5]);
        assert_eq!(shares([(1000, &[("a", 1)]), (10, &[("b", 1)])]), [0.5, 0.5]);
        assert_eq!(shares([(100, &[("a", 3)]), (70, &[("b", 1)])]), [0.75, 0.25]);
        assert_eq!(shares([(100, &[("a", 1)]), (100, &[("checks", 0)])]), [0.94, 0.06]);
        // one tenant has work for both
        assert_eq!(shares([(100, &[("a", 1)]), (100, &[("a", 1), ("b", 1)])]), [0.25, 0.75]);
        assert_eq!(shares([(100, &[]), (100, &[])]), [0.5, 0.5]);
    }

    #[test]
    fn an_idle_replica_does_not_accumulate_device_time() {
        let loads: [Load; 3] = [(100, &[("a", 1)]), (100, &[("b", 1)]), (50, &[("c", 1)])];
        assert_eq!(shares(&loads, &[0, 0, 150_000]), [0.33, 0.33, 0.33]);
    }

    #[test]
    fn a_replica_queues_a_step_ahead_only_while_no_other_waits() {
        let mut device_time = DeviceTime::default();
        let first = device_time.join();
        let second = device_time.join();
        let mut plan = |replica, steps, is_waiting| {
            let mut permitted = 0;
            let is_turn_of_other =
                device_time.plan(replica, Duration::ZERO, demand(steps, is_waiting, &[]), |max_steps| {
                    permitted = max_steps;
                    if is_waiting { max_steps.max(steps) } else { steps }
                });
            (permitted, is_turn_of_other)
        };

        assert_eq!(plan(first, 0, true), (2, false));
        assert_eq!(plan(second, 0, true), (0, false));
        assert_eq!(plan(first, 1, true), (1, false));
        // its last step is done: the other one is told
        assert_eq!(plan(first, 0, false), (2, true));
        assert_eq!(plan(first, 0, false), (2, false));
        assert_eq!(plan(second, 0, true), (2, false));
        assert_eq!(plan(first, 0, true), (0, false));
        assert!(device_time.leave(second));
    }
}
