//! A simulated replica with its machine. It takes the steps of a shard's host in their order, and any time may pass
//! between two of them.

use std::collections::BTreeMap;
use std::time::Duration;

use dispatch::{RankPhase, RankView, ReplicaRole, ReplicaView, Version};
use generations::{
    HostPlan, VersionSource, WeightsContent, add_content, check_content, check_pinned, source_to_check, wanted_versions,
};

use super::registry::SimulatedRegistry;
use crate::random::SeededRandom;

/// The digests of the folders of a machine, by path.
pub(super) type Disk = BTreeMap<String, String>;

/// A replica with one rank.
pub(super) struct SimulatedHost {
    name: String,
    pub(super) disk: Disk,
    /// The revision of the record that it follows.
    revision: usize,
    versions: BTreeMap<u64, SimulatedVersion>,
    /// The version whose files it checks for a replacement.
    file_check: Option<SimulatedVersion>,
    outage: Option<Outage>,
    /// The time until which it gets no changes of the record.
    pub(super) lags_until: Duration,
}

/// The time after a crash.
struct Outage {
    /// The records that stay in the registry until the lease ends.
    stale_views: Vec<ReplicaView>,
    lease_ends_at: Duration,
    restarts_at: Duration,
}

struct SimulatedVersion {
    /// None for the version of the settings.
    source: Option<VersionSource>,
    /// The files that it has found.
    content: WeightsContent,
    phase: Phase,
    is_stopping: bool,
}

enum Phase {
    Opening,
    Pinning,
    /// The files are checked, and the weights are not in memory yet.
    Loading,
    Serving,
    Failed {
        problem: String,
        retries_at: Duration,
    },
}

/// The model in the settings of all replicas.
pub(super) const SETTINGS_FOLDER: &str = "/settings";
pub(super) const SETTINGS_GENERATION: u64 = 1;

const LEASE: Duration = Duration::from_secs(4);
const LOAD_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Probability that a version takes its next step in a tick, in thousandths.
const STEP_PERMILLE: u64 = 600;

/// Returns the folder of a version. That of the settings has no source.
pub(super) fn folder_of(source: Option<&VersionSource>) -> &str {
    source.and_then(|source| source.weights.model.as_deref()).unwrap_or(SETTINGS_FOLDER)
}

// === impl SimulatedHost ===

impl SimulatedHost {
    pub(super) fn new(name: String, disk: Disk) -> Self {
        let versions = BTreeMap::new();
        Self { name, disk, revision: 0, versions, file_check: None, outage: None, lags_until: Duration::ZERO }
    }

    pub(super) fn crash(&mut self, now: Duration, downtime: Duration) {
        let stale_views = self.views(now).into_iter().map(|view| ReplicaView { role: ReplicaRole::Dialing, ..view });
        self.outage = Some(Outage {
            stale_views: stale_views.collect(),
            lease_ends_at: now + LEASE,
            restarts_at: now + downtime,
        });
        self.versions.clear();
        self.file_check = None;
    }

    /// Follows the record, and lets some versions take a step.
    pub(super) fn tick(&mut self, registry: &mut SimulatedRegistry, random: &mut SeededRandom, now: Duration) {
        if self.outage.take_if(|outage| now >= outage.restarts_at).is_some() {
            self.revision = registry.revision();
        }
        if self.outage.is_some() {
            return;
        }

        self.reconcile(registry);
        while self.revision < registry.revision() && now >= self.lags_until {
            self.revision += 1;
            self.reconcile(registry);
        }

        self.versions.retain(|_, version| !(version.is_stopping && random.chance(STEP_PERMILLE)));
        let check = self.file_check.iter_mut().filter(|check| matches!(check.phase, Phase::Opening | Phase::Pinning));
        for version in self.versions.values_mut().filter(|version| !version.is_stopping).chain(check) {
            if random.chance(STEP_PERMILLE)
                && let Err(problem) = version.advance(&self.disk, registry, self.revision, now)
            {
                version.phase = Phase::Failed { problem, retries_at: now + LOAD_RETRY_DELAY };
            }
        }
    }

