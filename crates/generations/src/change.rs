//! The rules for changes of a model's record, as functions over values.

use proto::shard::v1::{ModelChange, VersionReplacement};
use proto::v1::{ChangeVersionsRequest, VersionAction};

use crate::content::expect_digest;
use crate::observed::Observed;
use crate::record::{ModelRecord, VersionSource, WeightsSource};
use crate::stored::optional;

/// A change of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordChange {
    pub(crate) action: VersionAction,
    /// The generation; None to choose one.
    pub(crate) generation: Option<u64>,
    pub(crate) source: WeightsSource,
    /// True to load the version instead of the one that is served, replica by replica.
    pub(crate) replaces: bool,
    /// The generation that must be served; None for any.
    pub(crate) expected: Option<u64>,
    /// The digest that the files to load must have; None for any.
    pub(crate) digest: Option<String>,
    /// The digest of the files that pinned keys have got as this generation.
    pub pinned_digest: Option<String>,
}

/// Maximum number of versions that a record holds.
const MAX_VERSIONS: usize = 16;
/// Number of changes that a record remembers.
const MAX_HISTORY_ENTRIES: usize = 20;

/// Returns the name of an action in logs, such as `promote`.
pub fn action_name(action: VersionAction) -> String {
    action.as_str_name().trim_start_matches("VERSION_ACTION_").to_lowercase()
}

// === impl RecordChange ===

impl From<ChangeVersionsRequest> for RecordChange {
    fn from(request: ChangeVersionsRequest) -> Self {
        Self {
            action: request.action(),
            generation: optional(request.generation),
            source: WeightsSource::from_fields(request.source, request.adapter),
            replaces: request.replace,
            expected: optional(request.expect),
            digest: optional(request.digest),
            pinned_digest: None,
        }
    }
}

impl RecordChange {
    /// Makes the change. Returns the generation that it is about; None for a sleep or a wake before any was served.
    ///
    /// # Errors
    /// The reason why it cannot be made, for people. The record may be half changed then, and must not be stored.
    pub fn apply(&self, record: &mut ModelRecord, observed: &Observed) -> Result<Option<u64>, String> {
        self.check_expected(record, observed)?;
        if let Some(generation) = self.repeated_load(record, observed) {
            expect_digest(record, generation, self.digest.as_deref())?;
            return Ok(Some(generation));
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
                expect_digest(record, generation, self.digest.as_deref())?;
                Some(generation)
            }
            VersionAction::Promote => Some(promote(record, observed, self.named_generation()?)?),
            VersionAction::Rollback => Some(roll_back(record, observed)?),
            VersionAction::Unload => Some(unload(record, observed, self.named_generation()?)?),
            VersionAction::Sleep => {
                // the same weights are served after waking up
                record.promoted = served_generation(record, observed);
                record.is_provisional = false;
                record.asleep = true;
                record.promoted
            }
            VersionAction::Wake => {
                wake(record);
                served_generation(record, observed)
            }
        };

