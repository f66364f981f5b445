//! The rules for changes of a model's record, as functions over values.

use proto::shard::v1::{ModelChange, ModelRecord, VersionReplacement, WeightsSource};
use proto::v1::{ChangeVersionsRequest, VersionAction};

use crate::content::expect_digest;
use crate::observed::Observed;

/// A change of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordChange {
    pub(crate) action: VersionAction,
    /// The generation; 0 to choose one.
    pub(crate) generation: u64,
    pub(crate) source: WeightsSource,
    /// True to load the version instead of the one that is served, replica by replica.
    pub(crate) replaces: bool,
    /// The generation that must be served; 0 for any.
    pub(crate) expected: u64,
    /// The digest that the files to load must have; empty for any.
    pub(crate) digest: String,
}

/// Maximum number of versions that a record holds.
const MAX_VERSIONS: usize = 16;
/// Maximum length of a source in bytes.
pub const MAX_SOURCE_BYTES: usize = 512;
/// Number of changes that a record remembers.
const MAX_HISTORY_ENTRIES: usize = 20;

/// Returns the name of an action in logs, such as `promote`.
pub fn action_name(action: VersionAction) -> String {
    action.as_str_name().trim_start_matches("VERSION_ACTION_").to_lowercase()
}

// === impl RecordChange ===

impl From<ChangeVersionsRequest> for RecordChange {
    fn from(request: ChangeVersionsRequest) -> Self {
        let action = request.action();
        let ChangeVersionsRequest { generation, source, adapter, replace, expect, digest, .. } = request;
        let source = WeightsSource { generation, model: source, adapter };
        Self { action, generation, source, replaces: replace, expected: expect, digest }
    }
}

