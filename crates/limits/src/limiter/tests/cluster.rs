//! A simulated cluster: gateways that share the limits of one key through a registry, in virtual time.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use crate::leases::Leases;
use crate::limit::FULL_PART;
use crate::{Balance, CapacityRequest, Cost, KeyLimits, LimitExceeded, Limiter, Moment, Now, Planner, Shares};

pub(super) struct LimiterCluster {
    pub(super) limits: KeyLimits,
    registry: RegistryContent,
    is_registry_down: bool,
    /// True if a gateway sees its own write only in a later tick, so that requests arrive in between.
    pub(super) confirms_late: bool,
    pub(super) gateways: Vec<SimulatedGateway>,
    pub(super) elapsed_millis: u64,
    gateways_started: usize,
    last_ticket: u64,
    /// The scored cost of each request that has ended, with its time in `elapsed_millis`.
    pub(super) usage: Vec<(u64, Cost)>,
    /// Number of successful writes to the registry.
    pub(super) writes: usize,
}

/// The registry's entry of the key, with its revision, and the live gateways.
#[derive(Clone, Default)]
struct RegistryContent {
    shares: Shares,
    /// 0 until the first write.
    revision: u64,
    live_gateways: BTreeSet<String>,
}

pub(super) struct SimulatedGateway {
    name: String,
    limiter: Limiter,
    last_read: RegistryContent,
    pub(super) open_requests: Vec<Cost>,
    /// True if a request waits for this gateway to write.
    pub(super) should_write_soon: bool,
    /// Time by which its clock is ahead.
    pub(super) clock_lead: Duration,
    /// True while it stands still: it neither reads, writes nor serves.
    pub(super) is_paused: bool,
}

/// The end of the day on which the simulation starts, in seconds since 1970.
pub(super) const MIDNIGHT: u64 = 1_801_440_000;
/// The start of the simulation, in seconds since 1970.
pub(super) const START_TIME: u64 = MIDNIGHT - 600;

/// The limit of the real registry.
const MAX_ENTRY_BYTES: usize = 16 * 1024;

fn entry_bytes(shares: &Shares) -> usize {
    serde_json::to_vec(shares).unwrap().len()
}

// === impl LimiterCluster ===

impl LimiterCluster {
    pub(super) fn new(gateway_count: usize, limits: KeyLimits) -> Self {
        let mut cluster = Self {
            limits,
            registry: RegistryContent::default(),
            is_registry_down: false,
            confirms_late: false,
            gateways: Vec::new(),
            elapsed_millis: 0,
            gateways_started: 0,
            last_ticket: 0,
            usage: Vec::new(),
            writes: 0,
        };
        for _ in 0..gateway_count {
            cluster.start_gateway();
        }
        cluster
    }

    fn now(&self) -> Now {
        let uptime = Duration::from_millis(self.elapsed_millis);
        Now::new(uptime, Duration::from_secs(START_TIME) + uptime)
    }

    /// Returns the time that a gateway sees.
    pub(super) fn now_at(&self, gateway: usize) -> Now {
        self.gateways[gateway].clock(self.now())
    }

    /// Ends or renews the registration of a gateway.
    pub(super) fn set_registered(&mut self, index: usize, is_registered: bool) {
        let name = &self.gateways[index].name;
        if is_registered {
            self.registry.live_gateways.insert(name.clone());
        } else {
            self.registry.live_gateways.remove(name);
        }
    }

    fn start_gateway(&mut self) {
        self.gateways_started += 1;
        // as long as the names of real gateways
        let name = format!("{:032}", self.gateways_started);

        self.registry.live_gateways.insert(name.clone());
        self.gateways.push(SimulatedGateway {
            name,
            limiter: Limiter::new(self.now()),
            last_read: RegistryContent::default(),
            open_requests: Vec::new(),
            should_write_soon: false,
            clock_lead: Duration::ZERO,
            is_paused: false,
        });
    }

    /// Replaces a gateway that ends without a word.
    pub(super) fn kill_gateway(&mut self, index: usize) {
        self.set_registered(index, false);
        self.gateways.remove(index);
        self.start_gateway();
    }

    /// Replaces a gateway that ends in good order.
    pub(super) fn shut_down_gateway(&mut self, index: usize) {
        self.remove_gateway(index);
        self.start_gateway();
    }

