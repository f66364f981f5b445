//! Loads keys from a file, which is read again when it changes, or from the registry.
//!
//! An invalid file is an error at startup. Later, the last valid keys stay in force, and the log and a metric report
//! the problem.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use discovery::{Event, Key as RegistryKey, Member, Registry};
use runtime::config;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::key::KeyId;
use super::policy::{KeyFile, KeyPolicy, Policy};
use crate::metrics;

/// The current keys.
#[derive(Default)]
pub(super) struct Keys(RwLock<Option<Arc<Policy>>>);

/// A file of keys, as last read.
pub(super) struct KeyFileSource {
    path: PathBuf,
    /// The content, or the error.
    seen: Result<String, String>,
}

/// The keys in the registry.
#[derive(Default)]
struct Written {
    good: BTreeMap<KeyId, KeyPolicy>,
    broken: HashSet<RegistryKey>,
}

/// Folder of the registry that holds the keys: a [`KeyPolicy`] in JSON under the id of each.
pub const REGISTRY_KEYS: &str = "tenants/keys";
/// Interval between checks of the file. Kubernetes changes it by a link to another folder, so only its content shows a
/// change.
const LOOK: Duration = Duration::from_secs(2);

// === impl Keys ===

impl Keys {
    /// Returns the keys, or `None` until the registry has listed them.
    pub(super) fn now(&self) -> Option<Arc<Policy>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the keys. `broken` is the number of entries that cannot be read.
    fn replace(&self, policy: Policy, broken: usize) {
        metrics::keys(policy.len(), broken);
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(policy));
    }
}

// === impl KeyFileSource ===

impl KeyFileSource {
    /// Reads the keys of a file.
    ///
    /// # Errors
    /// If the file cannot be read or is invalid.
    pub(super) fn open(path: &Path, keys: &Keys) -> Result<Self, config::Error> {
        let text = config::read(path)?;
        keys.replace(parse(path, &text)?, 0);
        Ok(Self { path: path.to_owned(), seen: Ok(text) })
    }

    /// Reads the file again when it changes. Never returns.
    pub(super) async fn follow(mut self, keys: Arc<Keys>) {
        loop {
            sleep(LOOK).await;
            let path = self.path.clone();
            let found = spawn_blocking(move || config::read(&path).map_err(|error| error.to_string()));
            // the read has panicked
            let Ok(found) = found.await else { continue };
            if found == self.seen {
                continue;
            }
            let parsed = |text: &String| parse(&self.path, text).map_err(|error| error.to_string());
            match found.as_ref().map_err(Clone::clone).and_then(parsed) {
                Ok(policy) => {
                    tracing::info!(keys = policy.len(), "the keys have changed");
                    keys.replace(policy, 0);
                }
                Err(problem) => {
                    tracing::error!(problem, "the keys file is invalid, the last valid keys stay in force");
                    metrics::keys(keys.now().map_or(0, |policy| policy.len()), 1);
                }
            }
            self.seen = found;
        }
    }
}

/// Parses a file of keys. A file without keys is an error, as it was probably emptied by accident, such as by a full
/// disk. To accept no key at all, it has to contain `[keys]` alone.
fn parse(path: &Path, text: &str) -> Result<Policy, config::Error> {
    #[derive(Deserialize)]
    struct KeysTable {
        keys: Option<IgnoredAny>,
    }
    let keys = config::parse::<KeyFile>(path, text)?.keys;
    if config::parse::<KeysTable>(path, text)?.keys.is_none() {
        let reason = "the file has no keys: create one with `assay keys create`, or write only the line [keys] to \
            refuse all calls";
        return Err(config::Error::Content {
            path: path.to_owned(),
            line: 1,
            key: String::new(),
            reason: reason.to_owned(),
        });
    }
    if keys.is_empty() {
        tracing::warn!(path = %path.display(), "the keys file lists no keys: all calls are refused");
    }
    Ok(Policy::new(keys))
}

// === the registry ===

/// Follows the keys in the registry. Never returns.
pub(super) async fn follow(registry: Registry, keys: Arc<Keys>) {
    let folder = match RegistryKey::new(REGISTRY_KEYS) {
        Ok(folder) => folder,
        Err(error) => return tracing::error!(%error, "invalid registry folder for keys"),
    };
    let (mut watch, mut written) = (registry.watch(&folder.below()), Written::default());
    loop {
        match watch.next().await {
            Event::Reset(members) => {
                let there: BTreeSet<KeyId> = members.iter().filter_map(|member| id_of(&member.key)).collect();
                written.good.retain(|id, _| there.contains(id));
                written.broken.clear();
                members.iter().for_each(|member| written.add(member));
            }
            Event::Add(member) => written.add(&member),
            Event::Remove(place) => written.remove(&place),
        }
        keys.replace(Policy::new(written.good.clone()), written.broken.len());
    }
}

// === impl Written ===

impl Written {
    /// Adds or replaces a key. If it cannot be parsed, its previous policy stays in force.
    fn add(&mut self, Member { key: place, value, .. }: &Member) {
        let Some(id) = id_of(place) else {
            return tracing::warn!(%place, "invalid key id in the registry");
        };
        match serde_json::from_slice(value) {
            Ok(policy) => {
                self.broken.remove(place);
                self.good.insert(id, policy);
            }
            Err(error) => {
                tracing::error!(%place, %error, "invalid key in the registry, its previous policy stays in force");
                self.broken.insert(place.clone());
            }
        }
    }

    fn remove(&mut self, place: &RegistryKey) {
        self.broken.remove(place);
        if let Some(id) = id_of(place) {
            self.good.remove(&id);
        }
    }
}

fn id_of(place: &RegistryKey) -> Option<KeyId> {
    place.as_str().strip_prefix(REGISTRY_KEYS)?.strip_prefix('/')?.parse().ok()
}
