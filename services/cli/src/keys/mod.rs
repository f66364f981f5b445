//! `assay keys`: manages the API keys of gateways, in a file or in the registry.

pub(crate) mod args;
mod file;
mod registry;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use gateway::tenants::{KeyFile, KeyId, KeyPolicy, Moment, NewKey, Replaced, current_time};

use self::args::{KeyStoreArgs, KeyTerms, Keys, KeysCommand};
use crate::screen::{self, shown, table};
use crate::settings::{GatewaySettings, RegistrySettings};

/// The store of the keys.
enum KeyStore {
    File(std::path::PathBuf),
    Registry(Box<RegistrySettings>),
}

/// Runs the command.
pub(crate) fn run(args: &Keys) -> Result<ExitCode> {
    let output = match &args.command {
        KeysCommand::Create { place, key } => create(&KeyStore::of(place)?, key)?,
        KeysCommand::List { place, json } => list(KeyStore::of(place)?.read()?, *json)?,
        KeysCommand::Rotate { place, id, overlap } => rotate(&KeyStore::of(place)?, id, *overlap)?,
        KeysCommand::Revoke { place, ids } => revoke(&KeyStore::of(place)?, ids)?,
    };
    screen::print(&output)?;
    Ok(ExitCode::SUCCESS)
}

fn create(place: &KeyStore, terms: &KeyTerms) -> Result<String> {
    let new = NewKey::random(terms.id.clone())?;
    let policy = KeyPolicy {
        tenant: terms.tenant.clone(),
        sha256: new.sha256,
        replaced: None,
        expires: terms.expires,
        models: terms.models(),
        share: terms.share,
        conversations_per_second: terms.conversations_per_second,
        tokens_per_minute: terms.tokens_per_minute,
        tokens_in_flight: terms.tokens_in_flight,
        budget: terms.budget,
        sees_all: terms.sees_all,
        manages_models: terms.manages_models,
        fingerprint: terms.fingerprint.clone(),
        generation: terms.generation,
    };
    place.change(&new.id, |before| {
        ensure!(before.is_none(), "the key {} already exists: rotate it, or give another --id", new.id);
        Ok(Some(policy.clone()))
    })?;
    Ok(new.text + "\n")
}

fn rotate(place: &KeyStore, id: &KeyId, overlap: Duration) -> Result<String> {
    let new = NewKey::random(Some(id.clone()))?;
    keep_earlier(place, id, overlap)?;
    place.change(id, |before| {
        let before = before.with_context(|| format!("there is no key {id}"))?;
        let until = current_time() + overlap;
        let replaced = (!overlap.is_zero()).then_some(Replaced { sha256: before.sha256, until });
        Ok(Some(KeyPolicy { sha256: new.sha256, replaced, ..before }))
    })?;
    Ok(new.text + "\n")
}

/// Moves the last replaced secret of a key to an entry of its own while it is valid, because a key has room for only
/// one. Removes expired entries; with an overlap of zero, all of them.
fn keep_earlier(place: &KeyStore, id: &KeyId, overlap: Duration) -> Result<()> {
    let (file, now) = (place.read()?, current_time());
    let Some(key) = file.keys.get(id) else { return Ok(()) };
    let is_over = |end: Option<Moment>| overlap.is_zero() || end.is_some_and(|end| end <= now);
    let earlier = file.keys.iter().filter(|(other, _)| other.is_earlier_of() == Some(id.as_str()));
    for (other, _) in earlier.filter(|(_, policy)| is_over(policy.expires)) {
        place.change(other, |_| Ok(None))?;
    }
    let Some(Replaced { sha256, until }) = key.replaced.clone().filter(|replaced| !is_over(Some(replaced.until)))
    else {
        return Ok(());
    };
    let is_free = |id: &Result<KeyId, String>| !id.as_ref().is_ok_and(|id| file.keys.contains_key(id));
    let free = (1..).map(|number| id.earlier(number)).find(is_free);
    let too_long =
        || format!("the id {id} is too long to keep a second replaced secret: the first is valid until {until}");
    let free = free.and_then(Result::ok).with_context(too_long)?;
    let expires = Some(key.expires.map_or(until, |end| end.min(until)));
    let earlier = KeyPolicy { sha256, expires, replaced: None, ..key.clone() };
    place.change(&free, |_| Ok(Some(earlier.clone())))
}

