//! `assay keys`: manages the API keys of gateways, in a file or in the registry.

pub(crate) mod args;
mod file;
mod listing;
mod registry;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use gateway::tenants::{
    KeyFile, KeyId, KeyPolicy, Moment, NewKey, Replaced, StoredPolicy, TenantName, TenantPolicy, current_time,
};

use self::args::{KeyStoreArgs, KeyTerms, Keys, KeysCommand, ListArgs, Term, UpdateArgs};
use self::listing::KeyListing;
use crate::screen;
use crate::settings::{GatewaySettings, RegistrySettings};

/// The store of the keys.
enum KeyStore {
    File(PathBuf),
    Registry(Box<RegistrySettings>),
}

const SET_AND_UNSET: &str = "--unset names a flag that is given too: remove one of them";

/// Runs the command.
pub(crate) fn run(args: &Keys) -> Result<ExitCode> {
    let output = match &args.command {
        KeysCommand::Create { store, tenant, id, terms } => {
            create(&KeyStore::from_args(store)?, tenant, id.clone(), terms)?
        }
        KeysCommand::List(args) => list(args)?,
        KeysCommand::Update(args) => update(args)?,
        KeysCommand::Rotate { store, id, overlap } => rotate(&KeyStore::from_args(store)?, id, *overlap)?,
        KeysCommand::Revoke { store, ids } => revoke(&KeyStore::from_args(store)?, ids)?,
    };

    screen::print(&output)?;
    Ok(ExitCode::SUCCESS)
}

fn create(store: &KeyStore, tenant: &TenantName, id: Option<KeyId>, terms: &KeyTerms) -> Result<String> {
    let new_key = NewKey::random(id)?;
    let policy = terms.applied_to(KeyPolicy::new(tenant.clone(), new_key.sha256));

    store.change::<KeyPolicy>(&new_key.id, |current| {
        ensure!(current.is_none(), "the key {} already exists: update or rotate it, or give another --id", new_key.id);
        Ok(Some(policy.clone()))
    })?;
    Ok(new_key.text + "\n")
}

fn update(args: &UpdateArgs) -> Result<String> {
    let store = KeyStore::from_args(&args.store)?;
    let has_change = args.terms != KeyTerms::default() || !args.unset.is_empty();
    ensure!(has_change, "nothing to change: give a flag such as --budget, or --unset");

    if let Some(tenant) = &args.tenant {
        update_tenant(&store, tenant, args)?;
    } else if let Some(id) = &args.id {
        store.change::<KeyPolicy>(id, |current| {
            let mut policy = args.terms.applied_to(current.with_context(|| format!("there is no key {id}"))?);
            args.unset.iter().for_each(|term| term.unset(&mut policy));
            ensure!(args.terms.applied_to(policy.clone()) == policy, SET_AND_UNSET);
            Ok(Some(policy))
        })?;
    }
    Ok(String::new())
}

fn update_tenant(store: &KeyStore, tenant: &TenantName, args: &UpdateArgs) -> Result<()> {
    let budget = args.terms.budget;
    let is_only_budget =
        args.terms == KeyTerms { budget, ..KeyTerms::default() } && args.unset.iter().all(|term| *term == Term::Budget);
    ensure!(is_only_budget, "a tenant has only a budget: for other flags, give the id of a key in place of --tenant");
    ensure!(budget.is_none() || args.unset.is_empty(), SET_AND_UNSET);

    // A misspelled name would leave the real tenant without a limit.
    let has_key = store.read()?.keys.values().any(|key| key.tenant == *tenant);
    store.change::<TenantPolicy>(tenant, |current| {
        ensure!(has_key || current.is_some(), "no key has the tenant {tenant}: check the name, or create a key first");
        Ok(budget.map(|budget| TenantPolicy { budget }))
    })
}

