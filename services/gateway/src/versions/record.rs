//! The rules for changes of a model's record, as functions over values.

use std::collections::BTreeMap;

use dispatch::{ReplacementState, ReplicaRole, ReplicaView};
use proto::shard::v1::{ModelChange, ModelRecord, VersionReplacement, WeightsSource};
use proto::v1::{self, VersionAction};

/// What a gateway knows of the versions that replicas hold.
#[derive(Debug, Clone, Default)]
pub(super) struct Observed {
    /// The generation that the gateway serves; None if there is none.
    pub(super) served: Option<u64>,
    pub(super) versions: BTreeMap<u64, ObservedVersion>,
    /// The versions of each replica, by its name in the settings.
    pub(super) replicas: BTreeMap<String, BTreeMap<u64, HeldVersion>>,
}

/// A version at one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HeldVersion {
    /// True if it accepts work.
    pub(super) is_ready: bool,
    /// The reason why it cannot be loaded or served.
    pub(super) problem: Option<String>,
}

/// A version that replicas hold or load.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ObservedVersion {
    fingerprint: String,
    replicas: u32,
    ready: u32,
    problems: Vec<String>,
}

/// A change of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RecordChange {
    pub(super) action: VersionAction,
    /// The generation; 0 to choose one.
    pub(super) generation: u64,
    pub(super) source: WeightsSource,
    /// True to load the version instead of the one that is served, replica by replica.
    pub(super) replaces: bool,
}

/// Maximum number of versions that a record holds.
const MOST_VERSIONS: usize = 16;
/// Maximum length of a source in bytes.
const LONGEST_SOURCE: usize = 512;
/// Number of changes that a record remembers.
const REMEMBERED: usize = 20;

// === impl Observed ===

impl Observed {
    /// Sums up the replicas of a model.
    pub(super) fn new<'a>(served: Option<u64>, replicas: impl IntoIterator<Item = &'a ReplicaView>) -> Self {
        let mut versions = BTreeMap::<u64, ObservedVersion>::new();
        let mut names = BTreeMap::<String, BTreeMap<u64, HeldVersion>>::new();
        for replica in replicas {
            let Some(first) = replica.ranks.values().next() else { continue };
            let generation = first.version.generation;
            let version = versions.entry(generation).or_default();
            version.replicas += 1;
            let is_ready = matches!(replica.role, ReplicaRole::Ready | ReplicaRole::Standby);
            version.ready += u32::from(is_ready);
            if version.fingerprint.is_empty() {
                version.fingerprint = first.version.fingerprint.to_string();
            }
            let problems = replica.ranks.values().map(|rank| &rank.problem).filter(|problem| !problem.is_empty());
            let refused = match &replica.role {
                ReplicaRole::Refused(why) => Some(why),
                _ => None,
            };
            let problems: Vec<_> = problems.chain(refused).cloned().collect();
            version.problems.extend(problems.iter().map(|problem| format!("{}: {problem}", replica.name)));
            let held = HeldVersion { is_ready, problem: problems.into_iter().next() };
            names.entry(first.configured_replica.clone()).or_default().insert(generation, held);
        }
        Self { served, versions, replicas: names }
    }

    /// Returns true if no replica holds or loads weights.
    pub(super) fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    fn is_ready(&self, generation: u64) -> bool {
        self.versions.get(&generation).is_some_and(|version| version.ready > 0)
    }
}

// === impl RecordChange ===

impl RecordChange {
    /// Makes the change. Returns the generation that it is about.
    ///
    /// # Errors
    /// The reason why it cannot be made, for people.
    pub(super) fn apply(&self, record: &mut ModelRecord, observed: &Observed) -> Result<u64, String> {
        if let Some(VersionReplacement { generation, replaced, .. }) = &record.replacement
            && matches!(self.action, VersionAction::Load | VersionAction::Promote | VersionAction::Rollback)
        {
            let advice = format!("wait for it to finish, or unload {generation} to cancel it");
            return Err(format!("generation {generation} is replacing {replaced}, replica by replica: {advice}"));
        }
        let generation = match self.action {
            VersionAction::Unspecified => return Err("no action was given".to_owned()),
            VersionAction::Load => {
                let generation = self.load(record, observed)?;
                if self.replaces {
                    replace(record, observed, generation)?;
                }
                generation
            }
            VersionAction::Promote => promote(record, observed, self.generation)?,
            VersionAction::Rollback => match record.previous {
                0 => return Err("there is no earlier version to roll back to".to_owned()),
                previous => promote(record, observed, previous)?,
            },
            VersionAction::Unload => self.unload(record, observed)?,
            VersionAction::Sleep => {
                // the same weights are served after waking up
                record.promoted = current(record, observed).unwrap_or_default();
                record.asleep = true;
                record.promoted
            }
            VersionAction::Wake => {
                record.asleep = false;
                record.promoted
            }
        };
        record.latest = latest(record, observed);
        Ok(generation)
    }