    fn reconcile(&mut self, registry: &SimulatedRegistry) {
        let record = registry.at(self.revision);
        let to_check = source_to_check(record);
        self.file_check.take_if(|check| check.source.as_ref() != to_check);
        if let Some(source) = to_check {
            self.file_check.get_or_insert_with(|| SimulatedVersion::new(source.generation, Some(source.clone())));
        }

        let running = self.versions.iter().filter(|(_, version)| !version.is_stopping);
        let running = running.map(|(generation, version)| (*generation, version.source.clone())).collect();
        let is_any_stopping = self.versions.values().any(|version| version.is_stopping);
        let plan = HostPlan::new(wanted_versions(record, &self.name, SETTINGS_GENERATION), &running, is_any_stopping);

        for generation in plan.stop {
            self.versions.get_mut(&generation).unwrap().is_stopping = true;
        }
        for (generation, source) in plan.start {
            self.versions.insert(generation, SimulatedVersion::new(generation, source));
        }
    }

    /// Iterates over the contents that it answers with.
    pub(super) fn served(&self) -> impl Iterator<Item = &WeightsContent> {
        self.versions.values().filter(|version| matches!(version.phase, Phase::Serving)).map(|version| &version.content)
    }

    /// Returns its versions as gateways see them.
    pub(super) fn views(&self, now: Duration) -> Vec<ReplicaView> {
        match &self.outage {
            Some(outage) if now < outage.lease_ends_at => outage.stale_views.clone(),
            _ => self.versions.values().chain(&self.file_check).map(|version| version.view(&self.name)).collect(),
        }
    }
}

// === impl SimulatedVersion ===

impl SimulatedVersion {
    fn new(generation: u64, source: Option<VersionSource>) -> Self {
        let settings = if source.is_none() { Some(SETTINGS_FOLDER.to_owned()) } else { None };
        let content = WeightsContent { generation, settings, ..WeightsContent::default() };
        Self { source, content, phase: Phase::Opening, is_stopping: false }
    }

    /// Takes the next step. `revision` is that of the record that the host follows.
    fn advance(
        &mut self,
        disk: &Disk,
        registry: &mut SimulatedRegistry,
        revision: usize,
        now: Duration,
    ) -> Result<(), String> {
        let folder = folder_of(self.source.as_ref());
        let digest = disk.get(folder).ok_or_else(|| format!("{folder} is missing"));

        self.phase = match &self.phase {
            Phase::Opening => {
                self.content.digest = digest?.clone();
                check_content(registry.at(revision), &self.content).map_err(|error| error.to_string())?;
                // the version of the settings is pinned once it serves
                if self.source.is_some() { Phase::Pinning } else { Phase::Loading }
            }
            Phase::Pinning => {
                self.write_content(registry);
                check_pinned(registry.latest(), &self.content).map_err(|error| error.to_string())?;
                Phase::Loading
            }
            Phase::Loading if *digest? == self.content.digest => Phase::Serving,
            Phase::Loading => return Err(format!("{folder} has changed while it was read")),
            Phase::Serving => {
                self.write_content(registry);
                return check_content(registry.latest(), &self.content).map_err(|error| error.to_string());
            }
            Phase::Failed { retries_at, .. } if now >= *retries_at => Phase::Opening,
            Phase::Failed { .. } => return Ok(()),
        };
        Ok(())
    }

    fn write_content(&self, registry: &mut SimulatedRegistry) {
        let mut record = registry.latest().clone();
        add_content(&mut record, &self.content);
        registry.write(record);
    }

    fn view(&self, host: &str) -> ReplicaView {
        let generation = self.content.generation;
        let (state, role) = match self.phase {
            Phase::Serving if self.is_stopping => (RankPhase::Draining, ReplicaRole::Draining),
            Phase::Serving => (RankPhase::Serving, ReplicaRole::Ready),
            _ => (RankPhase::Loading, ReplicaRole::Away),
        };
        let has_fingerprint = matches!(self.phase, Phase::Loading | Phase::Serving);
        let fingerprint = if has_fingerprint { self.content.digest.as_str() } else { "" };

        let rank = RankView {
            configured_replica: host.to_owned(),
            state,
            address: String::new(),
            version: Version { generation, fingerprint: fingerprint.into() },
            details: None,
            problem: if let Phase::Failed { problem, .. } = &self.phase { problem.clone() } else { String::new() },
        };
        let name = match self.source {
            Some(_) => protocol::registry::replica_of_version(host, generation),
            None => host.to_owned(),
        };
        ReplicaView { name, ranks: [(0, rank)].into(), world_size: 1, role, ..ReplicaView::default() }
    }
}
