//! Versions of the inner protocol (`proto/assay/shard/v1`) and their negotiation.

/// A range of supported versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    /// The lowest version.
    pub lowest: u32,
    /// The highest version.
    pub highest: u32,
}

/// The error for two sides without a common version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "no common version of the inner protocol: {} to {} here, {} to {} there",
    ours.lowest, ours.highest, theirs.lowest, theirs.highest
)]
pub struct NoCommonVersion {
    /// Versions that this side supports.
    pub ours: Versions,
    /// Versions that the other side supports.
    pub theirs: Versions,
}

// === impl Versions ===

impl Versions {
    /// Versions that this build supports.
    pub const CURRENT: Self = Self { lowest: 2, highest: 2 };

    /// Returns true if the version is in the range.
    pub fn contains(self, version: u32) -> bool {
        (self.lowest..=self.highest).contains(&version)
    }

    /// Returns the highest version that both sides support.
    ///
    /// # Errors
    /// [`NoCommonVersion`] if there is none. Version 0 does not exist.
    pub fn common(self, theirs: Self) -> Result<u32, NoCommonVersion> {
        let version = self.highest.min(theirs.highest);
        let lowest = self.lowest.max(theirs.lowest).max(1);
        if version < lowest {
            return Err(NoCommonVersion { ours: self, theirs });
        }
        Ok(version)
    }
}

#[cfg(test)]
mod tests;