impl RecordChange {
    /// Makes the change. Returns the generation that it is about.
    ///
    /// # Errors
    /// The reason why it cannot be made, for people.
    pub fn apply(&self, record: &mut ModelRecord, observed: &Observed) -> Result<u64, String> {
        self.check_expected(record, observed)?;
        if self.is_repeated_load(record, observed) {
            expect_digest(record, self.generation, &self.digest)?;
            return Ok(self.generation);
        }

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
                expect_digest(record, generation, &self.digest)?;
                generation
            }
            VersionAction::Promote => promote(record, observed, self.generation)?,
            VersionAction::Rollback => roll_back(record, observed)?,
            VersionAction::Unload => self.unload(record, observed)?,
            VersionAction::Sleep => {
                // the same weights are served after waking up
                record.promoted = served_generation(record, observed).unwrap_or_default();
                record.asleep = true;
                record.promoted
            }
            VersionAction::Wake => {
                wake(record);
                served_generation(record, observed).unwrap_or_default()
            }
        };

        record.latest = latest_generation(record, observed);
        Ok(generation)
    }

    /// Returns the generation that the change lets gateways serve at once; None for other changes.
    pub fn promoted_generation(&self, record: &ModelRecord) -> Option<u64> {
        match self.action {
            VersionAction::Promote => Some(self.generation),
            VersionAction::Rollback => Some(record.previous),
            _ => None,
        }
    }

    /// Checks that the generation is served that the caller expects.
    fn check_expected(&self, record: &ModelRecord, observed: &Observed) -> Result<(), String> {
        let expected = self.expected;
        let served = served_generation(record, observed);
        // a command that is repeated finds its own result
        let is_load_served = served == Some(self.generation) && self.is_repeated_load(record, observed);
        let is_repeated = is_load_served || (served.is_some() && served == self.promoted_generation(record));
        if expected == 0 || served == Some(expected) || is_repeated {
            return Ok(());
        }

        let served = served.map_or("none".to_owned(), |generation| format!("generation {generation}"));
        Err(format!("expected generation {expected}, but {served} is served: `assay models list` shows the changes"))
    }

    /// Returns the change in words.
    pub fn describe(&self, generation: u64) -> String {
        let name = action_name(self.action);
        match self.action {
            VersionAction::Sleep | VersionAction::Wake => name,
            VersionAction::Load if self.replaces => format!("load {generation} instead of the served version"),
            _ => format!("{name} {generation}"),
        }
    }

    /// Returns true if the record already has the result of a load that names its generation.
    fn is_repeated_load(&self, record: &ModelRecord, observed: &Observed) -> bool {
        let generation = self.generation;
        let has_source = match record.source_of(generation) {
            Some(loaded) => *loaded == self.source,
            None if record.unloaded.contains(&generation) => false,
            None => self.source.is_configured() && is_of_settings(record, observed, generation),
        };
        let has_digest = self.digest.is_empty() || record.contents.iter().any(|known| known.generation == generation);

        let replacing = record.replacement.as_ref().map(|replacement| replacement.generation);
        let is_arriving = replacing.unwrap_or(record.promoted) == generation;
        self.action == VersionAction::Load && has_source && has_digest && (is_arriving || !self.replaces)
    }

    fn load(&self, record: &mut ModelRecord, observed: &Observed) -> Result<u64, String> {
        let WeightsSource { model, adapter, .. } = &self.source;
        if let Some(index) = record.unloaded.iter().position(|unloaded| *unloaded == self.generation) {
            // the version of the replicas' settings, whose source they know
            return Ok(record.unloaded.remove(index));
        }

        if self.source.is_configured() {
            return Err("name the weights to load: a folder, or owner/name on the hub".to_owned());
        }
        if model.len().max(adapter.len()) > MAX_SOURCE_BYTES {
            return Err(format!("a source must not exceed {MAX_SOURCE_BYTES} bytes"));
        }
        if record.versions.len() >= MAX_VERSIONS {
            return Err(format!("{MAX_VERSIONS} versions are loaded: unload one first"));
        }

        // without this, the new version would be served as soon as it has more replicas
        let served = served_generation(record, observed).or_else(|| generation_with_other_files(record, observed));
        record.promoted = served.ok_or("no version is served yet: wait until a replica is ready")?;
        let generation = match self.generation {
            0 => 1 + latest_generation(record, observed),
            generation => generation,
        };
        let source = WeightsSource { generation, ..self.source.clone() };
        match record.source_of(generation) {
            Some(loaded) if *loaded == source => return Ok(generation),
            None if generation > latest_generation(record, observed) => {}
            _ => {
                let advice = "leave it out to get the next number";
                return Err(format!(
                    "generation {generation} is or was used for other weights, or a greater one was: {advice}"
                ));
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
        let is_loaded = record.source_of(generation).is_some();
        let is_replacing = record.replacement.as_ref().is_some_and(|replacement| replacement.generation == generation);
        if is_loaded || is_of_settings(record, observed, generation) || is_replacing {
            remove_version(record, generation);
        } else if generation > latest_generation(record, observed) {
            return Err(format!("no replica has generation {generation}"));
        }
        Ok(generation)
    }
}

/// Returns the generation to serve: the promoted one, or without a promotion the one that gateways have chosen.
fn served_generation(record: &ModelRecord, observed: &Observed) -> Option<u64> {
    if record.promoted == 0 { observed.served } else { Some(record.promoted) }
}

/// Returns true if replicas have a generation from their settings. The record tells that while they sleep or restart.
fn is_of_settings(record: &ModelRecord, observed: &Observed, generation: u64) -> bool {
    if let Some(version) = observed.versions.get(&generation) {
        return !version.is_loaded_later;
    }
    let latest = record.contents.iter().rfind(|content| !content.settings.is_empty());
    latest.is_some_and(|content| content.generation == generation)
}

/// Lets gateways serve a generation that a replica has loaded, and remembers the served one for a rollback.
fn promote(record: &mut ModelRecord, observed: &Observed, generation: u64) -> Result<u64, String> {
    check_ready(record, observed, generation)?;
    let served = served_generation(record, observed).unwrap_or_default();
    if served != generation {
        record.previous = served;
    }
    // with `min_generation`, clients can protect themselves from a lower generation, but not from a higher one
    if served > generation {
        record.rolled_back.push(served);
    }
    serve(record, generation);
    Ok(generation)
}

/// Lets gateways serve the generation before the last promotion. That stays the same, so a second rollback changes
/// nothing.
fn roll_back(record: &mut ModelRecord, observed: &Observed) -> Result<u64, String> {
    let generation = record.previous;
    if generation == 0 {
        return Err(
            "there is no earlier version to roll back to: none was served, or it was unloaded or replaced".to_owned()
        );
    }

    check_ready(record, observed, generation)?;
    if record.promoted != generation {
        record.rolled_back.push(record.promoted);
    }
    serve(record, generation);
    Ok(generation)
}

fn serve(record: &mut ModelRecord, generation: u64) {
    if record.promoted != generation {
        record.fallback = None;
    }
    record.promoted = generation;
    record.rolled_back.retain(|rolled_back| *rolled_back != generation);
}

fn wake(record: &mut ModelRecord) {
    // no replica serves now, so all may change at once
    if record.asleep {
        promote_replacement(record);
    }
    record.asleep = false;
}

fn check_ready(record: &ModelRecord, observed: &Observed, generation: u64) -> Result<(), String> {
    // replicas still offer a version for a moment after it was unloaded
    if observed.is_unloading(record, generation) {
        return Err(format!("generation {generation} is unloaded: load its weights again"));
    }
    if !observed.is_ready(generation) {
        if record.asleep {
            return Err("the model sleeps: run `assay models wake` first".to_owned());
        }
        let ready: Vec<_> =
            observed.versions.keys().filter(|generation| observed.is_ready(**generation)).map(u64::to_string).collect();
        let ready = if ready.is_empty() { "none".to_owned() } else { ready.join(", ") };
        return Err(format!("no replica is ready with generation {generation}; ready: {ready}"));
    }
    Ok(())
}

/// Lets replicas load a generation instead of the one that is served, one after another.
fn start_replacement(record: &mut ModelRecord, observed: &Observed, generation: u64) -> Result<(), String> {
    let replaced = record.promoted;
    if generation == replaced {
        return Err(format!("generation {generation} is already served"));
    }
    if !record.asleep && observed.replicas.len() < 2 {
        return Err("the model has one replica, which cannot serve while its weights change: load the new weights \
            beside the served ones, or put the model to sleep first"
            .to_owned());
    }

    record.replacement = Some(VersionReplacement { generation, replaced, ..VersionReplacement::default() });
    Ok(())
}

/// Serves the new generation of a replacement, and lets all replicas unload the old one.
pub(crate) fn promote_replacement(record: &mut ModelRecord) {
    let Some(VersionReplacement { generation, replaced, is_undo, .. }) = record.replacement.take() else { return };
    let source = record.source_of(replaced).cloned();
    let source = source.unwrap_or(WeightsSource { generation: replaced, ..WeightsSource::default() });
    // after several replacements during one sleep, only the first old version is known to work
    let untested = record.fallback.take().filter(|_| record.asleep);

    remove_version(record, replaced);
    serve(record, generation);
    record.fallback = (!is_undo).then(|| untested.unwrap_or(source));
}

/// Goes back to the version that the promoted one has replaced. The `idle` replicas, which do not serve the promoted
/// one, load it first. If no replica serves, all do.
pub(crate) fn undo_replacement(record: &mut ModelRecord, idle: Vec<String>, is_any_serving: bool) {
    let Some(fallback) = record.fallback.take() else { return };
    let generation = fallback.generation;
    record.unloaded.retain(|unloaded| *unloaded != generation);
    if !fallback.is_configured() {
        record.versions.push(fallback);
        record.versions.sort_by_key(|version| version.generation);
    }

    record.replacement =
        Some(VersionReplacement { generation, replaced: record.promoted, replicas: idle, is_undo: true });
    if !is_any_serving {
        promote_replacement(record);
    }
}

/// Lets replicas unload a generation. Cancels the replacement that would bring it in.
pub(crate) fn remove_version(record: &mut ModelRecord, generation: u64) {
    let count_before = record.versions.len();
    record.versions.retain(|version| version.generation != generation);
    if record.versions.len() == count_before && !record.unloaded.contains(&generation) {
        // it is the version of the replicas' settings
        record.unloaded.push(generation);
    }

    if record.previous == generation {
        record.previous = 0;
    }
    record.rolled_back.retain(|rolled_back| *rolled_back != generation);
    record.replacement.take_if(|replacement| replacement.generation == generation);
}

/// Returns a generation that has served, and that replicas refuse now: the files of their settings were overwritten.
fn generation_with_other_files(record: &ModelRecord, observed: &Observed) -> Option<u64> {
    let is_refused = |generation: &u64| observed.versions.get(generation).is_some_and(|held| !held.problems.is_empty());
    record.contents.iter().map(|content| content.generation).find(is_refused)
}

/// Returns the greatest generation that was ever used, as far as it is known.
fn latest_generation(record: &ModelRecord, observed: &Observed) -> u64 {
    let loaded = record.versions.iter().map(|version| version.generation);
    let others = [record.latest, record.promoted, record.previous].into_iter().chain(record.unloaded.iter().copied());
    loaded.chain(others).chain(observed.versions.keys().copied()).max().unwrap_or_default()
}

/// Adds a change to the record's history.
pub fn add_to_history(record: &mut ModelRecord, change: ModelChange) {
    let excess = (record.changes.len() + 1).saturating_sub(MAX_HISTORY_ENTRIES);
    record.changes.drain(..excess);
    record.changes.push(change);
}

#[cfg(test)]
mod tests;
