//! The readiness of a process: it holds the version that gateways serve, of each model that is awake.

use std::collections::BTreeMap;

use generations::ModelRecord;
use proto::shard::v1::RankState;

/// The versions in a process, and those that gateways serve.
#[derive(Debug, Clone, Default)]
pub struct VersionStates {
    models: BTreeMap<String, ModelState>,
}

#[derive(Debug, Clone, Default)]
struct ModelState {
    /// The generation that gateways serve; None if any will do.
    promoted: Option<u64>,
    is_asleep: bool,
    /// The states of the versions that have a worker, by generation.
    versions: BTreeMap<u64, RankState>,
}

// === impl VersionStates ===

impl VersionStates {
    /// Returns the reason why the process is not ready; None if it is.
    pub fn unready_reason(&self) -> Option<String> {
        let mut awake = self.models.values().filter(|model| !model.is_asleep).peekable();
        if awake.peek().is_none() {
            return Some("no weights are loaded".to_owned());
        }
        awake.find_map(ModelState::unready_reason)
    }

    /// Returns true if a version takes part in an epoch.
    pub(crate) fn is_serving(&self, model: &str, generation: u64) -> bool {
        self.models.get(model).and_then(|model| model.versions.get(&generation)) == Some(&RankState::Serving)
    }

    /// Returns true if any version of any model has a worker.
    pub(crate) fn has_workers(&self) -> bool {
        self.models.values().any(|model| !model.versions.is_empty())
    }

    /// Takes note of what the record of a model asks for.
    pub(crate) fn follow(&mut self, model: &str, record: &ModelRecord) {
        let model = self.models.entry(model.to_owned()).or_default();
        model.promoted = record.promoted;
        model.is_asleep = record.asleep;
    }

    /// Sets the state of a version's worker.
    pub(crate) fn insert(&mut self, model: &str, generation: u64, state: RankState) {
        self.models.entry(model.to_owned()).or_default().versions.insert(generation, state);
    }

    /// Removes a version whose worker has ended.
    pub(crate) fn remove(&mut self, model: &str, generation: u64) {
        if let Some(model) = self.models.get_mut(model) {
            model.versions.remove(&generation);
        }
    }
}

// === impl ModelState ===

impl ModelState {
    fn unready_reason(&self) -> Option<String> {
        if self.any_is(RankState::Serving) {
            None
        } else if self.any_is(RankState::Draining) {
            Some("draining".to_owned())
        } else if self.any_is(RankState::Ready) {
            Some("waiting for the other ranks".to_owned())
        } else if self.any_is(RankState::Loading) {
            Some("loading the weights".to_owned())
        } else if let Some(promoted) = self.promoted {
            Some(format!("generation {promoted} is promoted, but not loaded: see `assay models list`"))
        } else {
            Some("no weights are loaded".to_owned())
        }
    }

    /// Returns true if a version that gateways may serve is in this state.
    fn any_is(&self, wanted: RankState) -> bool {
        match self.promoted {
            Some(promoted) => self.versions.get(&promoted) == Some(&wanted),
            None => self.versions.values().any(|state| *state == wanted),
        }
    }
}
