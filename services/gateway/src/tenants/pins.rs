//! Ties keys that are pinned to a generation to the weights that they get first.
//!
//! A number can come to stand for other weights: after a restart of `assay up`, after etcd has lost its data, or if
//! replicas get another model and keep their generation. So each gateway knows all pins, writes them to the registry
//! whenever that lacks them, and keeps them in a file beside the keys, with a line of JSON for each.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use discovery::{Change, Event, Incarnation, InvalidKey, Key, Member, Registry};
use parking_lot::Mutex;
use proto::v1::ProblemCode as Code;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::key_set::{ApiKey, ServedWeights};
use crate::error::StartError;
use crate::problem::Problem;

/// The weights that pinned keys have got.
pub(super) struct GenerationPins {
    /// None if the keys are in the registry.
    path: Option<PathBuf>,
    registry: Registry,
    pins: Mutex<Vec<GenerationPin>>,
    /// True once the pins of the registry are known.
    is_loaded: AtomicBool,
}

#[derive(Clone, Deserialize, Serialize)]
struct GenerationPin {
    key: String,
    model: String,
    generation: u64,
    fingerprint: String,
    /// The digest of the files, if replicas tell it. Unlike the fingerprint, it stays on another device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    digest: Option<String>,
}

const REGISTRY_PINS: &str = "tenants/pins";
/// Interval at which pins that the registry lacks are written to it.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

// === impl GenerationPins ===

impl GenerationPins {
    /// Reads the pins beside a file of keys.
    pub(super) fn open(key_file: Option<&Path>, registry: Registry) -> Result<Self, StartError> {
        let path = key_file.map(|file| file.with_added_extension("pins"));
        let pins = match &path {
            Some(path) => read_pins(path).map_err(|error| StartError::Pins { path: path.clone(), error })?,
            None => Vec::new(),
        };
        let is_loaded = AtomicBool::new(!registry.is_durable());
        Ok(Self { path, registry, pins: Mutex::new(pins), is_loaded })
    }

    /// Rejects other weights than those that a key has got before. `served` must have the key's generation.
    pub(super) fn check(&self, key: &ApiKey, model: &str, served: ServedWeights<'_>) -> Result<(), Problem> {
        let (Some(generation), None) = (key.policy.generation, &key.policy.fingerprint) else { return Ok(()) };
        if !self.is_loaded.load(Ordering::Acquire) {
            return Err(Problem::new(Code::Unavailable, "the pins of keys are not loaded from the registry yet"));
        }

        let id = key.id.as_str();
        let mut pins = self.pins.lock();
        if let Some(pin) = pins.iter().find(|pin| pin.is_for(id, model, generation)) {
            return pin.check(served);
        }

        let pin = GenerationPin {
            key: id.to_owned(),
            model: model.to_owned(),
            generation,
            fingerprint: served.fingerprint.to_owned(),
            digest: served.digest().map(str::to_owned),
        };
        self.write_to_file(&pin)?;
        pins.push(pin);
        Ok(())
    }

    /// Returns true if a key has got these weights under its generation, or false if it has got others. Returns None if it
    /// has not used the model. Unlike [`Self::check`], it records nothing.
    pub(super) fn has_got(&self, key: &ApiKey, model: &str, served: ServedWeights<'_>) -> Option<bool> {
        let (Some(generation), None) = (key.policy.generation, &key.policy.fingerprint) else { return None };
        let pins = self.pins.lock();
        Some(pins.iter().find(|pin| pin.is_for(key.id.as_str(), model, generation))?.check(served).is_ok())
    }

    /// Returns the digest in the last pin to a generation of a model.
    pub(super) fn digest(&self, model: &str, generation: u64) -> Option<String> {
        let pins = self.pins.lock();
        pins.iter()
            .rev()
            .filter(|pin| pin.model == model && pin.generation == generation)
            .find_map(|pin| pin.digest.clone())
    }