    /// Lets a gateway finish its requests, give back its share if it can, and end.
    pub(super) fn remove_gateway(&mut self, index: usize) {
        for cost in mem::take(&mut self.gateways[index].open_requests) {
            self.settle(index, cost, cost);
        }

        if !self.is_registry_down && self.registry.revision > 0 {
            let gateway = &self.gateways[index];
            self.registry.shares = gateway.limiter.plan_leave(&self.registry.shares, &gateway.name, self.now_at(index));
            self.registry.revision += 1;
        }
        self.set_registered(index, false);
        self.gateways.remove(index);
    }

    pub(super) fn set_registry_down(&mut self, is_down: bool) {
        // A change reaches all gateways within milliseconds, so they have seen the last one.
        if !self.is_registry_down {
            let now = self.now();
            for gateway in self.gateways.iter_mut().filter(|gateway| !gateway.is_paused) {
                gateway.read(&self.limits, &self.registry, gateway.clock(now));
            }
        }
        self.is_registry_down = is_down;
    }

    /// Advances the time second by second.
    pub(super) fn run_seconds(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.tick(1_000);
        }
    }

    /// Advances the time. Then the gateways read and write, one after the other. Between full seconds, only those write
    /// for which a request waits.
    pub(super) fn tick(&mut self, millis: u64) {
        self.elapsed_millis += millis;
        let now = self.now();
        let round = self.elapsed_millis / millis;
        let is_full_second = self.elapsed_millis.is_multiple_of(1_000);

        for (index, gateway) in self.gateways.iter_mut().enumerate().filter(|(_, gateway)| !gateway.is_paused) {
            let now = gateway.clock(now);
            if self.is_registry_down {
                gateway.go_offline(&self.limits, now);
                continue;
            }

            // Some gateways read late, and their writes fail.
            if round.is_multiple_of(index as u64 + 1) {
                gateway.read(&self.limits, &self.registry, now);
            }
            if is_full_second || mem::take(&mut gateway.should_write_soon) {
                let has_written = gateway.write(&self.limits, &mut self.registry, now);
                self.writes += usize::from(has_written == Some(true));
                if has_written.is_some() && !self.confirms_late {
                    gateway.read(&self.limits, &self.registry, now);
                }
            }
        }
    }

    /// Advances the time by a second, in which each gateway reads and then writes. No write fails for another one.
    pub(super) fn take_turns(&mut self) {
        self.elapsed_millis += 1_000;
        let now = self.now();
        for gateway in &mut self.gateways {
            let now = gateway.clock(now);
            gateway.read(&self.limits, &self.registry, now);
            gateway.write(&self.limits, &mut self.registry, now);
            gateway.read(&self.limits, &self.registry, now);
        }
    }

    /// Returns the size of the entry in the registry.
    pub(super) fn entry_bytes(&self) -> usize {
        entry_bytes(&self.registry.shares)
    }

    /// Creates a request for one conversation.
    pub(super) fn new_request(&mut self, tokens: u64) -> CapacityRequest {
        self.last_ticket += 1;
        CapacityRequest { cost: Cost { conversations: 1, tokens }, ticket: self.last_ticket }
    }

    pub(super) fn reserve(&mut self, gateway: usize, request: CapacityRequest) -> Result<(), LimitExceeded> {
        let now = self.now_at(gateway);
        self.gateways[gateway].limiter.reserve(&self.limits, request, now)
    }

    pub(super) fn settle(&mut self, gateway: usize, cost: Cost, scored: Cost) {
        let now = self.now_at(gateway);
        self.gateways[gateway].limiter.settle(&self.limits, cost, scored, now);
        self.usage.push((self.elapsed_millis, scored));
    }

    /// Returns the spent tokens of the budget, as the registry shows them.
    pub(super) fn reported_tokens(&self) -> u64 {
        self.stored_balance().spent
    }

    /// Returns the number of gateways that show the budget as exhausted, and one more if the registry does.
    pub(super) fn count_exhausted(&mut self) -> usize {
        self.balances().iter().filter(|balance| balance.is_exhausted).count()
    }

    /// Returns the balance that each gateway shows, and that of the registry.
    pub(super) fn balances(&mut self) -> Vec<Balance> {
        let now = self.now();
        let stored = self.stored_balance();
        let shown = self.gateways.iter_mut().filter_map(|gateway| gateway.limiter.balance(&self.limits, now));
        shown.chain([stored]).collect()
    }

    fn stored_balance(&self) -> Balance {
        self.registry.shares.balance(self.limits.budget.unwrap(), &self.registry.live_gateways, self.now().date)
    }

    /// Returns the tokens that the registry shows as written off in the current period.
    pub(super) fn written_off(&self) -> u64 {
        self.stored_balance().written_off
    }

    /// Returns the spent tokens of all periods, as the registry shows them.
    pub(super) fn booked_tokens(&self) -> u64 {
        self.registry.shares.periods().iter().map(Leases::spent).sum()
    }

    /// Returns the tokens that a gateway has leased in all periods.
    pub(super) fn leased_tokens(&self, index: usize) -> u64 {
        self.registry.shares.periods().iter().map(|leases| leases.of(&self.gateways[index].name).leased).sum()
    }

    /// Returns true if a gateway has not closed its lease in the period with this start.
    pub(super) fn has_open_lease(&self, index: usize, start: Moment) -> bool {
        let periods = self.registry.shares.periods();
        periods.iter().any(|leases| leases.start == start && leases.is_open(&self.gateways[index].name))
    }

    pub(super) fn lose_entry(&mut self) {
        self.registry.shares = Shares::default();
        self.registry.revision += 1;
    }

    pub(super) fn tokens_used(&self) -> u64 {
        self.usage.iter().map(|(_, cost)| cost.tokens).sum()
    }

    /// Asserts that the usage in any interval is at most a minute's limit and what refills in that interval.
    #[track_caller]
    pub(super) fn assert_within_rates(&self) {
        for (first, (start, _)) in self.usage.iter().enumerate() {
            let mut total = Cost::default();
            for (time, cost) in &self.usage[first..] {
                total = total.saturating_add(*cost);

                let millis = time - start;
                let is_within =
                    |rate: Option<u64>, used| rate.is_none_or(|rate| used * 60_000 <= rate * (60_000 + millis));
                assert!(is_within(self.limits.tokens, total.tokens), "{total:?} in {millis} ms");
                assert!(is_within(self.limits.conversations, total.conversations), "{total:?} in {millis} ms");
            }
        }
    }
}

