//! Divides the time of devices among the replicas that a process computes on them: several models, and their versions.
//! One replica computes at a time, so a step takes as long as alone.
//!
//! The replica that has used the devices the least, relative to its share, goes next (start-time fair queueing, Goyal,
//! Vin and Cheng 1996). A share is the sum of the weights of the tenants with work for the replica. The weight of a
//! tenant with work for several replicas is divided among them. An idle replica takes no time, and saves none for
//! later.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The use of devices by several replicas.
#[derive(Debug, Default)]
pub struct DeviceTime {
    replicas: BTreeMap<u64, DeviceUser>,
    /// The use of the replica that computed last, at the start of its step.
    clock: f64,
    joined: u64,
}

/// The need of a replica for its devices.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceDemand {
    /// Number of steps that the devices have to compute.
    pub steps: usize,
    /// True if another step could start.
    pub waits: bool,
    /// The tenants with work for the replica, and their weights.
    pub tenants: BTreeMap<Arc<str>, u32>,
}

#[derive(Debug, Default)]
struct DeviceUser {
    demand: DeviceDemand,
    /// Seconds on the devices, divided by the replica's share.
    used: f64,
    /// Time up to which steps are charged.
    charged: Duration,
}

// === impl DeviceTime ===

impl DeviceTime {
    /// Adds a replica, and returns its number.
    pub fn join(&mut self) -> u64 {
        self.joined += 1;
        self.replicas.insert(self.joined, DeviceUser::default());
        self.joined
    }

    /// Removes a replica. Returns true if this makes it the turn of another one.
    pub fn leave(&mut self, replica: u64) -> bool {
        let before = self.turn();
        self.replicas.remove(&replica);
        self.turn().is_some_and(|turn| before != Some(turn))
    }

    /// Lets a replica plan its steps. `plan` receives the number of steps that it may have on the devices, of at most
    /// `most`, and returns the number that it has then. Returns true if this makes it the turn of another replica.
    pub fn plan(
        &mut self,
        replica: u64,
        (now, most): (Duration, usize),
        demand: DeviceDemand,
        plan: impl FnOnce(usize) -> usize,
    ) -> bool {
        let (before, waits, had) = (self.turn(), demand.waits, demand.steps);
        self.update(replica, now, demand);
        let permitted = if waits { self.permitted(replica, most) } else { most };
        let steps = plan(permitted);
        if let Some(own) = self.replicas.get_mut(&replica) {
            if had == 0 && steps > 0 {
                self.clock = self.clock.max(own.used);
            }
            own.demand.steps = steps;
            // one that could not start a step after all must not keep others waiting
            own.demand.waits = waits && permitted <= had;
        }
        self.turn().is_some_and(|turn| turn != replica && before != Some(turn))
    }

    /// Charges a replica for its steps, and stores its demand.
    fn update(&mut self, replica: u64, now: Duration, demand: DeviceDemand) {
        let (share, clock) = (self.share(replica), self.clock);
        let Some(own) = self.replicas.get_mut(&replica) else { return };
        if own.demand.steps > 0 {
            own.used += now.saturating_sub(own.charged).as_secs_f64() / share;
        } else if !own.demand.waits {
            own.used = own.used.max(clock);
        }
        (own.charged, own.demand) = (now, demand);
    }

    /// Returns the number of steps that a waiting replica may have on the devices. It may queue a step behind its own
    /// only if no other replica waits.
    fn permitted(&self, replica: u64, most: usize) -> usize {
        let others = || self.replicas.iter().filter(|(number, _)| **number != replica).map(|(_, other)| &other.demand);
        let own = self.replicas.get(&replica).map_or(0, |own| own.demand.steps);
        match own {
            _ if others().any(|other| other.steps > 0) => 0,
            _ if !others().any(|other| other.waits) => most,
            0 => usize::from(self.turn() == Some(replica)),
            own => own,
        }
    }

