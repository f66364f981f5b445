//! Simulates a fleet on two kinds of GPU. Gateways run their real core, each on a view of the registry that lags behind,
//! and are restarted at random. No conversation is scored: a gateway counts as answering with the version that it serves.

mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use dispatch::{
    Core, CoreAction, Event, Hold, QueueLimits, RankHolder, RankPhase, RegisteredRank, RegistryChange,
    ReplicaRequirements, Routing, Settings, Time, Version, VersionDetails, Welcome,
};
use protocol::{CostModel, Fingerprints, ReadoutKind, Versions};

use crate::random::SeededRandom;

/// Everything that decides the version of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pod {
    gpu: &'static str,
    generation: u64,
    weights: &'static str,
    adapters: &'static str,
}

struct Fleet {
    random: SeededRandom,
    now: Time,
    pods: Vec<Pod>,
    gateways: Vec<Gateway>,
    /// All changes of the registry.
    log: Vec<RegistryChange>,
    records: BTreeMap<usize, RegisteredRank>,
    hold: Option<Hold>,
    /// The version that gateways serve at each revision.
    served: BTreeMap<usize, Version>,
}

struct Gateway {
    core: Core,
    revision: usize,
    version: Option<Version>,
}

const MODEL: &str = "m";
const GATEWAYS: usize = 3;
const TICK: Duration = Duration::from_millis(250);
/// Probabilities for a gateway in each tick, in thousandths.
const CATCH_UP_PERMILLE: u64 = 800;
const RESTART_PERMILLE: u64 = 3;

// === impl Pod ===

impl Pod {
    fn version(self) -> Version {
        let Self { gpu, generation, weights, adapters } = self;
        Version { generation, fingerprint: format!("{gpu} {weights} {adapters}").into() }
    }

    fn details(self) -> VersionDetails {
        VersionDetails { model_fingerprint: format!("{} {}", self.gpu, self.weights).into(), numerics: self.gpu.into() }
    }
}

// === impl Fleet ===

impl Fleet {
    /// Starts the pods in their order.
    fn start(seed: u64, pods: Vec<Pod>) -> Self {
        let mut fleet = Self {
            random: SeededRandom::new(seed),
            now: Time::default(),
            pods,
            gateways: Vec::new(),
            log: Vec::new(),
            records: BTreeMap::new(),
            hold: None,
            served: BTreeMap::new(),
        };
        fleet.restart_gateways();
        for pod in 0..fleet.pods.len() {
            fleet.write(pod, RankPhase::Serving);
            fleet.run_for(2);
        }
        fleet
    }

    fn write(&mut self, pod: usize, state: RankPhase) {
        self.write_with_problem(pod, state, "");
    }

    fn write_with_problem(&mut self, pod: usize, state: RankPhase, problem: &str) {
        let record = RegisteredRank {
            replica: pod.to_string(),
            configured_replica: pod.to_string(),
            rank: 0,
            model: MODEL.to_owned(),
            state,
            ranks: 1,
            holder: RankHolder { epoch: self.log.len() as u64 + 1, ..RankHolder::default() },
            version: self.pods[pod].version(),
            details: Some(self.pods[pod].details()),
            problem: problem.to_owned(),
        };
        self.records.insert(pod, record.clone());
        self.log.push(RegistryChange::Written(record));
    }

    /// Drains or kills a pod.
    fn stop(&mut self, pod: usize) {
        if self.random.chance(500) {
            self.write(pod, RankPhase::Draining);
            self.tick();
        }
        self.records.remove(&pod);
        self.log.push(RegistryChange::Removed { replica: pod.to_string(), rank: 0 });
    }

    /// Lets a pod load its weights for up to two minutes, and serve.
    fn load(&mut self, pod: usize) {
        self.write(pod, RankPhase::Loading);
        let seconds = self.random.below(120);
        self.run_for(seconds);
        self.write(pod, RankPhase::Serving);
        self.run_for(2);
    }

    fn promote(&mut self, generation: u64) {
        self.log.push(RegistryChange::Promoted { model: MODEL.to_owned(), generation: Some(generation) });
    }