fn revoke(place: &KeyStore, ids: &[KeyId]) -> Result<String> {
    for id in ids {
        // remove earlier secrets first: without the key, each would become a key of its own
        keep_earlier(place, id, Duration::ZERO)?;
        place.change(id, |before| match before {
            Some(_) => Ok(None),
            None => bail!("there is no key {id}"),
        })?;
    }
    Ok(String::new())
}

fn list(mut found: KeyFile, json: bool) -> Result<String> {
    found.take_earlier();
    if json {
        return Ok(serde_json::to_string_pretty(&found)? + "\n");
    }
    let mut table = table(&["KEY", "TENANT", "SHARE", "LIMITS", "MODELS", "PINNED TO", "EXPIRES"], &[2]);
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    for (id, key) in &found.keys {
        let models = key.models.as_ref().map(|models| models.iter().cloned().collect::<Vec<_>>().join(","));
        let generation = key.generation.map(|generation| format!("generation {generation}"));
        let pins: Vec<_> = generation.into_iter().chain(key.fingerprint.as_ref().map(ToString::to_string)).collect();
        table.add_row([
            id.to_string(),
            key.tenant.to_string(),
            or_dash(key.share.map(|share| share.to_string())),
            or_dash(limits(key)),
            models.unwrap_or_else(|| "all".to_owned()),
            or_dash((!pins.is_empty()).then(|| pins.join(", "))),
            or_dash(key.expires.map(|end| end.to_string())),
        ]);
    }
    Ok(shown(&table))
}

/// Formats the limits of a key, if it has any.
fn limits(key: &KeyPolicy) -> Option<String> {
    let limits = [
        key.conversations_per_second.map(|limit| format!("{limit} conversations/s")),
        key.tokens_per_minute.map(|limit| format!("{limit} tokens/min")),
        key.tokens_in_flight.map(|limit| format!("{limit} tokens in flight")),
        key.budget.map(|budget| format!("{budget}")),
    ];
    let limits: Vec<_> = limits.into_iter().flatten().collect();
    (!limits.is_empty()).then(|| limits.join(", "))
}

// === impl KeyStore ===

impl KeyStore {
    fn of(args: &KeyStoreArgs) -> Result<Self> {
        if let Some(file) = &args.file {
            return Ok(Self::File(file.clone()));
        }
        if let Some(endpoints) = &args.etcd {
            let settings = RegistrySettings { endpoints: endpoints.clone(), ..RegistrySettings::default() };
            return Ok(Self::Registry(Box::new(settings)));
        }
        let config = args.config.as_deref().context("no key store was given: pass --file, --etcd or --config")?;
        let settings: GatewaySettings = runtime::config::load(config)?;
        match settings.keys.file {
            Some(file) => Ok(Self::File(file)),
            None if settings.keys.registry => Ok(Self::Registry(Box::new(settings.registry))),
            None => bail!("{}: [keys] names neither a file nor the registry", config.display()),
        }
    }

    fn read(&self) -> Result<KeyFile> {
        match self {
            Self::File(path) => Ok(runtime::config::load(path)?),
            Self::Registry(settings) => registry::read(settings),
        }
    }

    /// Changes, adds or removes a key. `change` receives the current policy, if there is one, and returns the new one.
    fn change(&self, id: &KeyId, change: impl Fn(Option<KeyPolicy>) -> Result<Option<KeyPolicy>>) -> Result<()> {
        match self {
            Self::File(path) => file::change(path, id, change),
            Self::Registry(settings) => registry::change(settings, id, change),
        }
    }
}
