//! API keys in the registry: one entry for each, which all gateways of the cluster watch.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use discovery::{Change, Incarnation, Key, Registry};
use gateway::tenants::{KeyFile, KeyId, KeyPolicy, REGISTRY_KEYS};

use crate::connection::runtime;
use crate::settings::RegistrySettings;

/// Maximum number of attempts while others change the same key.
const MAX_ATTEMPTS: usize = 10;

/// Reads all keys.
pub(super) fn read(settings: &RegistrySettings) -> Result<KeyFile> {
    runtime()?.block_on(async {
        let registry = settings.connect().await?;
        let members = registry.list(&Key::new(REGISTRY_KEYS)?.below()).await?;

        let mut file = KeyFile { keys: BTreeMap::new() };
        for member in members {
            let id = member.key.segments().last().unwrap_or_default().parse().map_err(anyhow::Error::msg)?;
            file.keys.insert(id, parse_policy(&member.key, &member.value)?);
        }
        Ok(file)
    })
}

/// Changes, adds or removes a key.
pub(super) fn change(
    settings: &RegistrySettings,
    id: &KeyId,
    change: impl Fn(Option<KeyPolicy>) -> Result<Option<KeyPolicy>>,
) -> Result<()> {
    runtime()?.block_on(async {
        let registry = settings.connect().await?;
        registry.check_settled().await?;
        let writer = Incarnation::random();
        let key = Key::new(format!("{REGISTRY_KEYS}/{id}"))?;

        for _ in 0..MAX_ATTEMPTS {
            if try_change(&registry, &key, writer, &change).await? {
                return Ok(());
            }
        }
        bail!("the key {id} keeps being changed concurrently: try again")
    })
}

/// Reads a key and writes its new policy. Returns false if somebody else has changed it in between.
async fn try_change(
    registry: &Registry,
    key: &Key,
    writer: Incarnation,
    change: &impl Fn(Option<KeyPolicy>) -> Result<Option<KeyPolicy>>,
) -> Result<bool> {
    let member = registry.list(&key.folder()).await?.into_iter().find(|member| member.key == *key);
    let current = member.as_ref().map(|member| parse_policy(key, &member.value)).transpose()?;
    let value = change(current)?.map(|policy| serde_json::to_vec(&policy)).transpose()?;

    let change = Change { key: key.clone(), expected_revision: member.map_or(0, |member| member.revision), value };
    Ok(registry.change(&[change], writer).await?)
}

fn parse_policy(key: &Key, value: &[u8]) -> Result<KeyPolicy> {
    serde_json::from_slice(value).with_context(|| format!("the registry entry {key} is not a valid key"))
}