    fn restart_gateways(&mut self) {
        self.gateways = (0..GATEWAYS).map(|_| self.new_gateway()).collect();
    }

    /// Returns a gateway that knows only the present content of the registry.
    fn new_gateway(&self) -> Gateway {
        let limits = QueueLimits { tokens: 64, conversations: 1, max_conversation_tokens: 64 };
        let settings = Settings { limits, routing: Routing::default(), step_tokens: 64 };
        let terms = ReplicaRequirements {
            gateway: "g".into(),
            model: MODEL.into(),
            vocab: 1,
            max_conversation_tokens: 64,
            protocol: Versions::CURRENT,
        };
        let mut gateway = Gateway { core: Core::new(settings, terms), revision: self.log.len(), version: None };

        let promotion = self.log.iter().rfind(|change| matches!(change, RegistryChange::Promoted { .. }));
        let hold = self.log.iter().rfind(|change| matches!(change, RegistryChange::Held { .. }));
        let records = RegistryChange::Reset(self.records.values().cloned().collect());
        for change in [promotion, hold, Some(&records)].into_iter().flatten() {
            gateway.apply(self.now, change);
        }
        gateway
    }

    fn run_for(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.tick();
        }
    }

    fn tick(&mut self) {
        self.now = self.now + TICK;
        for gateway in 0..GATEWAYS {
            if self.random.chance(RESTART_PERMILLE) {
                self.gateways[gateway] = self.new_gateway();
            }
            if self.random.chance(CATCH_UP_PERMILLE) {
                self.catch_up(gateway);
            }

            if let Some(proposal) = self.gateways[gateway].core.propose_hold(self.now)
                && proposal.replaces(self.hold.as_ref())
            {
                self.store(proposal.hold);
            }
        }
    }

    fn store(&mut self, hold: Hold) {
        self.hold = Some(hold.clone());
        self.log.push(RegistryChange::Held { model: MODEL.to_owned(), hold });
    }

    /// Shows a gateway all changes. Checks that it agrees with the other gateways at each revision.
    fn catch_up(&mut self, gateway: usize) {
        let gateway = &mut self.gateways[gateway];
        loop {
            if let Some(version) = &gateway.version {
                assert_eq!(self.served.entry(gateway.revision).or_insert_with(|| version.clone()), version);
            }
            let Some(change) = self.log.get(gateway.revision) else { return };
            gateway.apply(self.now, change);
            gateway.revision += 1;
        }
    }

    /// Checks that gateways have served exactly the versions of these pods, in this order.
    #[track_caller]
    fn assert_has_served(&self, pods: &[Pod]) {
        let mut versions = Vec::from_iter(self.served.values().cloned());
        versions.dedup();
        assert_eq!(versions, Vec::from_iter(pods.iter().map(|pod| pod.version())));
    }
}

// === impl Gateway ===

impl Gateway {
    fn apply(&mut self, now: Time, change: &RegistryChange) {
        for action in self.core.handle(now, Event::Registry(change.clone())) {
            match action {
                CoreAction::Serving(serving) => self.version = serving.version,
                CoreAction::Dial { link, leader, .. } => {
                    // a link never changes the version
                    drop(self.core.handle(now, Event::Welcomed { link, welcome: welcome(change, leader.epoch) }));
                }
                _ => {}
            }
        }
    }
}

/// Returns the welcome of the leader whose record with this epoch is in a change.
fn welcome(change: &RegistryChange, epoch: u64) -> Welcome {
    let record = match change {
        RegistryChange::Written(record) => record,
        RegistryChange::Reset(records) => records.iter().find(|record| record.holder.epoch == epoch).unwrap(),
        _ => panic!("{change:?} has no leader"),
    };
    Welcome {
        protocol: 2,
        epoch,
        version: record.version.clone(),
        ranks: 1,
        outputs: 1,
        output_names: [].into(),
        offered_kinds: [ReadoutKind::Score].into(),
        step_tokens: 64,
        max_tokens: 64,
        cost: CostModel::new(0),
        shares_pages: false,
        has_long_steps: false,
        vocab: 1,
        fingerprints: Fingerprints::default(),
    }
}
