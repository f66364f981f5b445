//! The part of a version that stays through a sleep: everything that was computed from its files, but no weights.

use std::collections::BTreeMap;
use std::sync::Arc;

use generations::{VersionSource, WantedVersions};
use parking_lot::Mutex;

use crate::worker::{References, WorkerOptions};

/// A version whose files were opened.
#[derive(Clone)]
pub(super) struct OpenedVersion {
    pub(super) options: WorkerOptions,
    pub(super) references: Arc<References>,
}

/// The versions that were loaded after the start and have stopped, by generation.
#[derive(Clone, Default)]
pub(super) struct StoppedVersions(Arc<Mutex<BTreeMap<u64, (VersionSource, OpenedVersion)>>>);

// === impl OpenedVersion ===

impl OpenedVersion {
    pub(super) fn new(options: WorkerOptions) -> Self {
        Self { options, references: Arc::default() }
    }

    /// Returns true if its files are as they were when it was opened.
    pub(super) fn is_unchanged(&self) -> bool {
        self.options.files.stamps.check_unchanged().is_ok()
    }
}

// === impl StoppedVersions ===

impl StoppedVersions {
    pub(super) fn insert(&self, source: &VersionSource, version: OpenedVersion) {
        self.0.lock().insert(source.generation, (source.clone(), version));
    }

    /// Removes a version, so that its files are opened anew if it fails to load.
    pub(super) fn take(&self, source: &VersionSource) -> Option<OpenedVersion> {
        let (stopped_source, version) = self.0.lock().remove(&source.generation)?;
        (stopped_source == *source).then_some(version)
    }

    /// Forgets all versions but these.
    pub(super) fn retain(&self, wanted: &WantedVersions) {
        self.0.lock().retain(|generation, _| wanted.contains_key(generation));
    }
}