fn rotate(store: &KeyStore, id: &KeyId, overlap: Duration) -> Result<String> {
    let new_key = NewKey::random(Some(id.clone()))?;
    move_replaced_secret(store, id, overlap)?;

    store.change::<KeyPolicy>(id, |current| {
        let current = current.with_context(|| format!("there is no key {id}"))?;
        let until = current_time() + overlap;
        let replaced = (!overlap.is_zero()).then_some(Replaced { sha256: current.sha256, until });
        Ok(Some(KeyPolicy { sha256: new_key.sha256, replaced, ..current }))
    })?;
    Ok(new_key.text + "\n")
}

/// Moves the last replaced secret of a key to an entry of its own while it is valid, because a key has room for only
/// one. Removes such entries that have expired; with an overlap of zero, all of them.
fn move_replaced_secret(store: &KeyStore, id: &KeyId, overlap: Duration) -> Result<()> {
    let file = store.read()?;
    let now = current_time();
    let Some(key) = file.keys.get(id) else { return Ok(()) };
    let has_expired = |end: Option<Moment>| overlap.is_zero() || end.is_some_and(|end| end <= now);

    for (other_id, policy) in &file.keys {
        if other_id.owner_of_earlier_secret() == Some(id.as_str()) && has_expired(policy.expires) {
            store.change::<KeyPolicy>(other_id, |_| Ok(None))?;
        }
    }

    let Some(Replaced { sha256, until }) = key.replaced.clone() else { return Ok(()) };
    if has_expired(Some(until)) {
        return Ok(());
    }

    let entry_id = unused_earlier_id(&file, id).with_context(|| {
        format!("the id {id} is too long to keep a second replaced secret: the first is valid until {until}")
    })?;
    let expires = Some(key.expires.map_or(until, |end| end.min(until)));
    let entry = KeyPolicy { sha256, expires, replaced: None, ..key.clone() };
    store.change::<KeyPolicy>(&entry_id, |_| Ok(Some(entry.clone())))
}

/// Returns the first free id for an earlier secret of a key; None if that id would be too long.
fn unused_earlier_id(file: &KeyFile, id: &KeyId) -> Option<KeyId> {
    (1..).map_while(|number| id.earlier_secret_id(number).ok()).find(|candidate| !file.keys.contains_key(candidate))
}

fn revoke(store: &KeyStore, ids: &[KeyId]) -> Result<String> {
    for id in ids {
        // Earlier secrets are removed first: without the key, each would become a key of its own.
        move_replaced_secret(store, id, Duration::ZERO)?;
        store.change::<KeyPolicy>(id, |current| match current {
            Some(_) => Ok(None),
            None => bail!("there is no key {id}"),
        })?;
    }
    Ok(String::new())
}

fn list(args: &ListArgs) -> Result<String> {
    let listing = match KeyStore::from_args(&args.store)? {
        KeyStore::File(path) => KeyListing::of_file(runtime::config::load(&path)?, args),
        KeyStore::Registry(settings) => registry::list(&settings)?,
    };
    listing.render(args.json)
}

// === impl KeyStore ===

impl KeyStore {
    fn from_args(args: &KeyStoreArgs) -> Result<Self> {
        if let Some(file) = &args.file {
            return Ok(Self::File(file.clone()));
        }
        if let Some(endpoints) = &args.etcd {
            let settings = RegistrySettings { endpoints: endpoints.clone(), ..RegistrySettings::default() };
            return Ok(Self::Registry(Box::new(settings)));
        }

        let config = args.config.as_deref().context("no key store was given: pass --file, --etcd or --config")?;
        let settings: GatewaySettings = crate::settings::load_file(config)?;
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

    /// Changes, adds or removes a policy. `change` receives the current one, if there is one, and returns the new one.
    fn change<P: StoredPolicy>(&self, id: &P::Name, change: impl Fn(Option<P>) -> Result<Option<P>>) -> Result<()> {
        match self {
            Self::File(path) => file::change(path, id, change),
            Self::Registry(settings) => registry::change(settings, id, change),
        }
    }
}