        record.latest = latest_generation(record, observed);
        Ok(generation)
    }

    /// Returns the generation that the change lets gateways serve at once; None for other changes.
    pub fn promoted_generation(&self, record: &ModelRecord) -> Option<u64> {
        match self.action {
            VersionAction::Promote => self.generation,
            VersionAction::Rollback => record.previous,
            _ => None,
        }
    }

    /// Returns the change in words.
    pub fn describe(&self, generation: Option<u64>) -> String {
        let name = action_name(self.action);
        let Some(generation) = generation else { return name };
        match self.action {
            VersionAction::Sleep | VersionAction::Wake => name,
            VersionAction::Load if self.replaces => format!("load {generation} instead of the served version"),
            _ => format!("{name} {generation}"),
        }
    }

    fn named_generation(&self) -> Result<u64, String> {
        self.generation.ok_or_else(|| format!("name the generation to {}", action_name(self.action)))
    }

    /// Checks that the generation is served that the caller expects.
    fn check_expected(&self, record: &ModelRecord, observed: &Observed) -> Result<(), String> {
        let Some(expected) = self.expected else { return Ok(()) };

        // a command that is repeated finds its own result
        let own_result = self.promoted_generation(record).or(self.repeated_load(record, observed));
        let served = match served_generation(record, observed) {
            Some(served) if served == expected || Some(served) == own_result => return Ok(()),
            Some(served) => format!("generation {served}"),
            None => "none".to_owned(),
        };
        Err(format!("expected generation {expected}, but {served} is served: `assay models list` shows the changes"))
    }

    /// Returns the generation that a load names, if the record already has its result.
    fn repeated_load(&self, record: &ModelRecord, observed: &Observed) -> Option<u64> {
        let generation = self.generation?;
        if self.action != VersionAction::Load {
            return None;
        }
        if self.replaces && record.arriving_generation().or(record.promoted) != Some(generation) {
            return None;
        }

        let has_source = match record.source_of(generation) {
            Some(_) if self.source.is_configured() && record.unloaded.contains(&generation) => true,
            Some(loaded) => loaded.weights == self.source,
            None if record.unloaded.contains(&generation) => false,
            None => self.source.is_configured() && is_of_settings(record, observed, generation),
        };
        let has_digest = self.digest.is_none() || record.contents.iter().any(|known| known.generation == generation);
        if has_source && has_digest { Some(generation) } else { None }
    }

    fn load(&self, record: &mut ModelRecord, observed: &Observed) -> Result<u64, String> {
        let earlier_digest = self.earlier_digest(record, observed);
        if let Some(index) = record.unloaded.iter().position(|unloaded| Some(*unloaded) == self.generation)
            && (self.source.is_configured() || earlier_digest.is_none())
        {
            // the version of the replicas' settings, whose source they know
            return Ok(record.unloaded.remove(index));
        }

        if self.source.is_configured() {
            return Err("name the weights to load: a folder, or owner/name on the hub".to_owned());
        }
        self.source.check_length()?;
        if record.versions.len() >= MAX_VERSIONS {
            return Err(format!("{MAX_VERSIONS} versions are loaded: unload one first"));
        }

        let served = keep_serving(record, observed)?;
        let latest = latest_generation(record, observed).unwrap_or(served);
        let generation = self.generation.unwrap_or(latest.saturating_add(1));
        match record.source_of(generation) {
            Some(loaded) if loaded.weights == self.source => {}
            None if generation > latest || earlier_digest.is_some() => {
                expect_digest(record, generation, earlier_digest.filter(|_| generation <= latest).as_deref())?;
                record.add_version(VersionSource { generation, weights: self.source.clone() })
            }
            _ => {
                let advice = "leave it out to get the next number, and pin keys to that with `assay keys update`";
                return Err(format!(
                    "generation {generation} is or was used for other weights, or a greater one was: {advice}"
                ));
            }
        }
        Ok(generation)
    }

    /// Returns the digest of the generation to load, if replicas have held it and no longer do.
    fn earlier_digest(&self, record: &ModelRecord, observed: &Observed) -> Option<String> {
        let generation = self.generation?;
        let is_configured = is_of_settings(record, observed, generation) && !record.unloaded.contains(&generation);
        if is_configured || record.may_load(generation) || observed.versions.contains_key(&generation) {
            return None;
        }
        let content = record.contents.iter().find(|content| content.generation == generation);
        content.map(|content| &content.digest).or(self.pinned_digest.as_ref()).cloned()
    }
}

fn unload(record: &mut ModelRecord, observed: &Observed, generation: u64) -> Result<u64, String> {
    if served_generation(record, observed) == Some(generation) {
        return Err(format!("generation {generation} is served: promote another one first"));
    }

    let is_loaded = record.source_of(generation).is_some();
    if is_loaded || is_of_settings(record, observed, generation) || record.arriving_generation() == Some(generation) {
        remove_version(record, generation);
        end_provisional_promotion(record);
    } else if latest_generation(record, observed).is_none_or(|latest| generation > latest) {
        return Err(format!("no replica has generation {generation}"));
    }
    Ok(generation)
}

/// Returns the generation to serve: the promoted one, or without a promotion the one that gateways have chosen.
fn served_generation(record: &ModelRecord, observed: &Observed) -> Option<u64> {
    match (record.promoted, observed.served) {
        (Some(promoted), _) => Some(promoted),
        // this gateway has not followed the end of a failed replacement yet
        (None, Some(served)) if observed.is_unloading(record, served) => None,
        (None, served) => served,
    }
}

/// Promotes the served generation provisionally unless one is promoted, and returns it. Otherwise gateways could elect
/// a version that is only loaded.
fn keep_serving(record: &mut ModelRecord, observed: &Observed) -> Result<u64, String> {
    if record.promoted.is_none() {
        record.promoted = served_generation(record, observed).or(generation_with_other_files(record, observed));
        record.is_provisional = true;
    }
    record.promoted.ok_or_else(|| "no version is served yet: wait until a replica is ready".to_owned())
}