    /// Returns the change in words.
    pub(super) fn describe(&self, generation: u64) -> String {
        let name = self.action.as_str_name().trim_start_matches("VERSION_ACTION_").to_lowercase();
        match self.action {
            VersionAction::Sleep | VersionAction::Wake => name,
            VersionAction::Load if self.replaces => format!("load {generation} instead of the served version"),
            _ => format!("{name} {generation}"),
        }
    }

    fn load(&self, record: &mut ModelRecord, observed: &Observed) -> Result<u64, String> {
        let WeightsSource { model, adapter, .. } = &self.source;
        if let Some(unloaded) = record.unloaded.iter().position(|it| *it == self.generation) {
            // the version of the replicas' settings, whose source they know
            return Ok(record.unloaded.remove(unloaded));
        }
        if model.is_empty() && adapter.is_empty() {
            return Err("name the weights to load: a folder, or owner/name on the hub".to_owned());
        }
        if model.len().max(adapter.len()) > LONGEST_SOURCE {
            return Err(format!("a source must not exceed {LONGEST_SOURCE} bytes"));
        }
        if record.versions.len() >= MOST_VERSIONS {
            return Err(format!("{MOST_VERSIONS} versions are loaded: unload one first"));
        }
        // without this, the new version would be served as soon as it has more replicas
        record.promoted = current(record, observed).ok_or("no version is served yet: wait until a replica is ready")?;
        let generation = match self.generation {
            0 => 1 + latest(record, observed),
            generation => generation,
        };
        let source = WeightsSource { generation, ..self.source.clone() };
        match record.versions.iter().find(|version| version.generation == generation) {
            Some(loaded) if *loaded == source => return Ok(generation),
            None if generation > latest(record, observed) => {}
            _ => {
                let again = "leave it out to get the next number";
                return Err(format!("generation {generation} is or was used for other weights: {again}"));
            }
        }
        record.versions.push(source);
        record.versions.sort_by_key(|version| version.generation);
        Ok(generation)
    }

    fn unload(&self, record: &mut ModelRecord, observed: &Observed) -> Result<u64, String> {
        let generation = self.generation;
        if generation == 0 {
            return Err("name the generation to unload".to_owned());
        }
        if current(record, observed) == Some(generation) {
            return Err(format!("generation {generation} is served: promote another one first"));
        }
        let is_loaded = record.versions.iter().any(|version| version.generation == generation);
        if !is_loaded && !observed.versions.contains_key(&generation) {
            return Err(format!("no replica has generation {generation}"));
        }
        give_up(record, generation);
        Ok(generation)
    }
}

/// Returns the generation to serve: the promoted one, or without a promotion the one that gateways have chosen.
fn current(record: &ModelRecord, observed: &Observed) -> Option<u64> {
    if record.promoted == 0 { observed.served } else { Some(record.promoted) }
}

/// Lets gateways serve a generation that a replica has loaded.
fn promote(record: &mut ModelRecord, observed: &Observed, generation: u64) -> Result<u64, String> {
    if !observed.is_ready(generation) {
        let ready: Vec<_> = observed.versions.keys().filter(|it| observed.is_ready(**it)).map(u64::to_string).collect();
        let ready = if ready.is_empty() { "none".to_owned() } else { ready.join(", ") };
        return Err(format!("no replica is ready with generation {generation}; ready: {ready}"));
    }
    let before = current(record, observed).unwrap_or_default();
    if before != generation {
        record.previous = before;
    }
    record.promoted = generation;
    Ok(generation)
}

/// Lets replicas load a generation instead of the one that is served, one after another.
fn replace(record: &mut ModelRecord, observed: &Observed, generation: u64) -> Result<(), String> {
    let replaced = record.promoted;
    if generation == replaced {
        return Err(format!("generation {generation} is already served"));
    }
    if record.asleep {
        serve_instead(record, generation, replaced);
        return Ok(());
    }
    if observed.replicas.len() < 2 {
        return Err("the model has one replica, which cannot serve while its weights change: load the new weights \
            beside the served ones, or put the model to sleep first"
            .to_owned());
    }
    record.replacement = Some(VersionReplacement { generation, replaced, replicas: Vec::new() });
    Ok(())
}

