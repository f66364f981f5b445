//! The rules for changes of a model's record, as functions over values.

use proto::shard::v1::{ModelChange, ModelRecord, VersionReplacement, WeightsSource};
use proto::v1::VersionAction;

use super::observed::Observed;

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
const MAX_VERSIONS: usize = 16;
/// Maximum length of a source in bytes.
const MAX_SOURCE_BYTES: usize = 512;
/// Number of changes that a record remembers.
const MAX_HISTORY_ENTRIES: usize = 20;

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
                    start_replacement(record, observed, generation)?;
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
                record.promoted = served_generation(record, observed).unwrap_or_default();
                record.asleep = true;
                record.promoted
            }
            VersionAction::Wake => {
                record.asleep = false;
                record.promoted
            }
        };

        record.latest = latest_generation(record, observed);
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
        if let Some(index) = record.unloaded.iter().position(|unloaded| *unloaded == self.generation) {
            // the version of the replicas' settings, whose source they know
            return Ok(record.unloaded.remove(index));
        }

        if model.is_empty() && adapter.is_empty() {
            return Err("name the weights to load: a folder, or owner/name on the hub".to_owned());
        }
        if model.len().max(adapter.len()) > MAX_SOURCE_BYTES {
            return Err(format!("a source must not exceed {MAX_SOURCE_BYTES} bytes"));
        }
        if record.versions.len() >= MAX_VERSIONS {
            return Err(format!("{MAX_VERSIONS} versions are loaded: unload one first"));
        }

        // without this, the new version would be served as soon as it has more replicas
        record.promoted =
            served_generation(record, observed).ok_or("no version is served yet: wait until a replica is ready")?;
        let generation = match self.generation {
            0 => 1 + latest_generation(record, observed),
            generation => generation,
        };
        let source = WeightsSource { generation, ..self.source.clone() };
        match record.versions.iter().find(|version| version.generation == generation) {
            Some(loaded) if *loaded == source => return Ok(generation),
            None if generation > latest_generation(record, observed) => {}
            _ => {
                let advice = "leave it out to get the next number";
                return Err(format!("generation {generation} is or was used for other weights: {advice}"));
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
        if served_generation(record, observed) == Some(generation) {
            return Err(format!("generation {generation} is served: promote another one first"));
        }
        let is_loaded = record.versions.iter().any(|version| version.generation == generation);
        if !is_loaded && !observed.versions.contains_key(&generation) {
            return Err(format!("no replica has generation {generation}"));
        }

        remove_version(record, generation);
        Ok(generation)
    }
}

/// Returns the generation to serve: the promoted one, or without a promotion the one that gateways have chosen.
fn served_generation(record: &ModelRecord, observed: &Observed) -> Option<u64> {
    if record.promoted == 0 { observed.served } else { Some(record.promoted) }
}

/// Lets gateways serve a generation that a replica has loaded.
fn promote(record: &mut ModelRecord, observed: &Observed, generation: u64) -> Result<u64, String> {
    if !observed.is_ready(generation) {
        let ready: Vec<_> =
            observed.versions.keys().filter(|generation| observed.is_ready(**generation)).map(u64::to_string).collect();
        let ready = if ready.is_empty() { "none".to_owned() } else { ready.join(", ") };
        return Err(format!("no replica is ready with generation {generation}; ready: {ready}"));
    }

    let served = served_generation(record, observed).unwrap_or_default();
    if served != generation {
        record.previous = served;
    }
    record.promoted = generation;
    Ok(generation)
}

/// Lets replicas load a generation instead of the one that is served, one after another.
fn start_replacement(record: &mut ModelRecord, observed: &Observed, generation: u64) -> Result<(), String> {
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
    remove_version(record, replaced);
    record.promoted = generation;
    record.replacement = None;
}

/// Lets replicas unload a generation. Cancels the replacement that would bring it in.
pub(super) fn remove_version(record: &mut ModelRecord, generation: u64) {
    let count_before = record.versions.len();
    record.versions.retain(|version| version.generation != generation);
    if record.versions.len() == count_before {
        // it is the version of the replicas' settings
        record.unloaded.push(generation);
    }

    if record.previous == generation {
        record.previous = 0;
    }
    record.replacement.take_if(|replacement| replacement.generation == generation);
}

/// Returns the greatest generation that was ever used, as far as it is known.
fn latest_generation(record: &ModelRecord, observed: &Observed) -> u64 {
    let loaded = record.versions.iter().map(|version| version.generation);
    let others = [record.latest, record.promoted, record.previous].into_iter().chain(record.unloaded.iter().copied());
    loaded.chain(others).chain(observed.versions.keys().copied()).max().unwrap_or_default()
}

/// Adds a change to the record's history.
pub(super) fn add_to_history(record: &mut ModelRecord, change: ModelChange) {
    let excess = (record.changes.len() + 1).saturating_sub(MAX_HISTORY_ENTRIES);
    record.changes.drain(..excess);
    record.changes.push(change);
}

#[cfg(test)]
mod tests;