    /// Returns the replica that computes next; None while one computes, and if none waits.
    fn turn(&self) -> Option<u64> {
        if self.replicas.values().any(|user| user.demand.steps > 0) {
            return None;
        }
        let waiting = self.replicas.iter().filter(|(_, user)| user.demand.waits);
        waiting.min_by(|(_, one), (_, other)| one.used.total_cmp(&other.used)).map(|(number, _)| *number)
    }

    /// Returns the share of a replica, relative to others.
    fn share(&self, replica: u64) -> f64 {
        let users = |tenant| self.replicas.values().filter(|user| user.demand.tenants.contains_key(tenant)).count();
        let tenants = self.replicas.get(&replica).into_iter().flat_map(|own| &own.demand.tenants);
        let share: f64 = tenants.map(|(tenant, weight)| f64::from(*weight) / users(tenant) as f64).sum();
        if share > 0.0 { share } else { 1.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replica under load: the duration of its steps in milliseconds, and its tenants.
    type Load = (u64, &'static [(&'static str, u32)]);

    fn demand(steps: usize, waits: bool, tenants: &[(&str, u32)]) -> DeviceDemand {
        let tenants = tenants.iter().map(|(name, weight)| ((*name).into(), *weight)).collect();
        DeviceDemand { steps, waits, tenants }
    }

    /// Returns the share of the time that each replica computes if all always have work from a time on.
    fn shares(loads: &[Load], since: &[u64]) -> Vec<f64> {
        const END: u64 = 200_000;
        let (mut time, mut now, mut used) = (DeviceTime::default(), 0, vec![0; loads.len()]);
        let numbers: Vec<_> = loads.iter().map(|_| time.join()).collect();
        let mut computing = None;
        while now < END {
            // the replica that has computed plans first, then the others, until one starts
            let done = computing.take();
            for place in done.into_iter().chain(0..loads.len()).chain(0..loads.len()) {
                let waits = computing != Some(place) && now >= since[place];
                let steps = usize::from(computing == Some(place));
                time.plan(
                    numbers[place],
                    (Duration::from_millis(now), 1),
                    demand(steps, waits, loads[place].1),
                    |most| {
                        if waits && most > 0 {
                            computing = Some(place);
                        }
                        usize::from(computing == Some(place))
                    },
                );
            }
            let place = computing.unwrap();
            now += loads[place].0;
            used[place] += if now > *since.iter().max().unwrap() { loads[place].0 } else { 0 };
        }
        let all: u64 = used.iter().sum();
        used.into_iter().map(|used| (100.0 * used as f64 / all as f64).round() / 100.0).collect()
    }

    #[test]
    fn device_time_is_shared_by_tenant_weight_regardless_of_step_size() {
        let shares = |loads: [Load; 2]| shares(&loads, &[0, 0]);
        assert_eq!(shares([(100, &[("a", 1)]), (100, &[("b", 1)])]), [0.5, 0.5]);
        assert_eq!(shares([(1000, &[("a", 1)]), (10, &[("b", 1)])]), [0.5, 0.5]);
        assert_eq!(shares([(100, &[("a", 3)]), (70, &[("b", 1)])]), [0.75, 0.25]);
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
        let (mut time, at) = (DeviceTime::default(), (Duration::ZERO, 2));
        let (one, other) = (time.join(), time.join());
        let mut plan = |replica, steps, waits| {
            let mut permitted = 0;
            let is_turn_of_other = time.plan(replica, at, demand(steps, waits, &[]), |most| {
                permitted = most;
                if waits { most.max(steps) } else { steps }
            });
            (permitted, is_turn_of_other)
        };
        assert_eq!(plan(one, 0, true), (2, false));
        assert_eq!(plan(other, 0, true), (0, false));
        assert_eq!(plan(one, 1, true), (1, false));
        // its last step is done: the other one is told
        assert_eq!(plan(one, 0, false), (2, true));
        assert_eq!(plan(one, 0, false), (2, false));
        assert_eq!(plan(other, 0, true), (2, false));
        assert_eq!(plan(one, 0, true), (0, false));
        assert!(time.leave(other));
    }
}
