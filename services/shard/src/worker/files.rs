//! The files of a version, and the names by which other workers compare them with their own.

use std::path::Path;

use checkpoint::{FileChecksum, FileStamps};
use proto::shard::v1::RankFiles;
use protocol::Fingerprints;

/// The files of a version when it was opened.
#[derive(Debug, Clone, Default)]
pub struct OpenedFiles {
    /// The digest of the checkpoint and its adapter.
    pub digest: String,
    /// The commit of a model on the hub.
    pub commit: Option<String>,
    /// The digest of the version's own config, tokenizer and chat template.
    pub text_digest: String,
    /// The state of the files. The weights are used only if it is the same after they were loaded.
    pub stamps: FileStamps,
    /// The checksum of each file. The weights of the version itself come first.
    pub checksums: Vec<FileChecksum>,
    /// The identity that the version has in releases that sample the weights.
    pub sampled: Option<ReplicaIdentity>,
}

/// The digest and the fingerprints of a replica.
#[derive(Debug, Clone)]
pub struct ReplicaIdentity {
    /// The digest of the files that its generation stands for.
    pub digest: String,
    /// The fingerprint of all of its scores together.
    pub replica: String,
    /// The fingerprints of the model and of each named adapter.
    pub fingerprints: Fingerprints,
}

/// Maximum number of checksums in the record of a rank, whose size is limited.
const MAX_CHECKSUMS: usize = 512;

// === impl OpenedFiles ===

impl OpenedFiles {
    /// Returns the files as the record of a rank describes them.
    pub(super) fn to_record(&self) -> RankFiles {
        let checksums = self.checksums.iter().take(MAX_CHECKSUMS).map(|file| file.checksum).collect();
        let sampled_digest = self.sampled.as_ref().map(|sampled| sampled.digest.clone());
        RankFiles { digest: self.digest.clone(), checksums, sampled_digest }
    }

    /// Returns the first file of which another worker has no equal copy; None if that has not read its files.
    pub(crate) fn first_difference(&self, other: &RankFiles) -> Option<&Path> {
        if other.checksums.is_empty() {
            return None;
        }
        let file = self.checksums.iter().take(MAX_CHECKSUMS).find(|file| !other.checksums.contains(&file.checksum))?;
        Some(&file.path)
    }
}
