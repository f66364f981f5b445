//! The description of a model that a process holds, and the access to the files of its versions.

use std::ops::Range;
use std::sync::Arc;

use generations::{WeightsContent, WeightsSource};
use proto::shard::v1::ServedEncoding;
use runtime::server::ConnectionLimits;

use crate::worker::{WorkerOptions, max_message_bytes};

/// A model whose versions a process holds.
pub struct HostedModel {
    /// The options that all versions share.
    pub options: HostOptions,
    /// The version of the settings; None if it is unloaded, or if its files cannot be opened.
    pub configured: Option<WorkerOptions>,
    /// The files of all versions.
    pub files: Arc<dyn VersionFiles>,
}

/// The options that all versions of a model share. They do not depend on its files.
#[derive(Debug, Clone)]
pub struct HostOptions {
    /// The name of the model that clients use.
    pub model: String,
    /// The name of the replica in the settings.
    pub replica: String,
    /// The generation of the settings.
    pub generation: u64,
    /// The model, adapter and revision that the settings name.
    pub settings: String,
    /// The digest of those weights, if they were read at the start.
    pub digest: Option<String>,
    /// The ranks of this process.
    pub ranks: Range<usize>,
    /// Total number of ranks of the replica.
    pub world_size: usize,
    /// Maximum number of tokens in a step.
    pub step_tokens: usize,
    /// Maximum number of values per conversation.
    pub outputs: usize,
    /// The address under which others reach the workers; None for the address they listen on.
    pub advertise: Option<String>,
    /// The limits of incoming connections.
    pub connections: ConnectionLimits,
}

/// The digests of the files at a source.
pub struct SourceDigests {
    /// The digest of every byte.
    pub full: String,
    /// Their sampled digest, which records of 0.3.0 have.
    pub sampled: String,
}

/// Reads the files of versions. All methods may block. A source without model and adapter is that of the settings.
pub trait VersionFiles: Send + Sync {
    /// Finds the files of a version and returns the options of its worker. `content` is known after its first load.
    ///
    /// # Errors
    /// The reason why it cannot be loaded, for people.
    fn open(&self, source: &WeightsSource, content: Option<&WeightsContent>) -> Result<WorkerOptions, String>;

    /// Plans the place of an opened version's weights, by the memory that is free now.
    ///
    /// # Errors
    /// The reason why they do not fit, for people.
    fn place(&self, _options: &mut WorkerOptions) -> Result<(), String> {
        Ok(())
    }

    /// Returns the digests of the files at a source; None if weights would have to be downloaded.
    ///
    /// # Errors
    /// The reason why they cannot be read, for people.
    fn digests(&self, source: &WeightsSource) -> Result<Option<SourceDigests>, String>;

    /// Returns the source of the base that an adapter names, if this machine has it. It is empty for that of the settings.
    fn base_of(&self, _adapter: &str) -> Option<String> {
        None
    }

    /// Returns the encoding of the gateways, if the record should keep it for the next start of the process.
    fn encoding_to_record(&self) -> Option<ServedEncoding>;
}

// === impl HostOptions ===

impl HostOptions {
    /// Returns the weights that the settings name.
    pub fn configured_content(&self) -> WeightsContent {
        WeightsContent {
            generation: self.generation,
            digest: self.digest.clone().unwrap_or_default(),
            commit: None,
            settings: Some(self.settings.clone()),
        }
    }

    pub(super) fn max_message_bytes(&self) -> usize {
        max_message_bytes(self.world_size, self.outputs, self.step_tokens)
    }
}