// === impl SimulatedGateway ===

impl SimulatedGateway {
    fn clock(&self, right: Now) -> Now {
        Now::new(right.uptime, Duration::from_millis(right.unix_millis) + self.clock_lead)
    }

    fn read(&mut self, limits: &KeyLimits, registry: &RegistryContent, now: Now) {
        let has_changed = registry.revision != self.last_read.revision;
        self.last_read = registry.clone();

        if has_changed {
            let planner = Planner { name: &self.name, live_gateways: &registry.live_gateways, now };
            self.limiter.apply_update(limits, &registry.shares, planner);
            self.should_write_soon |= registry.shares.has_waiting_requests();
        }
    }

    /// Plans the next entry, and writes it unless another gateway has written first. Returns true if it has written,
    /// and None if it had nothing to write.
    fn write(&mut self, limits: &KeyLimits, registry: &mut RegistryContent, now: Now) -> Option<bool> {
        let planner = Planner { name: &self.name, live_gateways: &self.last_read.live_gateways, now };
        let mut next = self.limiter.plan(limits, &self.last_read.shares, planner);
        if next != self.last_read.shares && entry_bytes(&next) > MAX_ENTRY_BYTES {
            next = self.limiter.plan_smaller(limits, &self.last_read.shares, planner);
            assert!(entry_bytes(&next) <= MAX_ENTRY_BYTES);
        }
        if next == self.last_read.shares {
            return None;
        }

        let succeeded = self.last_read.revision == registry.revision;
        self.limiter.finish_write(limits, succeeded, now);
        if succeeded {
            assert!(next.part_of_others("") <= FULL_PART, "the parts exceed the limits: {next:?}");
            registry.shares = next;
            registry.revision += 1;
        }
        Some(succeeded)
    }

    fn go_offline(&mut self, limits: &KeyLimits, now: Now) {
        let planner = Planner { name: &self.name, live_gateways: &self.last_read.live_gateways, now };
        self.limiter.go_offline(limits, &self.last_read.shares, planner);
    }
}