    /// Blocks once for each key. Fails if nothing else would keep the pin over a restart.
    fn write_to_file(&self, pin: &GenerationPin) -> Result<(), Problem> {
        let Some(path) = &self.path else { return Ok(()) };
        let Err(error) = append_pin(path, pin) else { return Ok(()) };

        let message = format!(
            "cannot store the weights of the key {} beside the keys file ({error}): a new registry numbers generations \
             anew, so pin the key to a fingerprint",
            pin.key
        );
        if !self.registry.is_durable() {
            return Err(Problem::new(Code::Forbidden, message));
        }
        tracing::warn!("{message}");
        Ok(())
    }
}

// === the registry ===

impl GenerationPins {
    /// Learns the pins of other gateways, and writes those that the registry lacks. Runs until it is dropped.
    pub(super) async fn share(self: Arc<Self>) -> Result<(), InvalidKey> {
        let mut watch = self.registry.watch(&Key::new(REGISTRY_PINS)?.below());
        let mut stored = BTreeSet::new();
        loop {
            tokio::select! {
                event = watch.next() => self.follow(event, &mut stored),
                () = sleep(WRITE_INTERVAL) => self.write_missing(&stored).await,
            }
        }
    }

    fn follow(&self, event: Event, stored: &mut BTreeSet<Key>) {
        match event {
            Event::Reset(members) => {
                members.iter().for_each(|member| self.learn(member));
                *stored = members.into_iter().map(|member| member.key).collect();
                self.is_loaded.store(true, Ordering::Release);
            }
            Event::Add(member) => {
                self.learn(&member);
                stored.insert(member.key);
            }
            Event::Remove(key) => {
                stored.remove(&key);
            }
        }
    }

    fn learn(&self, member: &Member) {
        let Ok(pin) = serde_json::from_slice::<GenerationPin>(&member.value) else {
            return tracing::warn!(place = %member.key, "invalid pin in the registry");
        };
        let mut pins = self.pins.lock();
        if !pins.iter().any(|known| known.is_for(&pin.key, &pin.model, pin.generation)) {
            pins.push(pin);
        }
    }

    async fn write_missing(&self, stored: &BTreeSet<Key>) {
        let pins = self.pins.lock().clone();
        for pin in pins {
            if let Ok(key) = pin.registry_key()
                && !stored.contains(&key)
                && let Ok(value) = serde_json::to_vec(&pin)
            {
                let create = [Change { key, expected_revision: 0, value: Some(value) }];
                if self.registry.change(&create, Incarnation::random()).await.is_err() {
                    return;
                }
            }
        }
    }
}

// === impl GenerationPin ===

impl GenerationPin {
    fn is_for(&self, key: &str, model: &str, generation: u64) -> bool {
        self.key == key && self.model == model && self.generation == generation
    }

    fn registry_key(&self) -> Result<Key, InvalidKey> {
        let model = protocol::registry::escape(&self.model);
        Key::new(format!("{REGISTRY_PINS}/{}/{model}/{}", self.key, self.generation))
    }

    fn check(&self, served: ServedWeights<'_>) -> Result<(), Problem> {
        let has_same_files = self.digest.is_some() && self.digest.as_deref() == served.digest();
        if has_same_files || served.has_fingerprint(&self.fingerprint) {
            return Ok(());
        }

        let message = format!(
            "the key {} is pinned to generation {}, which had the fingerprint {} and now has {}: serve those weights \
             again, or pin the key to a fingerprint",
            self.key, self.generation, self.fingerprint, served.fingerprint
        );
        Err(Problem::new(Code::OtherWeights, message))
    }
}

fn read_pins(path: &Path) -> io::Result<Vec<GenerationPin>> {
    match fs::read(path) {
        Ok(bytes) => Ok(serde_json::Deserializer::from_slice(&bytes).into_iter().collect::<Result<_, _>>()?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn append_pin(path: &Path, pin: &GenerationPin) -> io::Result<()> {
    let line = serde_json::to_string(pin)? + "\n";
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    file.write_all(line.as_bytes())?;
    file.sync_data()
}