/// Serves a generation, and lets all replicas unload the one that it replaces.
pub(super) fn serve_instead(record: &mut ModelRecord, generation: u64, replaced: u64) {
    give_up(record, replaced);
    record.promoted = generation;
    record.replacement = None;
}

/// Lets replicas unload a generation. Ends a replacement by it.
pub(super) fn give_up(record: &mut ModelRecord, generation: u64) {
    let before = record.versions.len();
    record.versions.retain(|version| version.generation != generation);
    if record.versions.len() == before {
        // it is the version of the replicas' settings
        record.unloaded.push(generation);
    }
    if record.previous == generation {
        record.previous = 0;
    }
    record.replacement.take_if(|replacement| replacement.generation == generation);
}

/// Returns the greatest generation that was ever used, as far as it is known.
fn latest(record: &ModelRecord, observed: &Observed) -> u64 {
    let loaded = record.versions.iter().map(|version| version.generation);
    let others = [record.latest, record.promoted, record.previous].into_iter().chain(record.unloaded.iter().copied());
    loaded.chain(others).chain(observed.versions.keys().copied()).max().unwrap_or_default()
}

/// Adds a change to the record's history.
pub(super) fn remember(record: &mut ModelRecord, change: ModelChange) {
    let more = (record.changes.len() + 1).saturating_sub(REMEMBERED);
    record.changes.drain(..more);
    record.changes.push(change);
}

/// Describes the versions of a model to clients.
pub(super) fn describe(record: &ModelRecord, observed: &Observed) -> v1::ModelVersions {
    let mut versions: BTreeMap<u64, v1::ModelVersion> = BTreeMap::new();
    for WeightsSource { generation, model, adapter } in &record.versions {
        let (source, adapter) = (model.clone(), adapter.clone());
        versions.insert(*generation, v1::ModelVersion { source, adapter, ..v1::ModelVersion::default() });
    }
    for (generation, ObservedVersion { fingerprint, replicas, ready, problems }) in &observed.versions {
        let version = versions.entry(*generation).or_default();
        version.fingerprint.clone_from(fingerprint);
        (version.replicas, version.replicas_ready) = (*replicas, *ready);
        version.problems.clone_from(problems);
    }
    for (generation, version) in &mut versions {
        version.generation = *generation;
        version.is_served = observed.served == Some(*generation) && version.replicas_ready > 0;
    }
    let change = |change: &ModelChange| v1::VersionChange {
        time: change.time,
        key: change.key.clone(),
        change: change.change.clone(),
        action: change.action,
        generation: change.generation,
    };
    v1::ModelVersions {
        model: record.model.clone(),
        versions: versions.into_values().collect(),
        promoted: record.promoted,
        previous: record.previous,
        asleep: record.asleep,
        changes: record.changes.iter().map(change).collect(),
        replacement: record.replacement.as_ref().map(|replacement| progress(replacement, observed)),
    }
}

/// Returns the state of each replica.
pub(super) fn states(replacement: &VersionReplacement, observed: &Observed) -> BTreeMap<String, ReplacementState> {
    let VersionReplacement { generation, replaced, .. } = replacement;
    let state = |(name, versions): (&String, &BTreeMap<u64, HeldVersion>)| {
        let is_ready = |generation| versions.get(generation).is_some_and(|held| held.is_ready);
        let problem = versions.get(generation).and_then(|held| held.problem.clone());
        (name.clone(), ReplacementState { has_old: is_ready(replaced), has_new: is_ready(generation), problem })
    };
    observed.replicas.iter().map(state).collect()
}

/// Describes a replacement to clients.
pub(super) fn progress(replacement: &VersionReplacement, observed: &Observed) -> v1::ReplacementProgress {
    let VersionReplacement { generation, replaced, ref replicas } = *replacement;
    let states = states(replacement, observed);
    let (ready, changing) =
        replicas.iter().cloned().partition(|name| states.get(name).is_some_and(|state| state.has_new));
    let waiting = states.into_keys().filter(|name| !replicas.contains(name)).collect();
    v1::ReplacementProgress { generation, replaced, ready, changing, waiting }
}

#[cfg(test)]
mod tests;
