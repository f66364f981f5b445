//! API keys and tenants in the registry: one entry for each, which all gateways of the cluster watch.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use discovery::{Change, Incarnation, Key, Member, Registry};
use gateway::tenants::{KeyFile, StoredPolicy, stored_budgets};

use super::listing::KeyListing;
use crate::connection::runtime;
use crate::settings::RegistrySettings;

/// Maximum number of attempts while others change the same key.
const MAX_ATTEMPTS: usize = 10;

/// Reads all keys and tenants.
pub(super) fn read(settings: &RegistrySettings) -> Result<KeyFile> {
    runtime()?.block_on(async { read_all(&settings.connect().await?).await })
}

/// Reads all keys and tenants, and the state of their budgets.
pub(super) fn list(settings: &RegistrySettings) -> Result<KeyListing> {
    runtime()?.block_on(async {
        let registry = settings.connect().await?;
        let file = read_all(&registry).await?;
        if let Err(error) = registry.check_settled().await {
            tracing::warn!("gateways may accept other keys than these: {error}");
        }
        Ok(KeyListing { budgets: stored_budgets(&registry, file.clone()).await?, file })
    })
}

async fn read_all(registry: &Registry) -> Result<KeyFile> {
    Ok(KeyFile { keys: read_policies(registry).await?, tenants: read_policies(registry).await? })
}

async fn read_policies<P: StoredPolicy>(registry: &Registry) -> Result<BTreeMap<P::Name, P>> {
    let mut policies = BTreeMap::new();
    for Member { key, value, .. } in registry.list(&Key::new(P::FOLDER)?.below()).await? {
        let name = P::parse_name(&key).with_context(|| format!("the registry entry {key} has an invalid name"))?;
        policies.insert(name, parse_policy(&key, &value)?);
    }
    Ok(policies)
}

/// Changes, adds or removes a policy.
pub(super) fn change<P: StoredPolicy>(
    settings: &RegistrySettings,
    id: &P::Name,
    change: impl Fn(Option<P>) -> Result<Option<P>>,
) -> Result<()> {
    runtime()?.block_on(async {
        let registry = settings.connect().await?;
        registry.check_settled().await?;
        let writer = Incarnation::random();
        let key = P::registry_key(id)?;

        for _ in 0..MAX_ATTEMPTS {
            if try_change(&registry, &key, writer, &change).await? {
                return Ok(());
            }
        }
        bail!("the {} {id} keeps being changed concurrently: try again", P::NOUN)
    })
}

/// Reads a key and writes its new policy. Returns false if somebody else has changed it in between.
async fn try_change<P: StoredPolicy>(
    registry: &Registry,
    key: &Key,
    writer: Incarnation,
    change: &impl Fn(Option<P>) -> Result<Option<P>>,
) -> Result<bool> {
    let member = registry.member(key).await?;
    let current = member.as_ref().map(|member| parse_policy(key, &member.value)).transpose()?;
    let value = change(current)?.map(|policy| serde_json::to_vec(&policy)).transpose()?;

    let change = Change { key: key.clone(), expected_revision: member.map_or(0, |member| member.revision), value };
    Ok(registry.change(&[change], writer).await?)
}

fn parse_policy<P: StoredPolicy>(key: &Key, value: &[u8]) -> Result<P> {
    serde_json::from_slice(value).with_context(|| format!("the registry entry {key} is not a valid {}", P::NOUN))
}
