//! Limits the folders and the owners on the hub from which versions may be loaded.

use std::path::{Component, Path};

use checkpoint::HUB_PREFIX;

use crate::error::{Error, Result};

/// The places that versions may come from. Without any, all are permitted.
#[derive(Debug, Clone, Default)]
pub struct PermittedSources(Vec<String>);

// === impl PermittedSources ===

impl PermittedSources {
    /// Parses the entries of the setting: absolute folders, and `hf://OWNER`.
    ///
    /// # Errors
    /// If an entry is neither.
    pub fn new(entries: &[String]) -> Result<Self> {
        let is_valid = |entry: &str| match entry.strip_prefix(HUB_PREFIX) {
            Some(owner) => !owner.is_empty() && !owner.contains('/'),
            None => Path::new(entry).is_absolute(),
        };
        if let Some(entry) = entries.iter().find(|entry| !is_valid(entry)) {
            let expected = format!("expected an absolute folder or {HUB_PREFIX}OWNER");
            return Err(Error::Settings(format!("permitted_sources has {entry:?}: {expected}")));
        }
        Ok(Self(entries.to_vec()))
    }

    /// Checks a folder or `owner/name`. The error is the same whether or not the source exists.
    pub(crate) fn check(&self, source: &str) -> Result<()> {
        if self.0.is_empty() || self.0.iter().any(|entry| permits(entry, source)) {
            return Ok(());
        }
        Err(Error::Settings(format!(
            "{source:?} is not among the permitted_sources of the replica ({}): put the weights there",
            self.0.join(", ")
        )))
    }
}

fn permits(entry: &str, source: &str) -> bool {
    let path = Path::new(source);
    if let Some(owner) = entry.strip_prefix(HUB_PREFIX) {
        let repo = checkpoint::without_revision(source).trim_start_matches(HUB_PREFIX);
        let has_owner = repo.split_once('/').is_some_and(|(first, name)| first == owner && !name.contains('/'));
        // a folder of this name would be read instead
        return has_owner && !path.exists();
    }

    // Links are followed. A missing source is judged by the folder above it, so that a typing error gets its own message.
    let existing = path.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    let goes_up = path.components().any(|component| component == Component::ParentDir);
    let folder = Path::new(entry).canonicalize().ok();
    !goes_up && existing.zip(folder).is_some_and(|(existing, folder)| existing.starts_with(folder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_must_be_below_a_folder_or_belong_to_an_owner() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name).display().to_string();
        for folder in ["models/a", "models-old"] {
            std::fs::create_dir_all(path(folder)).unwrap();
        }
        std::os::unix::fs::symlink(path("models-old"), path("models/link")).unwrap();
        let permitted = PermittedSources::new(&[path("models"), "hf://team".to_owned()]).unwrap();

        for source in [&path("models/a"), &path("models/typo"), "team/model", "hf://team/model"] {
            assert!(permitted.check(source).is_ok(), "{source}");
        }
        for source in [&path("models-old"), &path("models/link"), &path("models/../models-old"), "teams/model", "team"]
        {
            assert!(permitted.check(source).is_err(), "{source}");
            assert!(PermittedSources::default().check(source).is_ok());
        }
        for entry in ["models", "hf://", "hf://team/model"] {
            assert!(PermittedSources::new(&[entry.to_owned()]).is_err(), "{entry}");
        }
    }
}