/// Lets gateways follow the replicas' settings again, if nothing is left of the loads that have made the promotion.
pub(crate) fn end_provisional_promotion(record: &mut ModelRecord) {
    if record.is_provisional && record.versions.is_empty() && record.replacement.is_none() && record.fallback.is_none()
    {
        record.promoted = None;
        record.is_provisional = false;
    }
}

/// Returns true if replicas have a generation from their settings. The record tells that while they sleep or restart.
fn is_of_settings(record: &ModelRecord, observed: &Observed, generation: u64) -> bool {
    if let Some(version) = observed.versions.get(&generation) {
        return !version.is_loaded_later;
    }
    let latest = record.contents.iter().rfind(|content| content.settings.is_some());
    latest.is_some_and(|content| content.generation == generation)
}

/// Lets gateways serve a generation that a replica has loaded, and remembers the served one for a rollback.
fn promote(record: &mut ModelRecord, observed: &Observed, generation: u64) -> Result<u64, String> {
    check_ready(record, observed, generation)?;
    let served = served_generation(record, observed);
    if served != Some(generation) {
        record.previous = served;
    }
    // with `min_generation`, clients can protect themselves from a lower generation, but not from a higher one
    if let Some(served) = served
        && served > generation
    {
        record.rolled_back.push(served);
    }
    record.is_provisional = false;
    serve(record, generation);
    Ok(generation)
}

/// Lets gateways serve the generation before the last promotion. That stays the same, so a second rollback changes
/// nothing.
fn roll_back(record: &mut ModelRecord, observed: &Observed) -> Result<u64, String> {
    let Some(generation) = record.previous else {
        return Err(
            "there is no earlier version to roll back to: none was served, or it was unloaded or replaced".to_owned()
        );
    };

    check_ready(record, observed, generation)?;
    if record.promoted != Some(generation) {
        record.rolled_back.extend(record.promoted);
    }
    serve(record, generation);
    Ok(generation)
}

fn serve(record: &mut ModelRecord, generation: u64) {
    if record.promoted != Some(generation) {
        record.fallback = None;
    }
    record.promoted = Some(generation);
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
    let replaced = keep_serving(record, observed)?;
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
    let fallback = match record.fallback.take() {
        _ if is_undo => None,
        // after several replacements during one sleep, only the first old version is known to work
        Some(first) if record.asleep => Some(first),
        _ => Some(record.source_of(replaced).cloned().unwrap_or(VersionSource::configured(replaced))),
    };

    remove_version(record, replaced);
    serve(record, generation);
    record.fallback = fallback;
}

/// Goes back to the version that the promoted one has replaced. The `idle` replicas, which do not serve the promoted
/// one, load it first. If no replica serves, all do.
pub(crate) fn undo_replacement(record: &mut ModelRecord, idle: Vec<String>, is_any_serving: bool) {
    let Some(replaced) = record.promoted else { return };
    let Some(fallback) = record.fallback.take() else { return };
    let generation = fallback.generation;
    record.unloaded.retain(|unloaded| *unloaded != generation);
    if !fallback.weights.is_configured() {
        record.add_version(fallback);
    }

    record.replacement = Some(VersionReplacement { generation, replaced, replicas: idle, is_undo: true });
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

    if record.previous == Some(generation) {
        record.previous = None;
    }
    record.rolled_back.retain(|rolled_back| *rolled_back != generation);
    record.replacement.take_if(|replacement| replacement.generation == generation);
}

/// Returns a generation that has served, and that replicas refuse now: the files of their settings were overwritten.
fn generation_with_other_files(record: &ModelRecord, observed: &Observed) -> Option<u64> {
    for content in &record.contents {
        if let Some(held) = observed.versions.get(&content.generation)
            && !held.is_loaded_later
            && !held.problems.is_empty()
        {
            return Some(content.generation);
        }
    }
    None
}

/// Returns the greatest generation that was ever used, as far as it is known.
fn latest_generation(record: &ModelRecord, observed: &Observed) -> Option<u64> {
    let loaded = record.versions.iter().map(|version| version.generation);
    let named = [record.latest, record.promoted, record.previous].into_iter().flatten();
    let others = record.unloaded.iter().chain(observed.versions.keys()).copied();
    loaded.chain(named).chain(others).max()
}

/// Adds a change to the record's history.
pub fn add_to_history(record: &mut ModelRecord, change: ModelChange) {
    let excess = (record.changes.len() + 1).saturating_sub(MAX_HISTORY_ENTRIES);
    record.changes.drain(..excess);
    record.changes.push(change);
}

#[cfg(test)]
mod tests;
