//! The record of a model, as the rules and the services use it. `stored.rs` has its form in the registry.

use dispatch::ExpectedGenerations;
use proto::shard::v1::{ModelChange, ServedEncoding, VersionReplacement};
use proto::v1::InspectWeightsResponse;

/// The weights that the replicas of a model hold, and those that gateways serve.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ModelRecord {
    /// The name of the model that clients use; None if the registry has no record.
    pub model: Option<String>,
    /// The versions that replicas hold in addition to that of their settings, ordered by generation.
    pub versions: Vec<VersionSource>,
    /// The generations of the replicas' settings that they do not load.
    pub unloaded: Vec<u64>,
    /// The greatest generation that was ever used. A generation stands for the same weights forever.
    pub latest: Option<u64>,
    /// True if replicas hold no weights until they are woken.
    pub asleep: bool,

    /// The generation that gateways serve; None for the one with the most replicas.
    pub promoted: Option<u64>,
    /// True if nobody has asked for the promotion: a load has made it, and it ends with the loaded versions.
    pub is_provisional: bool,
    /// The generation that was served before the last promotion. A rollback leaves it as it is.
    pub previous: Option<u64>,
    /// The loaded generations that were served until a rollback, or until a lower generation was promoted.
    pub rolled_back: Vec<u64>,

    /// The replacement of a version by another one, replica by replica.
    pub replacement: Option<VersionReplacement>,
    /// The version that the promoted one has replaced. Replicas go back to it if one cannot load the promoted one.
    pub fallback: Option<VersionSource>,

    /// The files of the generations. The first replica that opens one adds it.
    pub contents: Vec<WeightsContent>,
    /// The weights that the replicas' settings named at the last promotion.
    pub configured_at_promotion: Vec<WeightsContent>,
    /// The ways in which gateways encode conversations, for replicas whose settings name files that are gone or changed.
    pub encodings: Vec<ServedEncoding>,
    /// The questions of gateways about the files at a source.
    pub inspections: Vec<SourceInspection>,
    /// The last changes, the oldest first.
    pub changes: Vec<ModelChange>,
}

/// A generation, and the origin of its weights.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionSource {
    /// The generation.
    pub generation: u64,
    /// The origin of its weights.
    pub weights: WeightsSource,
}

/// The origin of weights. The default is the version of the replicas' settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WeightsSource {
    /// A folder on the machines of the replicas, or owner/name on the hub; None for the model of the settings.
    pub model: Option<String>,
    /// A LoRA adapter for the model.
    pub adapter: Option<String>,
}

/// The files that a generation stands for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WeightsContent {
    /// The generation.
    pub generation: u64,
    /// The digest of the checkpoint and its adapter.
    pub digest: String,
    /// The commit of a model on the hub.
    pub commit: Option<String>,
    /// The model, adapter and revision of the settings that it holds for; None for a version that was loaded later.
    pub settings: Option<String>,
}

/// A question for the digest of the files at a source.
#[derive(Debug, Clone, PartialEq)]
pub struct SourceInspection {
    /// A random number that identifies the question.
    pub id: u64,
    /// The files.
    pub source: WeightsSource,
    /// True if only the base of the adapter is wanted.
    pub wants_base: bool,
    /// The first answer of a replica.
    pub answer: Option<InspectWeightsResponse>,
}

/// Maximum length of a source in bytes.
const MAX_SOURCE_BYTES: usize = 512;

// === impl ModelRecord ===

impl ModelRecord {
    /// Returns the source of a generation that replicas hold in addition to that of their settings.
    pub fn source_of(&self, generation: u64) -> Option<&VersionSource> {
        self.versions.iter().find(|source| source.generation == generation)
    }

    /// Returns true if a generation is loaded, or is loaded again if a replacement fails.
    pub fn may_load(&self, generation: u64) -> bool {
        self.versions.iter().chain(&self.fallback).any(|source| source.generation == generation)
    }

    /// Returns true if replicas hold a generation when they are awake, as far as the record tells.
    pub fn expects(&self, generation: u64) -> bool {
        self.may_load(generation) || self.expected_generations().by_settings.contains(&generation)
    }

    /// Returns those generations, without the one that replicas hold only if a replacement fails.
    pub fn expected_generations(&self) -> ExpectedGenerations {
        let configured =
            self.contents.iter().filter(|content| content.settings.is_some()).map(|content| content.generation);
        ExpectedGenerations {
            by_commands: self.versions.iter().map(|source| source.generation).collect(),
            by_settings: configured.filter(|generation| !self.unloaded.contains(generation)).collect(),
        }
    }

    /// Returns the new generation of the replacement that is under way.
    pub(crate) fn arriving_generation(&self) -> Option<u64> {
        self.replacement.as_ref().map(|replacement| replacement.generation)
    }

    pub(crate) fn add_version(&mut self, source: VersionSource) {
        self.versions.push(source);
        self.versions.sort_by_key(|version| version.generation);
    }
}

// === impl VersionSource ===

impl VersionSource {
    /// Returns the version of the replicas' settings, which have this generation.
    pub fn configured(generation: u64) -> Self {
        Self { generation, weights: WeightsSource::default() }
    }
}

// === impl WeightsSource ===

impl WeightsSource {
    /// Returns true if it names no files, and so stands for the version of the replicas' settings.
    pub fn is_configured(&self) -> bool {
        self.model.is_none() && self.adapter.is_none()
    }

    /// Iterates over the folders and the names on the hub that it has.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.model.iter().chain(&self.adapter)
    }

    /// Checks that it fits into a record, whose size the registry limits.
    ///
    /// # Errors
    /// The limit, for people.
    pub fn check_length(&self) -> Result<(), String> {
        if self.names().any(|name| name.len() > MAX_SOURCE_BYTES) {
            return Err(format!("a source must not exceed {MAX_SOURCE_BYTES} bytes"));
        }
        Ok(())
    }
}
